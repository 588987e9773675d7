//! Recurring statements do not read rows that they do not need.

use outbox::SeaOrm;
use outbox_core::{
    broker::{DeadLetterBroker, SubscribingBroker, Subscription},
    store::{AdminStore, JournalStore, RelayStore, Store, TombstoneStore},
};
use outbox_tests::{Database, Postgres, TestDatabase};
use sea_orm::TransactionTrait;

use super::support::*;
use crate::broker::spec;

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
    let sql = "SELECT SUM(pg_stat_get_xact_tuples_returned(oid))::bigint FROM pg_class \
               WHERE relnamespace = 'public'::regnamespace";
    let read = number(&only, sql).await;
    assert!(read < 2000, "{read} rows");
}

fn inbox_rows(age: &str) -> String {
    format!(
        "INSERT INTO outbox_inbox (message_id, fingerprint, consumer, processed_at) SELECT gen_random_uuid(), gen_random_uuid(), 'a', now() - INTERVAL '{age}'"
    )
}

#[tokio::test]
async fn events_that_are_not_due_are_not_read() {
    let fill = "INSERT INTO outbox_held (target, reason, due_at, attempts, held_at, changed_at, message_id, event_type, \
                event_version, subject, headers, payload, occurred_at) \
                SELECT 'default', 'scheduled', now() + INTERVAL '1 day', 0, now(), now(), gen_random_uuid(), 'a', \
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

/// The pages that the recurring statements read, beside `rows` settled, waiting, dead and journal rows each. An old snapshot
/// keeps the deleted rows.
async fn pages_beside(server: &Postgres, rows: u32) -> i64 {
    let db = TestDatabase::on(Database::Postgres, server.create_database().await).await;
    let only = db.connect(1).await;
    let store = SeaOrm::builder(only.clone()).share_connections();
    let store = migrated(store.build().expect("a store"))
        .await
        .for_service("shop");
    let (broker, spec) = (store.broker(), spec("c", &["shop.a"]));
    let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
    let all = format!("FROM generate_series(1, {rows}) AS n");
    let (columns, values) = (
        "subject, headers, payload, stored_at",
        "'shop.a', '', '', now() - INTERVAL '2 days'",
    );
    let copy = "origin_stream, origin_seq, replays";
    let fill = format!(
        "INSERT INTO outbox_stream_message (seq, {columns}) SELECT n, {values} {all}; \
         INSERT INTO outbox_queue_message (queue, seq, {columns}, {copy}) \
           SELECT name, last_seq + n, {values}, 'database', n, 0 FROM generate_series(1, 2 * {rows}) AS n, outbox_queue; \
         INSERT INTO outbox_queue_claim (queue, seq, state, deliveries, due_at) \
           SELECT name, last_seq + n, 'active', 1, now() - INTERVAL '1 hour' {all}, outbox_queue; \
         INSERT INTO outbox_dead_letter (service, consumer, {columns}, {copy}, reason, error, attempts, deliveries, dead_at) \
           SELECT 'shop', 'shop.c', {values}, 'database', n, 0, 'rejected', '', 1, 1, now() {all}; \
         INSERT INTO outbox_tombstone SELECT 'shop.c', gen_random_uuid(), 'database', n, now(), now() - INTERVAL '9 days' {all}; \
         INSERT INTO outbox_journal (service, at, operator, action, subject, reason) \
           SELECT 'shop', now(), 'ann', 'pause', 'consumer c', '' {all}; \
         UPDATE outbox_stream SET last_seq = {rows}; \
         UPDATE outbox_queue SET last_seq = last_seq + 2 * {rows}, delivered_seq = delivered_seq + {rows}; ANALYZE"
    );
    run(&db.connection, &fill).await;
    let backup = db.connection.begin().await.expect("begin");
    run(
        &backup,
        "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1",
    )
    .await;
    let settle = format!(
        "DELETE FROM outbox_queue_claim; DELETE FROM outbox_queue_message WHERE origin_seq <= {rows}"
    );
    run(&db.connection, &settle).await;
    let mut pages = Vec::new();
    // The first round moves the watermarks. PostgreSQL can change to a generic plan after five runs.
    for _ in 0..8 {
        subscription.pending().await.expect("count");
        let delivered = subscription.pull(1).await.expect("pull");
        outbox_core::broker::DeliveryHandle::ack(&delivered[0].handle)
            .await
            .expect("acknowledge");
        broker
            .oldest_unsettled(&spec)
            .await
            .expect("the oldest message");
        broker.dead_letter_count().await.expect("count");
        store.prune_messages().await.expect("prune");
        store.in_effect().await.expect("pauses");
        store.prune_journal(60 * MINUTE, 1000).await.expect("prune");
        store
            .consumers_with_tombstones(&["c".to_owned()], MINUTE)
            .await
            .expect("tombstones");
        run(&only, "SELECT pg_stat_force_next_flush()").await;
        let sql = "SELECT SUM(pg_stat_get_blocks_fetched(oid))::bigint FROM pg_class WHERE relnamespace = 'public'::regnamespace";
        pages.push(number(&only, sql).await);
    }
    (pages[7] - pages[4]) / 3
}

#[tokio::test]
async fn more_rows_cost_a_consumer_no_more_pages_behind_an_old_snapshot() {
    // Not the shared server: the snapshot would slow other tests down.
    let server = Postgres::start().await;
    let (few, many) = (
        pages_beside(&server, 12_000).await,
        pages_beside(&server, 48_000).await,
    );
    assert!(few > 0 && many < few + 100, "{few} and {many} pages");
}
