//! Types the tutorial from top to bottom. Each `cargo` command builds the files as they are at that step.

use std::{
    env, fs,
    io::{Read, Write},
    net::TcpStream,
    path::Path,
    process::Command,
};

use outbox_tests::{Child, Rustc, WorkDir, eventually, free_port};

use super::DEADLINE;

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
            "axum",
            "clap",
            "outbox",
            "sea_orm",
            "serde",
            "tokio",
            "tracing_subscriber",
        ];
        let mut rustc = Rustc::of_this_build().command(&crates);
        rustc
            .args(["-Dwarnings", "src/main.rs"])
            .args((verb == "test").then_some("--test"));
        (rustc, format!("{cd} exec ./main"))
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

/// Runs a command until it prints the expected text. `cargo run` replaces the running shop.
async fn enter(folder: &Path, line: &str, expected: &str, shop: &mut Option<Child>) {
    let words: Vec<_> = line.split(' ').collect();
    let program = if words[0] == "cargo" {
        build(folder, words[1])
    } else {
        String::new()
    };
    if line == "cargo run" {
        if let Some(shop) = shop {
            shop.terminate();
            shop.exit(DEADLINE).await;
        }
        shop.insert(Child::spawn("/bin/sh", &["-c", &program], &[]))
            .line_with(expected, DEADLINE)
            .await;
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
                    .output();
                String::from_utf8(output.unwrap().stdout).unwrap()
            }
        };
        if printed.contains(expected) {
            Ok(())
        } else {
            Err(printed)
        }
    })
    .await;
}

#[tokio::test]
async fn the_tutorial_can_be_typed_from_top_to_bottom() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let page = fs::read_to_string(root.join("docs/start/tutorial.md")).unwrap();
    let page = page
        .replace(":3000", &format!(":{}", free_port()))
        .replace("../outbox", root.to_str().unwrap());
    let dir = WorkDir::new("tutorial");
    let folder = dir.path();
    fs::create_dir(folder.join("src")).unwrap();
    fs::copy(root.join("Cargo.lock"), folder.join("Cargo.lock")).unwrap();
    let (mut file, mut shop) = ("", None);
    for [text, block] in page.split("```").collect::<Vec<_>>().as_chunks().0 {
        let (language, code) = block.split_once('\n').unwrap();
        match language {
            "sh" => assert_eq!(code, "cargo new shop\ncd shop\n"),
            "console" => {
                for command in code.split("$ ").skip(1) {
                    let (line, expected) = command.split_once('\n').unwrap();
                    enter(
                        folder,
                        line,
                        expected.trim_start_matches('.').trim(),
                        &mut shop,
                    )
                    .await;
                }
            }
            _ => {
                file = text.rsplit('`').nth(1).unwrap_or(file);
                edit(&folder.join(file), text, language, code);
            }
        }
    }
    assert!(shop.is_some());
}
