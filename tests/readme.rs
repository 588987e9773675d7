//! The README's program and its commands. The tests change only the URLs, the features, and the lines that the README tells to remove.
//!
//! It is compiled with the libraries of the tests. If `OUTBOX_TEST_OUTSIDE` is set, Cargo builds it with the README's
//! `Cargo.toml` instead, outside the workspace. These tests are a separate program, so that a change of the README compiles little.

#[path = "guide/tutorial.rs"]
mod tutorial;

use std::{env, fs, path::Path, path::PathBuf, process::Command, time::Duration};

use outbox::Bus;
use outbox_tests::{
    Child, Database, NatsServer, Rustc, TestDatabase, count_messages, eventually, on_every_database,
};
use sea_orm::{ConnectionTrait, DbBackend, Statement};

const DEADLINE: Duration = Duration::from_secs(120);
const KILLS: usize = 8;

/// The README's blocks of code in a language.
fn blocks(language: &str) -> impl Iterator<Item = &'static str> {
    let blocks = include_str!("../README.md").split("```").skip(1).step_by(2);
    let blocks = blocks.filter(move |block| block.starts_with(language));
    blocks.map(|block| block.split_once('\n').unwrap().1)
}

fn replace(code: &str, old: &str, new: &str) -> String {
    assert!(code.contains(old), "the README has no {old}");
    code.replace(old, new)
}

/// Removes the one line that contains `text`.
fn without_line(code: &str, text: &str) -> String {
    assert_eq!(code.matches(text).count(), 1, "{text}");
    let lines = code.split_inclusive('\n');
    lines.filter(|line| !line.contains(text)).collect()
}

/// Checks that `printed` has the lines of `expected`, in their order. In `expected`, `...` stands for any text.
fn shows(printed: &str, expected: &str) -> Result<(), String> {
    let mut parts = expected.lines().flat_map(|line| line.split("..."));
    let rest = parts.try_fold(printed, |rest, part| Some(rest.split_once(part.trim())?.1));
    rest.map(drop).ok_or_else(|| printed.to_owned())
}

/// The program and its entities, for this database.
fn code(db: &TestDatabase) -> String {
    let code: String = blocks("rust").take(2).collect();
    replace(&code, "sqlite://shop.db?mode=rwc", &db.url)
}

fn code_with_nats(db: &TestDatabase, server: &NatsServer) -> String {
    replace(&code(db), "nats://localhost:4222", server.nats().url())
}

/// Builds `code` in `folder`, and returns the program's path.
fn build(db: &TestDatabase, code: &str, folder: &Path) -> PathBuf {
    fs::create_dir_all(folder.join("src")).unwrap();
    fs::write(folder.join("src/main.rs"), code).unwrap();
    let (mut command, program) = if env::var_os("OUTBOX_TEST_OUTSIDE").is_some() {
        outside(db.kind, folder)
    } else {
        let crates = ["outbox", "sea_orm", "serde", "tokio", "tower"];
        let mut rustc = Rustc::of_this_build().command(&crates);
        rustc.args(["-Dwarnings", "src/main.rs"]);
        (rustc, folder.join("main"))
    };
    assert!(command.current_dir(folder).status().unwrap().success());
    program
}

/// Writes the README's manifest. Returns the command that builds the program, and the program's path.
fn outside(kind: Database, folder: &Path) -> (Command, PathBuf) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let feature = match kind {
        Database::Postgres => "postgres",
        Database::MariaDb | Database::MySql => "mysql",
        Database::Sqlite => "sqlite",
    };
    let name = format!("readme-{kind:?}").to_lowercase();
    let dependencies = replace(blocks("toml").next().unwrap(), "sqlite", feature);
    let dependencies = replace(&dependencies, "../outbox", root.to_str().unwrap());
    let manifest = format!("[package]\nname = \"{name}\"\nedition = \"2024\"\n{dependencies}");
    fs::write(folder.join("Cargo.toml"), manifest).unwrap();
    fs::copy(root.join("Cargo.lock"), folder.join("Cargo.lock")).unwrap();
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("outside");
    let mut cargo = Command::new(env!("CARGO"));
    cargo
        .args(["build", "--quiet", "--target-dir"])
        .arg(&target);
    cargo.env("CARGO_PROFILE_DEV_DEBUG", "false");
    (cargo, target.join("debug").join(name))
}

/// The first column of a query. Empty while its table does not exist.
async fn ids(db: &TestDatabase, sql: &str) -> Vec<i64> {
    let statement = Statement::from_string(db.connection.get_database_backend(), sql);
    let rows = db
        .connection
        .query_all_raw(statement)
        .await
        .unwrap_or_default();
    rows.iter()
        .map(|row| row.try_get_by_index(0).unwrap())
        .collect()
}

