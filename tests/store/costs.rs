//! Recurring statements do not read rows that they do not need.

use outbox::{DeadKeyPolicy, SeaOrm};
use outbox_core::store::{HeldReason, RelayStore, RuntimeStore};
use outbox_tests::{Database, TestDatabase, on_databases};
use sea_orm::{ConnectionTrait, DbBackend, Statement};

use super::support::*;

const ROWS_READ: &str = "SELECT SUM(pg_stat_get_xact_tuples_returned(oid))::bigint FROM pg_class \
    WHERE relnamespace = 'public'::regnamespace";

/// Runs `work` on PostgreSQL after `fill`. Asserts that it reads less than a tenth of the 20,000 rows.
async fn assert_cheap(fill: &str, work: impl AsyncFn(&SeaOrm)) {
    let db = Database::Postgres.fresh().await;
    let only = db.connect(1).await;
    let store = SeaOrm::builder(only.clone()).share_connections();
    let store = migrated(store.build().expect("a store")).await;
    let fill = format!("{fill} FROM generate_series(1, 20000); ANALYZE");
    run(&db.connection, &fill).await;
    // The counters are those of the open transaction.
    run(&only, "BEGIN").await;
    // PostgreSQL can change to a generic plan after five runs.
    for _ in 0..8 {
        work(&store).await;
    }
    let read = number(&only, ROWS_READ).await;
    assert!(read < 2000, "{read} rows");
}

fn inbox_rows(age: &str) -> String {
    format!(
        "INSERT INTO outbox_inbox (message_id, fingerprint, consumer, processed_at) SELECT gen_random_uuid(), gen_random_uuid(), 'a', now() - INTERVAL '{age}'"
    )
}

#[tokio::test]
async fn events_that_are_not_due_are_not_read() {
    let fill = "INSERT INTO outbox_held (target, reason, blocks_key, due_at, attempts, held_at, changed_at, message_id, event_type, \
                event_version, subject, headers, payload, occurred_at) \
                SELECT 'default', 'scheduled', 0, now() + INTERVAL '1 day', 0, now(), now(), gen_random_uuid(), 'a', \
                1, 'a', '{}', '', now()";
    assert_cheap(fill, async |store| {
        assert!(
            store
                .held_due(TARGET, &[], 100)
                .await
                .expect("due")
                .is_empty()
        );
    })
    .await;
}

#[tokio::test]
async fn pruning_does_not_read_young_inbox_rows() {
    assert_cheap(&inbox_rows("0"), async |store| {
        assert_eq!(store.prune_some(60 * MINUTE, 1000).await.expect("prune"), 0);
    })
    .await;
}

#[tokio::test]
async fn the_throughput_does_not_read_old_inbox_rows() {
    assert_cheap(&inbox_rows("1 day"), async |store| {
        assert!(store.handled_by_minute().await.expect("count").is_empty());
    })
    .await;
}

#[tokio::test]
async fn counting_dead_events_does_not_read_those_of_other_services() {
    let fill = "INSERT INTO outbox_held (target, reason, blocks_key, due_at, attempts, held_at, changed_at, message_id, \
                event_type, event_version, subject, headers, payload, occurred_at, service) \
                SELECT 'default', 'dead', 0, now(), 0, now(), now(), gen_random_uuid(), 'a', 1, 'a', '{}', '', now(), 'depot'";
    assert_cheap(fill, async |store| {
        let backlog = outbox::Bus::new("shop", store.clone())
            .store()
            .backlog(TARGET)
            .await;
        assert_eq!(backlog.expect("backlog").held, []);
    })
    .await;
}

#[tokio::test]
async fn the_throughput_reads_the_rows_of_a_past_minute_once() {
    let db = Database::Postgres.fresh().await;
    let only = db.connect(1).await;
    let store = SeaOrm::builder(only.clone()).share_connections();
    let store = migrated(store.build().expect("a store")).await;
    let fill = |age| {
        format!(
            "{} FROM generate_series(1, 10000); ANALYZE",
            inbox_rows(age)
        )
    };
    let total = async || {
        let minutes = store.handled_by_minute().await.expect("count");
        minutes.iter().map(|(_, _, count)| count).sum::<u64>()
    };
    run(&db.connection, &fill("30 minutes")).await;
    run(&only, "BEGIN").await;
    for _ in 0..8 {
        assert_eq!(total().await, 10_000);
    }
    let read = number(&only, ROWS_READ).await;
    assert!(read < 20_000, "{read} rows");
    run(&db.connection, &fill("0")).await;
    assert_eq!([total().await, total().await], [20_000; 2]);
}

on_databases! {
    [mysql]
    /// If all held rows have one key, the statistics say that the index on keys is useless.
    async fn the_held_rows_of_another_key_are_not_read(db: TestDatabase) {
        let only = db.connect(1).await;
        let store = SeaOrm::builder(only.clone()).share_connections();
        let store = migrated(store.build().expect("a store")).await;
        let records: Vec<_> = (0..2000).map(|_| record(Some("busy"))).collect();
        let rows = publish(&store, &records).await;
        let moves: Vec<_> = rows.iter().map(|row| to_held(row, HeldReason::Blocked)).collect();
        store.hold(&lease(&store).await, &moves, DeadKeyPolicy::Skip).await.expect("hold");
        run(&only, "ANALYZE TABLE outbox_held").await;
        let rows_read = async || -> u64 {
            let show = Statement::from_string(DbBackend::MySql, "SHOW SESSION STATUS LIKE 'Handler_read%next'");
            let counters = only.query_all_raw(show).await.expect("the counters");
            let values = counters.iter().map(|row| row.try_get::<String>("", "Value").expect("a value"));
            values.map(|value| value.parse::<u64>().expect("a number")).sum()
        };

        let before = rows_read().await;
        assert_eq!(store.lowest_held(TARGET, &["a", "b", "c"]).await.expect("lowest"), []);
        let read = rows_read().await - before;
        assert!(read < 2000, "{read} rows");
    }
}
