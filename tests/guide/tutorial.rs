//! Types both parts of the tutorial from top to bottom. Each `cargo` command builds the files as they are at that step.

use std::{
    collections::HashMap,
    env, fs,
    io::{Read, Write},
    net::TcpStream,
    path::Path,
    process::Command,
};

use outbox_tests::{Child, Database, NatsServer, Rustc, WorkDir, eventually, free_port};

use super::{DEADLINE, ids, shows};

/// Applies a block of code to the file that the text before it has named last.
fn edit(path: &Path, text: &str, language: &str, code: &str) {
    let old = fs::read_to_string(path).unwrap_or_default();
    let new = if language == "diff" {
        let without = |sign: char| -> String {
            let lines = code
                .split_inclusive('\n')
                .filter(|line| !line.starts_with(sign));
            lines.map(|line| &line[1..]).collect()
        };
        assert_eq!(old.matches(&without('+')).count(), 1, "{code}");
        old.replace(&without('+'), &without('-'))
    } else if text.contains("Append to") {
        old + code
    } else {
        code.to_owned()
    };
    fs::write(path, new).unwrap();
}

/// Builds the project for `cargo run` or `cargo test`, and returns the command for a shell.
fn build(folder: &Path, verb: &str) -> String {
    let cd = format!("cd '{}' &&", folder.display());
    let (mut command, run) = if env::var_os("OUTBOX_TEST_OUTSIDE").is_some() {
        let target = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("outside");
        let cargo = format!(
            "env CARGO_PROFILE_DEV_DEBUG=false CARGO_TARGET_DIR='{}' cargo --quiet",
            target.display()
        );
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{cargo} {}", verb.replace("run", "build"))]);
        let format = if verb == "test" {
            "--format=pretty"
        } else {
            ""
        };
        (shell, format!("{cd} exec {cargo} {verb} -- {format}"))
    } else {
        let crates = [
            "anyhow",
            "async_nats",
            "axum",
            "clap",
            "outbox",
            "sea_orm",
            "serde",
            "tokio",
            "tower",
            "tracing_subscriber",
        ];
        let mut rustc = Rustc::of_this_build().command(&crates);
        rustc
            .args(["-Dwarnings", "src/main.rs", "-o", verb])
            .args((verb == "test").then_some("--test"));
        (rustc, format!("{cd} exec ./{verb}"))
    };
    assert!(command.current_dir(folder).status().unwrap().success());
    run
}

fn curl(method: &str, url: &str, body: &str) -> String {
    let (host, path) = url.split_once('/').unwrap();
    let mut stream = TcpStream::connect(host).unwrap();
    write!(
        stream,
        "{method} /{path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

/// The reader's project and terminals.
struct Reader {
    // Fields drop in order: the shop ends before its folder goes.
    shop: Option<Child>,
    dir: WorkDir,
    variables: Vec<(&'static str, String)>,
    /// For `run` and `test`, the command that starts the build of the current files.
    builds: HashMap<String, String>,
}

impl Reader {
    async fn follow(&mut self, page: &str) {
        let mut file = "";
        for [text, block] in page.split("```").collect::<Vec<_>>().as_chunks().0 {
            let (language, code) = block.split_once('\n').unwrap();
            match language {
                // The test provides the folder and the servers.
                "sh" => assert!(code == "cargo new shop\ncd shop\n" || is_script(code)),
                "console" => {
                    for command in code.split("$ ").skip(1) {
                        let (line, expected) = command.split_once('\n').unwrap();
                        self.enter(line, expected).await;
                    }
                }
                "text" => {
                    let shop = self.shop.as_ref().unwrap();
                    eventually(code, DEADLINE, async || shows(&shop.printed(), code)).await;
                }
                _ => {
                    file = text.rsplit('`').nth(1).unwrap_or(file);
                    edit(&self.dir.path().join(file), text, language, code);
                    self.builds.clear();
                }
            }
        }
    }

    /// Runs a command until it prints the expected text. `cargo run` replaces the running shop.
    async fn enter(&mut self, line: &str, expected: &str) {
        let words: Vec<_> = line.split(' ').collect();
        let program = match words[..] {
            ["cargo", verb, ..] => {
                let built = self.builds.entry(verb.to_owned());
                built.or_insert_with(|| build(self.dir.path(), verb))
            }
            _ => "",
        };
        let variables = self.variables.iter();
        let variables: Vec<_> = variables.map(|(name, url)| (*name, &url[..])).collect();
        if line == "cargo run" {
            if let Some(shop) = &self.shop {
                shop.terminate();
                shop.exit(DEADLINE).await;
            }
            let shop = Child::spawn("/bin/sh", &["-c", program], &variables);
            shop.line_with(expected.trim(), DEADLINE).await;
            self.shop = Some(shop);
            return;
        }
        eventually(line, DEADLINE, async || {
            let printed = match words[..] {
                ["curl", url] => curl("GET", url, ""),
                ["curl", "--data", body, url] => curl("POST", url, body),
                _ => {
                    let arguments = line.split_once(" -- ").unwrap_or_default().1;
                    let output = Command::new("sh")
                        .args(["-c", &format!("{program} {arguments} 2>&1")])
                        .envs(variables.iter().copied())
                        .output();
                    String::from_utf8(output.unwrap().stdout).unwrap()
                }
            };
            shows(&printed, expected)
        })
        .await;
    }
}

fn is_script(line: &str) -> bool {
    Path::new(line.trim()).is_file()
}

#[tokio::test]
async fn the_tutorial_can_be_typed_from_top_to_bottom() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let port = format!(":{}", free_port());
    let read = |page| {
        let page = fs::read_to_string(root.join(page)).unwrap();
        let page = page.replace(":3000", &port);
        page.replace("../outbox", root.to_str().unwrap())
    };
    let dir = WorkDir::new("tutorial");
    fs::create_dir(dir.path().join("src")).unwrap();
    fs::copy(root.join("Cargo.lock"), dir.path().join("Cargo.lock")).unwrap();
    let mut reader = Reader {
        shop: None,
        dir,
        variables: Vec::new(),
        builds: HashMap::new(),
    };
    reader.follow(&read("docs/start/tutorial.md")).await;
    assert!(reader.shop.is_some());

    let db = Database::Postgres.fresh().await;
    let server = NatsServer::start().await;
    reader.variables = vec![
        ("DATABASE_URL", db.url.clone()),
        ("NATS_URL", server.nats().url().to_owned()),
    ];
    reader.follow(&read("docs/start/jetstream.md")).await;
    let sql = "SELECT shipments::bigint FROM orders ORDER BY id";
    assert_eq!(ids(&db, sql).await, [1, 1]);
}