/// Starts the program several times. Each start places one order. The first process is killed when its handler has run,
/// the others after their commit. The last one stops gracefully when `is_broker_done`.
async fn ships_each_order_once(
    db: &TestDatabase,
    code: &str,
    is_broker_done: impl AsyncFn() -> bool,
) {
    let folder = tempfile::tempdir().unwrap();
    let program = build(db, code, folder.path());
    let orders = async || ids(db, "SELECT id FROM orders ORDER BY id").await;
    let shipped = async || ids(db, "SELECT order_id FROM shipments ORDER BY order_id").await;
    for start in 0..=KILLS {
        let process = Child::spawn(&program, &[], &[]);
        if start == 0 {
            process.line_with("order 1 is shipped", DEADLINE).await;
        } else {
            eventually("an order", DEADLINE, async || orders().await.len() > start).await;
        }
        if start < KILLS {
            process.kill();
            continue;
        }
        eventually("all shipments, and no message left", DEADLINE, async || {
            shipped().await.len() > KILLS
                && ids(db, "SELECT seq FROM outbox_event").await.is_empty()
                && is_broker_done().await
        })
        .await;
        process.terminate();
        assert!(process.exit(DEADLINE).await.success());
    }
    assert_eq!(shipped().await, orders().await);
}

on_every_database! {
    async fn the_readmes_program_ships_each_order_once(db: TestDatabase) {
        let server = NatsServer::start().await;
        let jetstream = server.nats().jetstream().await;
        ships_each_order_once(&db, &code_with_nats(&db, &server), async || {
            let stream = jetstream.get_stream("SHOP").await.unwrap();
            let consumer = stream.consumer_info("shop_shipping").await.unwrap();
            consumer.num_pending == 0 && consumer.num_ack_pending == 0
        })
        .await;
        assert!(count_messages(&jetstream, "SHOP").await > KILLS as u64);
    }
}

#[tokio::test]
async fn the_readmes_program_needs_no_broker() {
    let db = Database::Sqlite.fresh().await;
    // Only that line has used the stream.
    let code = "#![allow(unused)]\n".to_owned() + &without_line(&code(&db), ".broker(");
    let is_queue_empty = async || {
        ids(&db, "SELECT seq FROM outbox_queue_claim")
            .await
            .is_empty()
    };
    ships_each_order_once(&db, &code, is_queue_empty).await;
}

/// Runs the README's command that begins with `start`, until it prints what the README shows.
async fn enter(db: &TestDatabase, start: &str) {
    let mut commands = blocks("console").flat_map(|block| block.split("$ "));
    let command = commands.find(|command| command.starts_with(start)).unwrap();
    let (line, expected) = command.split_once('\n').unwrap();
    let time = expected.split(' ').find(|word| word.ends_with('Z'));
    let expected = expected.replace(time.unwrap_or("..."), "...");
    eventually(line, DEADLINE, async || {
        let mut outbox = Command::new(env!("CARGO_BIN_EXE_outbox-cli"));
        outbox
            .args(line.split(' ').skip(1))
            .env("DATABASE_URL", &db.url);
        let output = outbox.env_remove("NATS_URL").output().unwrap();
        shows(&String::from_utf8_lossy(&output.stdout), &expected)
    })
    .await;
}

#[tokio::test]
async fn the_readmes_program_has_a_dead_letter_that_is_replayed() {
    let db = Database::Sqlite.fresh().await;
    let server = NatsServer::start().await;
    let jetstream = server.nats().jetstream().await;
    let copies = async || count_messages(&jetstream, "OUTBOX_DLQ_shop").await;
    let folder = tempfile::tempdir().unwrap();
    let code = code_with_nats(&db, &server);

    let shop = Child::spawn(build(&db, &code, folder.path()), &["piano"], &[]);
    enter(&db, "outbox dead list").await;
    eventually("a copy in the DLQ", DEADLINE, async || copies().await == 1).await;
    shop.terminate();
    shop.exit(DEADLINE).await;

    let repaired = build(&db, &without_line(&code, "\"piano\""), folder.path());
    let shop = Child::spawn(repaired, &[], &[]);
    shop.line_with("order 2 is shipped", DEADLINE).await;
    enter(&db, "outbox dead replay").await;
    shop.line_with("order 1 is shipped", DEADLINE).await;
    eventually("an empty DLQ", DEADLINE, async || copies().await == 0).await;
}

/// A user would get a model for each table that the list lacks.
#[tokio::test]
async fn the_list_for_generated_entities_has_all_tables() {
    let page = include_str!("../docs/start/existing-service.md");
    let listed = page
        .lines()
        .find_map(|line| line.strip_prefix("seaql_migrations,"));
    let db = Database::Sqlite.fresh().await;
    Bus::new("shop", db.connection.clone())
        .migrate()
        .await
        .unwrap();
    let sql = "SELECT group_concat(name ORDER BY name) FROM sqlite_schema WHERE type = 'table' AND name LIKE 'outbox%'";
    let row = db
        .connection
        .query_one_raw(Statement::from_string(DbBackend::Sqlite, sql));
    let tables: String = row.await.unwrap().unwrap().try_get_by_index(0).unwrap();
    assert_eq!(listed, Some(&tables[..]));
}
