//! A running service and its operators read no more pages when letters, sagas and the other lasting rows grow.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use outbox::{
    Bus,
    admin::{MessageFilter, MessageState, SagaRef},
};
use outbox_core::store::{Backlog, RuntimeStore};
use outbox_tests::{Database, Postgres, PostgresConfig, TestDatabase, eventually, set_periods};
use sea_orm::{ConnectionTrait, DbBackend, Statement};
use uuid::Uuid;

use crate::{
    consume::sagas::tally::{Change, await_sum, changed, opened, publish, tallies},
    store::support::run,
    support::shop::DEADLINE,
};

/// Parts of the statements that may grow in this test.
const EXEMPT: &[&str] = &[
    // The search for a message stops at 100,000 held events and retries.
    "SELECT id, reason, message_id",
    r#"FROM "outbox_held" LIMIT"#,
    "AS failing_for",
    // A handler's transaction has the application's settings, so it can scan a table until the next `ANALYZE`.
    "AS locked_at",
    "SET journal",
    "SELECT reason, headers FROM",
];

/// Adds one row of each kind per number.
async fn fill(db: &TestDatabase, numbers: Range<u32>) {
    let all = format!(
        "FROM generate_series({}, {} - 1) AS n",
        numbers.start, numbers.end
    );
    let id = "lpad(n::text, 32, '0')::uuid";
    let past = "now() - INTERVAL '1 day' + n * INTERVAL '1 second'";
    let tomorrow = "now() + INTERVAL '1 day' + n * INTERVAL '1 second'";
    let held = |reason| {
        format!(
            "INSERT INTO outbox_held (target, reason, blocks_key, due_at, attempts, held_at, changed_at, service, \
             message_id, event_type, event_version, subject, headers, payload, occurred_at) \
             SELECT 'default', '{reason}', 0, {tomorrow}, 0, {past}, {past}, 'shop', {id}, 'a', 1, 'shop.a', '', '', {past} {all}"
        )
    };
    let sagas = |status| {
        format!(
            "INSERT INTO outbox_saga (id, service, name, saga_key, status, started_at, status_at, due_at, run, event_type, subject, journal) \
             SELECT md5('{status}' || n)::uuid, 'shop', 'order', n, '{status}', {past}, {past}, {past}, {id}, 'a', 'shop.a', '{{}}' {all}"
        )
    };
    for sql in [
        held("scheduled"),
        held("dead"),
        sagas("open"),
        sagas("awaited"),
        format!(
            "INSERT INTO outbox_dead_letter (service, consumer, message_id, subject, headers, payload, stored_at, origin_stream, \
             origin_seq, replays, fingerprint, state, reason, error, attempts, deliveries, dead_at) \
             SELECT 'shop', 'shop.tallies', {id}, 'shop.a', '', '', {past}, 'database', n, 0, {id}, 'dead', 'rejected', '', 1, 1, {past} {all}"
        ),
        format!(
            "INSERT INTO outbox_inbox (message_id, fingerprint, consumer, processed_at) SELECT {id}, {id}, 'shop.tallies', {past} {all}"
        ),
        format!(
            "INSERT INTO outbox_attempt (message_id, consumer, attempts, open_starts, isolated_starts, uncounted, changed_at, \
             event_id, event_type, next_attempt_at) SELECT {id}, 'shop.tallies', 1, 0, 0, 0, {past}, {id}, 'a', {tomorrow} {all}"
        ),
        format!(
            "INSERT INTO outbox_audit_log (request, service, at, operator, action, subject, reason, state, result) \
             SELECT {id}, 'shop', {past}, 'ann', 'pause', 'consumer c', '', 'done', '' {all}"
        ),
    ] {
        run(&db.connection, &sql).await;
    }
}

/// Passes messages through a new saga, and reads what the pages of the dashboard show.
async fn use_service(bus: &Bus) {
    let key = Uuid::new_v4().to_string();
    publish(bus, &opened(&key)).await;
    publish(bus, &changed(&key, Change::Add(1))).await;
    await_sum(bus, &key, 1).await;

    let admin = bus.admin();
    let filter = MessageFilter::default();
    admin.overview().await;
    admin.activity().await.unwrap();
    admin.last_message("tallies").await.unwrap();
    admin.dead_letters(&filter).await.unwrap();
    admin.latest_causes(&filter, 100).await.unwrap();
    admin.discarded(&filter).await.unwrap();
    admin.replays().await.unwrap();
    admin.audit_log(None, 50).await.unwrap();
    for state in [
        MessageState::Retrying,
        MessageState::Blocked,
        MessageState::Scheduled,
        MessageState::Waiting,
    ] {
        admin.messages(state, &filter).await.unwrap();
    }
    admin.saga_counts().await.unwrap();
    admin.open_sagas(None, 50).await.unwrap();
    admin.open_sagas(Some("tally"), 50).await.unwrap();
    let saga = admin.saga(&SagaRef::new("tally", &key)).await.unwrap();
    let message = saga.unwrap().messages[0].message_id;
    admin.history(&message.into()).await.unwrap();
    admin.lineage(message).await.unwrap();
    // A runtime does this too rarely for the test.
    bus.store().prune_history().await.unwrap();
}

