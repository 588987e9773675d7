//! The README's program with its `Cargo.toml`, on every database. Only the URL and the features are changed.
//!
//! These tests are a separate program, because their builds would take the processors from other tests.

use std::{fs, path::Path, time::Duration};

use outbox_tests::{Child, Database, TestDatabase, eventually, on_every_database};
use sea_orm::{ConnectionTrait, Statement};
use tokio::{process::Command, sync::Mutex};

const DEADLINE: Duration = Duration::from_secs(120);
const KILLS: usize = 8;

/// The first block of code in a language, with replacements.
fn block(language: &str, replacements: &[(&str, &str)]) -> String {
    let (_, rest) = include_str!("../README.md")
        .split_once(&format!("```{language}"))
        .unwrap();
    let (_, rest) = rest.split_once('\n').unwrap();
    let (code, _) = rest.split_once("```").unwrap();
    replacements
        .iter()
        .fold(code.to_owned(), |code, (old, new)| {
            assert!(code.contains(old), "the README has no {old}");
            code.replace(old, new)
        })
}

/// Builds the program, and returns its path.
async fn build(db: &TestDatabase) -> String {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());
    let _building = ONE_AT_A_TIME.lock().await;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("readme");
    let feature = match db.kind {
        Database::Postgres => "postgres",
        Database::MariaDb | Database::MySql => "mysql",
        Database::Sqlite => "sqlite",
    };
    let name = format!("readme-{:?}", db.kind).to_lowercase();
    let dependencies = block(
        "toml",
        &[("sqlite", feature), ("../outbox", root.to_str().unwrap())],
    );
    let manifest =
        format!("[package]\nname = \"{name}\"\nedition = \"2024\"\n{dependencies}[workspace]\n");
    let program = block("rust", &[("sqlite://shop.db?mode=rwc", &db.url)]);
    fs::create_dir_all(folder.join("src")).unwrap();
    fs::write(folder.join("src/main.rs"), program).unwrap();
    fs::write(folder.join("Cargo.toml"), manifest).unwrap();
    fs::copy(root.join("Cargo.lock"), folder.join("Cargo.lock")).unwrap();
    let mut cargo = Command::new(env!("CARGO"));
    cargo
        .args(["build", "--quiet", "--target-dir", "target"])
        .env("CARGO_PROFILE_DEV_DEBUG", "false");
    assert!(cargo.current_dir(&folder).status().await.unwrap().success());
    format!("{}/target/debug/{name}", folder.display())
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

on_every_database! {
    /// Each start places one order. The first process is killed when its handler has run, the others after their commit.
    async fn the_readmes_program_ships_each_order_once(db: TestDatabase) {
        let program = build(&db).await;
        let orders = async || ids(&db, "SELECT id FROM orders ORDER BY id").await;
        let shipped = async || ids(&db, "SELECT order_id FROM shipments ORDER BY order_id").await;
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
                let left = "SELECT seq FROM outbox_event UNION ALL SELECT seq FROM outbox_queue_claim";
                shipped().await.len() > KILLS && ids(&db, left).await.is_empty()
            })
            .await;
            process.terminate();
            assert!(process.exit(DEADLINE).await.success());
        }
        assert_eq!(shipped().await, orders().await);
    }
}
