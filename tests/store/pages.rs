//! Recurring statements read no more pages when the tables have more rows, also behind an old snapshot.
//!
//! SQLite is not tested: its driver has no page counters, and its snapshots keep no deleted rows in the tables.

use outbox::SeaOrm;
use outbox_core::{
    broker::{DeadLetterBroker, DeliveryHandle, SubscribingBroker, Subscription},
    store::{
        AdminStore, AuditStore, HeldFrom, Lease, LeaseStore, ReadQuery, RelayStore, Store,
        TombstoneStore,
    },
};
use outbox_tests::{Database, MySql, Postgres, TestDatabase, test_on};
use sea_orm::{DatabaseConnection, IsolationLevel, TransactionTrait};

use super::support::*;
use crate::nats::spec;

/// Inserts `rows` of each kind: settled, waiting, delayed and dead messages, and entries of the inbox and the audit log.
async fn fill(db: &TestDatabase, rows: u32) {
    let postgres = db.kind == Database::Postgres;
    let (id, now) = match postgres {
        true => ("md5(n::text)::uuid", "now()"),
        false => ("UNHEX(MD5(n))", "UTC_TIMESTAMP(6)"),
    };
    let days = |days: i32| format!("{now} + INTERVAL '{days}' DAY");
    let (past, tomorrow) = (days(-2), days(1));
    let digits = (0..10).map(|digit| format!("SELECT {digit} AS d"));
    let digits = digits.collect::<Vec<_>>().join(" UNION ALL ");
    let all = format!("FROM numbers WHERE n <= {rows}");
    let message = "subject, headers, payload, stored_at";
    let stored = format!("'shop.a', '', '', {past}");
    let copy = "origin_stream, origin_seq, replays";
    let event = "message_id, event_type, event_version, subject, headers, payload, occurred_at";
    let occurred = format!("{id}, 'a', 1, 'shop.a', '', '', {past}");
    let held = |reason: &str, service: &str| {
        format!(
            "INSERT INTO outbox_held (target, reason, blocks_key, due_at, attempts, held_at, changed_at, service, {event}) \
             SELECT 'default', '{reason}', 0, {tomorrow}, 0, {now}, {now}, '{service}', {occurred} {all}"
        )
    };
    for sql in [
        format!(
            "CREATE TABLE numbers AS SELECT 1 + a.d + 10 * b.d + 100 * c.d + 1000 * e.d + 10000 * f.d AS n \
             FROM ({digits}) a, ({digits}) b, ({digits}) c, ({digits}) e, ({digits}) f ORDER BY n"
        ),
        format!("INSERT INTO outbox_event ({event}) SELECT {occurred} {all}"),
        held("scheduled", "shop"),
        format!("INSERT INTO outbox_timer (id, held_id) SELECT {id}, n {all}"),
        held("dead", "depot"),
        format!("INSERT INTO outbox_stream_message (seq, {message}) SELECT n, {stored} {all}"),
        format!(
            "INSERT INTO outbox_queue_message (queue, seq, {message}, {copy}) \
             SELECT name, last_seq + n, {stored}, 'database', n, 0 FROM numbers, outbox_queue WHERE n <= 2 * {rows}"
        ),
        format!(
            "INSERT INTO outbox_queue_claim (queue, seq, state, deliveries, due_at) \
             SELECT name, last_seq + n, 'active', 1, {past} FROM numbers, outbox_queue WHERE n <= {rows}"
        ),
        format!(
            "INSERT INTO outbox_dead_letter (service, consumer, {message}, {copy}, reason, error, attempts, deliveries, dead_at) \
             SELECT 'shop', 'shop.c', {stored}, 'database', n, 0, 'rejected', '', 1, 1, {now} {all}"
        ),
        format!(
            "INSERT INTO outbox_tombstone SELECT 'shop.c', {id}, 'database', n, {now}, {past} {all}"
        ),
        format!(
            "INSERT INTO outbox_inbox (message_id, fingerprint, consumer, processed_at) SELECT {id}, {id}, 'shop.c', {past} {all}"
        ),
        format!(
            "INSERT INTO outbox_audit_log (request, service, at, operator, action, subject, reason, state, result) \
             SELECT {id}, 'shop', {now}, 'ann', 'pause', 'consumer c', '', 'done', '' {all}"
        ),
        format!("UPDATE outbox_stream SET last_seq = {rows}"),
        format!(
            "UPDATE outbox_queue SET last_seq = last_seq + 2 * {rows}, delivered_seq = delivered_seq + {rows}"
        ),
    ] {
        run(&db.connection, &sql).await;
    }
    let analyze = match postgres {
        true => "ANALYZE",
        false => {
            "ANALYZE TABLE outbox_event, outbox_held, outbox_stream_message, outbox_queue_message, outbox_queue_claim, \
             outbox_dead_letter, outbox_tombstone, outbox_inbox, outbox_audit_log"
        }
    };
    run(&db.connection, analyze).await;
}

/// The pages that the server has read, on PostgreSQL only for the session of `only`.
async fn pages_read(kind: Database, only: &DatabaseConnection) -> i64 {
    let status = |schema| {
        format!(
            "SELECT CAST(variable_value AS SIGNED) FROM {schema}.global_status \
             WHERE variable_name = 'Innodb_buffer_pool_read_requests'"
        )
    };
    let sql = match kind {
        Database::MariaDb => status("information_schema"),
        Database::MySql => status("performance_schema"),
        _ => {
            run(only, "SELECT pg_stat_force_next_flush()").await;
            "SELECT SUM(pg_stat_get_blocks_fetched(oid))::bigint FROM pg_class WHERE relnamespace = 'public'::regnamespace"
                .to_owned()
        }
    };
    number(only, &sql).await
}