#[derive(Debug)]
struct Cost {
    query: String,
    pages: i64,
}

/// Uses the service, and returns the pages per call of each statement by its id.
async fn pages_per_call(db: &TestDatabase, bus: &Bus) -> BTreeMap<i64, Cost> {
    run(&db.connection, "SELECT pg_stat_statements_reset()").await;
    use_service(bus).await;
    let select = Statement::from_string(
        DbBackend::Postgres,
        // The checks of rights read only the catalog. Their pages depend on how much of it their connection has cached.
        "SELECT queryid, query, (shared_blks_hit + shared_blks_read) / calls FROM pg_stat_statements \
         WHERE calls > 0 AND query LIKE '%outbox\\_%'",
    );
    eventually("the search for letters to replay", DEADLINE, async || {
        let rows = db.connection.query_all_raw(select.clone()).await.unwrap();
        let pages: BTreeMap<i64, Cost> = rows
            .iter()
            .map(|row| {
                let (id, query, pages) = row.try_get_many_by_index().unwrap();
                (id, Cost { query, pages })
            })
            .collect();
        let has_searched = pages.values().any(|cost| {
            cost.query.starts_with("SELECT DISTINCT") && cost.query.contains("outbox_dead_letter")
        });
        has_searched.then_some(pages)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn more_letters_and_sagas_cost_a_running_service_no_more_pages() {
    set_periods(|periods| {
        periods.dead_letter_count = Duration::from_millis(300);
        periods.queue_repair = Duration::from_millis(300);
    });
    let config = PostgresConfig::default()
        .setting("autovacuum", "off")
        .setting("shared_preload_libraries", "pg_stat_statements");
    let postgres = Postgres::start_with(config).await;
    let db = TestDatabase::on(
        Database::Postgres,
        postgres.server().create_database().await,
    )
    .await;
    run(&db.connection, "CREATE EXTENSION pg_stat_statements").await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let running = bus.runtime().consumer(tallies()).start().await.unwrap();

    // The statistics describe small tables. PostgreSQL can keep a plan after five runs.
    fill(&db, 1..3).await;
    run(&db.connection, "ANALYZE").await;
    for _ in 0..6 {
        use_service(&bus).await;
    }
    // Counts stop at 10,000 rows, so both sizes are above that.
    fill(&db, 3..11_000).await;
    let few = pages_per_call(&db, &bus).await;
    fill(&db, 11_000..22_000).await;
    let many = pages_per_call(&db, &bus).await;
    run(&db.connection, "ANALYZE").await;
    let analyzed = pages_per_call(&db, &bus).await;

    let grown: Vec<_> = many
        .iter()
        .chain(&analyzed)
        .filter(|(_, cost)| !EXEMPT.iter().any(|part| cost.query.contains(part)))
        .filter_map(|(id, cost)| Some((few.get(id)?.pages, cost)))
        .filter(|(before, cost)| cost.pages > before + before / 4 + 80)
        .collect();
    assert!(grown.is_empty(), "{grown:#?}");

    // The many sagas of one name do not hide the other name, and a bounded result says so.
    let admin = bus.admin();
    let counts = admin.saga_counts().await.unwrap();
    assert_eq!(
        Vec::from_iter(counts.iter().map(|open| open.count)),
        [Backlog::COUNT_LIMIT, 9]
    );
    let problems = format!("{:?}", admin.overview().await.problems);
    assert!(problems.contains("at least 10"), "{problems}");
    let oldest = Uuid::from_u128(1);
    let gaps = admin.lineage(oldest).await.unwrap().gaps.concat();
    assert!(
        gaps.contains("only the latest 10000 dead letters"),
        "{gaps}"
    );
    let letters = admin.dead_letters_of(&oldest.into()).await.unwrap();
    assert_eq!(letters.len(), 2, "the event and the consumer's letter");
    running.stop().await.unwrap();

    // The many dead events do not hide a later one that blocks its key.
    let block = "UPDATE outbox_held SET blocks_key = 1, ordering_key = 'ann', seq = id, \
                 reason = CASE WHEN id = last THEN 'blocked' ELSE reason END \
                 FROM (SELECT MAX(id) AS last FROM outbox_held) AS ids WHERE id >= last - 1";
    run(&db.connection, block).await;
    let problems = format!("{:?}", admin.overview().await.problems);
    assert!(problems.contains("blocks 1 ordering key"), "{problems}");
}
