//! Files as editors save them, and values as operators type them.

use outbox::{Bus, Context, HandlerError, handler, handlers};
use outbox_tests::{Database, WorkDir, test_on};
use sea_orm::ConnectionTrait;
use serde_json::json;

use super::{Cli, column};
use crate::{
    guide::procedures::{order, with_effects},
    support::shop::OrderPlaced,
};

/// `text` as Notepad saves it with a BOM, and as `>` saves it in PowerShell 5.
fn saved_on_windows(text: &str) -> [Vec<u8>; 2] {
    let text = format!("\u{feff}{text}\r\n");
    let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    [text.into_bytes(), utf16]
}

#[tokio::test]
async fn a_contract_is_read_or_its_cause_is_named() {
    let folder = WorkDir::new("contracts");
    let file = folder.path().join("shop.json");
    let compare = format!("contract '{0}' '{0}'", file.display());
    let cli = Cli::new("");
    let contract = |version| json!({ "asyncapi": version, "operations": {} }).to_string();
    for bytes in saved_on_windows(&contract("3.0.0")) {
        std::fs::write(&file, bytes).unwrap();
        cli.says(&compare, 3, "has no handler").await;
    }
    for (bytes, cause) in [
        (b"asyncapi: 3.0.0\n".as_slice(), "YAML"),
        (b"", "empty"),
        (b"{\"title\": \"Zo\xeb\"}", "UTF-8"),
        (contract("2.6.0").as_bytes(), "AsyncAPI 3"),
    ] {
        std::fs::write(&file, bytes).unwrap();
        cli.says(&compare, 1, cause).await;
    }
}

#[handler(consumer = "shipping")]
async fn ship_seven(order: OrderPlaced, cx: Context) -> Result<(), HandlerError> {
    cx.begin()
        .await?
        .execute_unprepared(&format!("INSERT INTO effects VALUES ({})", order.number))
        .await?;
    if order.number == 7 {
        Ok(())
    } else {
        Err(HandlerError::reject("only seven"))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edit_replays_only_a_payload_that_can_be_read() {
    let db = with_effects(Database::Sqlite).await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    order(&bus, 0..2).await;
    db.connection
        .execute_unprepared("UPDATE outbox_event SET payload = CAST('{broken' AS BLOB)")
        .await
        .unwrap();
    let running = bus
        .runtime()
        .consumer(handlers![ship_seven])
        .start()
        .await
        .unwrap();
    let cli = Cli::new(&db.url);
    let letters = column(&cli.await_list("dead list", 2).await, "id");
    let folder = WorkDir::new("payloads");
    let file = folder.path().join("payload.json");
    let edit = |letter: &str| format!("dead edit {letter} --file '{}' --yes", file.display());
    for (bytes, cause) in [
        (b"".as_slice(), "empty"),
        (b"{still broken", "not JSON"),
        (b"\"Zo\xeb\"", "UTF-8"),
    ] {
        std::fs::write(&file, bytes).unwrap();
        cli.says(&edit(&letters[0]), 1, cause).await;
    }
    for (letter, bytes) in letters
        .iter()
        .zip(saved_on_windows(r#"{"number":7,"customer":"Zoë"}"#))
    {
        std::fs::write(&file, bytes).unwrap();
        assert_eq!(cli.run(&edit(letter)).await.code, 0);
    }
    let effects = async || {
        crate::support::shop::numbers(&db.connection, "SELECT COUNT(*) AS number FROM effects")
            .await[0]
    };
    crate::support::shop::await_count("two effects", 2, effects).await;
    running.stop().await.unwrap();
}

#[tokio::test]
async fn a_capital_m_is_no_unit() {
    for arguments in [
        "dead list --since 10M",
        "reschedule --in 1h30M --all",
        "reset shipping --since 10M",
    ] {
        Cli::new("").says(arguments, 2, "`m` for minutes").await;
    }
}

async fn a_copy_of_a_table_is_no_target(kind: Database) {
    let db = kind.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let running = bus.runtime().start().await.unwrap();
    for (copy, table) in [
        ("outbox_event_backup", "outbox_event"),
        ("old_outbox_migration", "outbox_migration"),
    ] {
        let sql = format!("CREATE TABLE {copy} AS SELECT * FROM {table}");
        db.connection.execute_unprepared(&sql).await.unwrap();
    }
    let printed = Cli::new(&db.url).run("pause --relay default --yes").await;
    assert!(
        printed.code == 0 && !printed.text().contains("backup"),
        "{printed:#?}"
    );
    running.stop().await.unwrap();
}

test_on!(a_copy_of_a_table_is_no_target: postgres, mariadb, mysql, sqlite);