/// The pages that each recurring statement reads beside `rows` rows of each kind.
async fn pages_beside(db: TestDatabase, rows: u32) -> Vec<(&'static str, i64)> {
    let only = db.connect(1).await;
    let store = SeaOrm::builder(only.clone()).share_connections();
    let store = migrated(store.build().expect("a store")).await;
    let store = store.for_service("shop");
    let (broker, spec) = (store.broker(), spec("c", &["shop.a"]));
    let mut subscription = broker.subscribe(&spec).await.expect("subscribe");
    fill(&db, rows).await;
    let repeatable = Some(IsolationLevel::RepeatableRead);
    let backup = db.connection.begin_with_config(repeatable, None).await;
    let backup = backup.expect("begin");
    run(&backup, "SELECT MAX(seq) FROM outbox_event").await;
    let last = number(&only, "SELECT MAX(seq) FROM outbox_event").await;
    for table in [
        "outbox_event",
        "outbox_queue_claim",
        &format!("outbox_queue_message WHERE origin_seq <= {rows}"),
    ] {
        run(&db.connection, &format!("DELETE FROM {table}")).await;
    }
    if db.kind.speaks_mysql() {
        // InnoDB does this some seconds later. Its statistics then say that these tables are empty.
        run(
            &db.connection,
            "ANALYZE TABLE outbox_event, outbox_queue_claim",
        )
        .await;
    }
    let lease = Lease {
        first_seq: last + 1,
        length: 10 * MINUTE,
        ..lease(&store).await
    };
    let after_deleted = ReadQuery {
        low_watermark: last,
        ..everything()
    };
    let (consumers, keys) = (["c".to_owned()], HeldFrom::Key(String::new()));

    let mut pages = Vec::new();
    macro_rules! measure {
        ($($name:literal: $statement:expr,)+) => {$({
            let mut least = i64::MAX;
            // PostgreSQL can change to a generic plan after five runs. InnoDB's counter includes its background work.
            for round in 0..9 {
                let before = pages_read(db.kind, &only).await;
                $statement.await.expect($name);
                if round > 5 {
                    least = least.min(pages_read(db.kind, &only).await - before);
                }
            }
            pages.push(($name, least));
        })+};
    }
    measure! {
        "renew": store.renew(&lease),
        "backlog": store.backlog(TARGET),
        "read": store.read(TARGET, &after_deleted),
        "next due": store.next_due(TARGET),
        "due": store.held_due(TARGET, &[], 100),
        "held without key": store.held_from(TARGET, &HeldFrom::Number(0), 100),
        "held with key": store.held_from(TARGET, &keys, 100),
        "lowest held": store.lowest_held(TARGET, &["k"]),
        "set, replace and cancel timers": async {
            let tx = only.begin().await.expect("begin");
            let mut timer = record(None);
            (timer.delay, timer.name) = (Some(MINUTE), Some("grace".to_owned()));
            store.set_timer(&tx, &[TARGET], &timer).await?;
            store.set_timer(&tx, &[TARGET], &timer).await?;
            assert!(store.cancel_timer(&tx, &timer.id.into()).await?.is_cancelled());
            let result = store.cancel_timer(&tx, &"grace".into()).await;
            tx.commit().await.expect("commit");
            result
        },
        "pending": subscription.pending(),
        "pull and acknowledge": async {
            subscription.pull(1).await?[0].handle.ack().await
        },
        "oldest message": broker.oldest_unsettled(&spec),
        "dead letters": broker.dead_letter_count(),
        "prune the stream": store.prune_messages(),
        "prune the inbox": store.prune_some(7 * 24 * 60 * MINUTE, 1000),
        "throughput": store.handled_by_minute(),
        "pauses": store.in_effect(),
        "prune the audit log": store.prune_audit_log(60 * MINUTE, 1000),
        "tombstones": store.consumers_with_tombstones(&consumers, MINUTE),
    }
    pages
}

async fn more_rows_cost_no_more_pages(kind: Database) {
    // Not the shared server: the snapshot would slow other tests down, and InnoDB would count their pages.
    let (mut postgres, mut mysql) = (None, None);
    let mut urls = Vec::new();
    match kind {
        Database::Postgres => postgres = Some(Postgres::start().await),
        _ => mysql = Some(MySql::start(kind).await),
    }
    for _ in 0..2 {
        urls.push(match (&postgres, &mysql) {
            (Some(server), _) => server.create_database().await,
            (_, server) => server.as_ref().unwrap().create_database().await,
        });
    }
    // Counts stop at 10,000 rows, so both sizes are above that.
    let few = pages_beside(TestDatabase::on(kind, urls.remove(0)).await, 12_000).await;
    let many = pages_beside(TestDatabase::on(kind, urls.remove(0)).await, 48_000).await;
    assert!(
        few.iter().any(|(_, pages)| *pages > 0),
        "nothing is counted"
    );
    // MySQL's planner reads some pages per range and level of an index. A scan of the further rows would read over 200.
    let slack = if kind == Database::MySql { 100 } else { 40 };
    let pairs = few.iter().zip(&many);
    let grown: Vec<_> = pairs
        .filter(|((_, few), (_, many))| *many > few + few / 4 + slack)
        .collect();
    assert!(grown.is_empty(), "{grown:?}");
}

test_on!(more_rows_cost_no_more_pages: postgres, mariadb, mysql);
