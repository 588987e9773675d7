//! The outbox as Debezium sees it: its connector reads the rows from PostgreSQL's log.
//! `tests/adapters/debezium` has the records of the real engine.

use std::{collections::BTreeMap, time::Duration};

use outbox::PublishOptions;
use outbox_tests::{Database, Postgres, TestDatabase, chain};
use sea_orm::{ConnectionTrait, DbBackend, Statement};

use crate::support::shop::{OrderPlaced, Shop};

/// The options of the outbox event router in `docs/brokers/kafka.md`.
fn options() -> BTreeMap<String, String> {
    let block = block("properties").replace("\\\n  ", "");
    let option = |line: &str| {
        let (name, value) = line.strip_prefix("transforms.outbox.")?.split_once('=')?;
        Some((name.to_owned(), value.to_owned()))
    };
    block.lines().filter_map(option).collect()
}

/// The first block of code in this language in the section on Debezium.
fn block(language: &str) -> &'static str {
    let page = include_str!("../../docs/brokers/kafka.md");
    let (_, section) = page.split_once("# Debezium as the relay").unwrap();
    let (_, block) = section.split_once(&format!("```{language}\n")).unwrap();
    block.split_once("```").expect("its end").0
}

/// The value of a column in a line such as `table public.outbox_event: INSERT: seq[bigint]:1 subject[text]:'a'`.
fn value<'a>(row: &'a str, column: &str) -> &'a str {
    let (_, rest) = row
        .split_once(&format!(" {column}["))
        .unwrap_or_else(|| panic!("no column {column} in {row}"));
    let (_, rest) = rest.split_once("]:").expect("a type and a value");
    match rest.strip_prefix('\'') {
        Some(text) => text.split_once('\'').expect("the end of the text").0,
        None => rest.split(' ').next().expect("a value"),
    }
}

/// The documented configuration names columns that have what the router needs.
#[tokio::test(flavor = "multi_thread")]
async fn the_outbox_event_router_finds_its_columns() {
    let server = Postgres::start().await;
    let db = TestDatabase::on(Database::Postgres, server.create_database().await).await;
    let shop = Shop::open(db).await;
    let query = async |sql: &str| {
        let statement = Statement::from_string(DbBackend::Postgres, sql);
        shop.db.connection.query_all_raw(statement).await.unwrap()
    };
    query("SELECT pg_create_logical_replication_slot('debezium', 'test_decoding')").await;
    let tx = shop.bus.begin().await.unwrap();
    let id = shop.order_in(&tx, 7, Some("ann")).await;
    tx.commit().await.unwrap();
    let changes =
        query("SELECT data FROM pg_logical_slot_get_changes('debezium', NULL, NULL)").await;
    let changes = changes
        .iter()
        .map(|row| row.try_get_by_index::<String>(0).unwrap());
    let changes =
        Vec::from_iter(changes.filter(|row| row.starts_with("table public.outbox_event:")));
    // The commit has renumbered the event. The connector skips that change, and so publishes the event once.
    let [row, renumbered] = &changes[..] else {
        panic!("{changes:#?}")
    };
    assert!(
        row.contains(": INSERT:") && renumbered.contains(": UPDATE:"),
        "{changes:#?}"
    );
    assert!(block("properties").contains("skipped.operations=u,"));
    let options = options();
    let routed = |option: &str| value(row, &options[option]);
    assert_eq!(routed("table.field.event.id"), id.to_string());
    assert_eq!(routed("table.field.event.key"), "ann");
    assert_eq!(routed("route.by.field"), "shop.orders.placed");
    let event = OrderPlaced {
        number: 7,
        customer: Some("ann".to_owned()),
    };
    let payload: String = serde_json::to_vec(&event)
        .unwrap()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    assert_eq!(routed("table.field.event.payload"), format!("\\x{payload}"));
    for placement in options["table.fields.additional.placement"].split(',') {
        let (column, header) = placement.split_once(':').expect("a column and its place");
        let found = value(row, column);
        let is_right = match header {
            "header:ce_id" => found == id.to_string(),
            "header:ce_source" => found == shop.bus.service(),
            "header:ce_type" | "header:outbox-subject" => found == "shop.orders.placed",
            "header:ce_eventversion" => found == "1",
            "header:ce_time" => found.starts_with("20"),
            "header:outbox-headers" => found.starts_with("ce-source: "),
            other => panic!("{other} is not tested"),
        };
        assert!(is_right, "{header} would be {found}");
    }

    // The page's constraint refuses only delayed events.
    query(block("sql")).await;
    shop.bus.check_schema().await.unwrap();
    let tx = shop.bus.begin().await.unwrap();
    let later = PublishOptions::new().delay(Duration::from_secs(60));
    let refused = shop.bus.publish_with(&tx, &event, later).await.unwrap_err();
    let refused = chain(&refused);
    assert!(refused.contains("code 23514"), "{refused}");
    drop(tx);

    // No connector reads, so the page's job deletes nothing. `tests/adapters/debezium` has the other case.
    query("UPDATE outbox_event SET occurred_at = now() - interval '2 days'").await;
    query(cleaning_job()).await;
    assert_eq!(shop.count("outbox_event").await, 1);
}

/// The statement with which the page deletes published rows.
pub(crate) fn cleaning_job() -> &'static str {
    let mut blocks = include_str!("../../docs/brokers/kafka.md").split("```");
    let job = blocks.find_map(|block| {
        block
            .strip_prefix("sql\n")
            .filter(|sql| sql.starts_with("DELETE"))
    });
    job.expect("the job")
}
