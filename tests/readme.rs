//! The README's program, on every database. Only the URL and the features are changed.
//!
//! It is compiled with the libraries of the tests. If `OUTBOX_TEST_OUTSIDE` is set, Cargo builds it with the README's
//! `Cargo.toml` instead, outside the workspace. These tests are a separate program, so that a change of the README compiles little.

#[path = "guide/tutorial.rs"]
mod tutorial;

use std::{env, fs, path::Path, path::PathBuf, process::Command, time::Duration};

use outbox_tests::{Child, Database, Rustc, TestDatabase, eventually, on_every_database};
use sea_orm::{ConnectionTrait, Statement};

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

/// Builds the program in `folder`, and returns its path.
fn build(db: &TestDatabase, folder: &Path) -> PathBuf {
    // The program, and its entities.
    let code: String = blocks("rust").take(2).collect();
    let code = replace(&code, "sqlite://shop.db?mode=rwc", &db.url);
    fs::create_dir(folder.join("src")).unwrap();
    fs::write(folder.join("src/main.rs"), code).unwrap();
    let (mut command, program) = if env::var_os("OUTBOX_TEST_OUTSIDE").is_some() {
        outside(db.kind, folder)
    } else {
        let mut rustc = Rustc::of_this_build().command(&["outbox", "sea_orm", "serde", "tokio"]);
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

on_every_database! {
    /// Each start places one order. The first process is killed when its handler has run, the others after their commit.
    async fn the_readmes_program_ships_each_order_once(db: TestDatabase) {
        let folder = tempfile::tempdir().unwrap();
        let program = build(&db, folder.path());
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
