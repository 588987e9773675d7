//! Recurring statements read no more pages when the tables have more rows, also behind an old snapshot.
//!
//! SQLite is not tested: its driver has no page counters, and its snapshots keep no deleted rows in the tables.

mod blocked;
mod large_tables;

use std::time::Duration;

use outbox::{Bus, SeaOrm};
use outbox_core::{
    DeadKeyPolicy,
    broker::{BrokerError, ConsumerSpec},
    store::{HeldFrom, Lease, QueueStore, ReadQuery, RelayStore, RuntimeStore, Store},
};
use outbox_tests::{Database, MySql, MySqlConfig, Postgres, PostgresConfig, TestDatabase, test_on};
use sea_orm::{DatabaseConnection, DatabaseTransaction, IsolationLevel, TransactionTrait};

use super::support::*;
use crate::nats::spec;

mod traffic;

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
    let with_key = format!("'shop.a', CONCAT('ce-partitionkey: ', n), '', {past}");
    let copy = "origin_stream, origin_seq";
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
             SELECT name, last_seq + n, {with_key}, 'database', n FROM numbers, outbox_queue WHERE n <= 2 * {rows}"
        ),
        format!(
            "INSERT INTO outbox_queue_claim (queue, seq, state, deliveries, due_at, chain) \
             SELECT name, last_seq + n, 'active', 1, {past}, n FROM numbers, outbox_queue WHERE n <= {rows}"
        ),
        format!(
            "INSERT INTO outbox_dead_letter (service, consumer, {message}, {copy}, replays, fingerprint, state, reason, error, attempts, deliveries, dead_at) \
             SELECT 'shop', 'shop.c', {stored}, 'database', n, 0, {id}, 'dead', 'rejected', '', 1, 1, {now} {all}"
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
    update_statistics(db).await;
}

/// Does what the server otherwise does in the background.
async fn update_statistics(db: &TestDatabase) {
    let analyze = match db.kind {
        Database::Postgres => "VACUUM ANALYZE",
        _ => {
            "ANALYZE TABLE outbox_event, outbox_held, outbox_stream_message, outbox_queue_message, outbox_queue_claim, \
             outbox_dead_letter, outbox_inbox, outbox_audit_log"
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

/// The situations after the deletions, in their order. The planner can choose other indexes in each.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Stage {
    /// The statistics still count the deleted rows.
    OldStatistics,
    /// The statistics say that the outbox and the claims are empty.
    NewStatistics,
    /// Many claims are due tomorrow.
    ManyRetries,
}

impl Stage {
    async fn enter(self, db: &TestDatabase, rows: u32) {
        if self == Self::ManyRetries {
            let sql = format!(
                "INSERT INTO outbox_queue_claim (queue, seq, state, deliveries, due_at) \
                 SELECT name, last_seq + n, 'active', 1, low_due_at + INTERVAL '1' DAY FROM numbers, outbox_queue WHERE n <= {rows}"
            );
            run(&db.connection, &sql).await;
        }
        if self != Self::OldStatistics {
            update_statistics(db).await;
        }
    }
}

/// Opens a snapshot, as a backup does. It keeps all rows that are deleted later.
async fn open_snapshot(db: &TestDatabase) -> DatabaseTransaction {
    run(&db.connection, "CREATE TABLE orders (id INT)").await;
    let repeatable = Some(IsolationLevel::RepeatableRead);
    let backup = db.connection.begin_with_config(repeatable, None).await;
    let backup = backup.expect("begin");
    run(&backup, "SELECT MAX(id) FROM orders").await;
    backup
}

/// Takes one message through a heartbeat, a redelivery and its acknowledgement.
async fn deliver_twice(store: &SeaOrm, spec: &ConsumerSpec) -> Result<(), BrokerError> {
    // A new subscription fetches nothing ahead, so each call runs the same statements.
    let mut subscription = store.subscribe(&store.broker(), spec).await?;
    let first = subscription.pull(1).await?.remove(0);
    first.handle.in_progress().await?;
    first.handle.nak(Duration::ZERO).await?;
    let mut subscription = store.subscribe(&store.broker(), spec).await?;
    let second = subscription.pull(1).await?.remove(0);
    assert_eq!(second.deliveries, 2);
    second.handle.ack().await
}

/// The pages that one statement has read in its rounds.
#[derive(Debug)]
struct Pages {
    least: i64,
    median: i64,
}

/// The pages that each recurring statement reads beside `rows` rows of each kind.
async fn pages_beside(db: &TestDatabase, rows: u32) -> Vec<(Stage, &'static str, Pages)> {
    let only = db.connect(1).await;
    let store = SeaOrm::builder(only.clone()).share_connections();
    let store = migrated(store.build().expect("a store")).await;
    let bus = Bus::new("shop", store);
    let (store, admin) = (bus.store().clone(), bus.admin());
    let broker = store.broker();
    // Earlier rounds leave deleted claims and timers. If these became due, the pages would depend on the machine's speed.
    let (ack_wait, delay) = (60 * MINUTE, 48 * 60 * MINUTE);
    let spec = ConsumerSpec {
        ack_wait,
        ..spec("c", &["shop.a"])
    };
    let ordered = ConsumerSpec {
        order: Some(DeadKeyPolicy::Block),
        ..spec.clone()
    };
    // An open subscription would repair the queue while it is half filled.
    drop(store.subscribe(&broker, &spec).await.expect("subscribe"));
    fill(db, rows).await;
    let last = number(&only, "SELECT MAX(seq) FROM outbox_event").await;
    for table in [
        "outbox_event",
        "outbox_queue_claim",
        &format!("outbox_queue_message WHERE origin_seq <= {rows}"),
    ] {
        run(&db.connection, &format!("DELETE FROM {table}")).await;
    }
    let subscription = store.subscribe(&broker, &spec).await.expect("subscribe");
    let lease = Lease {
        first_seq: last + 1,
        length: 60 * MINUTE,
        ..lease(&store).await
    };
    let after_deleted = ReadQuery {
        low_watermark: last,
        ..everything()
    };
    let keys = HeldFrom::Key(String::new());

    // PostgreSQL can change to a generic plan after five runs.
    let warm_up = if db.kind == Database::Postgres { 6 } else { 0 };
    let mut pages = Vec::new();
    macro_rules! measure {
        ($($name:literal: $statement:expr,)+) => {
            for stage in [Stage::OldStatistics, Stage::NewStatistics, Stage::ManyRetries] {
                stage.enter(db, rows).await;
                $({
                    let mut rounds = [0; 11];
                    for round in &mut rounds {
                        let before = pages_read(db.kind, &only).await;
                        $statement.await.expect($name);
                        *round = pages_read(db.kind, &only).await - before;
                    }
                    let rounds = &mut rounds[warm_up..];
                    rounds.sort_unstable();
                    pages.push((stage, $name, Pages { least: rounds[0], median: rounds[rounds.len() / 2] }));
                })+
            }
        };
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
            (timer.delay, timer.name) = (Some(delay), Some("grace".to_owned()));
            store.set_timer((&tx).into(), &[TARGET], &timer).await?;
            store.set_timer((&tx).into(), &[TARGET], &timer).await?;
            assert!(store.cancel_timer((&tx).into(), &timer.id.into(), None).await?.is_cancelled());
            let result = store.cancel_timer((&tx).into(), &"grace".into(), None).await;
            tx.commit().await.expect("commit");
            result
        },
        "pending": subscription.pending(),
        "deliver": deliver_twice(&store, &spec),
        "deliver in order": deliver_twice(&store, &ordered),
        "oldest message": store.oldest_unsettled(&broker, &spec),
        "dead letters": store.dead_letter_count(),
        "prune the stream": store.prune_messages(),
        "prune the inbox": store.prune_some(7 * 24 * 60 * MINUTE, 1000),
        "throughput": admin.activity(),
        "pauses": store.operator_state(),
        "prune the audit log": store.prune_history(),
        "replays": async {
            let mut replays = store.subscribe_replays(&spec);
            let pulled = replays.pull_within(1, Duration::from_millis(5)).await;
            replays.close().await;
            pulled
        },
    }
    pages
}

async fn more_rows_cost_no_more_pages(kind: Database) {
    // Not the shared server: the snapshot would slow other tests down, and InnoDB would count their pages.
    // Background work is off, because it changes plans at any time, and its pages are counted.
    let (postgres, mysql);
    let server = if kind == Database::Postgres {
        let config = PostgresConfig::default().setting("autovacuum", "off");
        postgres = Postgres::start_with(config).await;
        postgres.server()
    } else {
        let config = MySqlConfig::default().setting("innodb-stats-auto-recalc", "OFF");
        mysql = MySql::start_with(kind, config).await;
        mysql.server()
    };
    let small = TestDatabase::on(kind, server.create_database().await).await;
    let large = TestDatabase::on(kind, server.create_database().await).await;
    // Before any row is inserted, so that InnoDB's purge has no work either.
    let _backups = [open_snapshot(&small).await, open_snapshot(&large).await];
    // Counts stop at 10,000 rows, so both sizes are above that.
    let few = pages_beside(&small, 12_000).await;
    let many = pages_beside(&large, 48_000).await;
    assert!(
        few.iter().any(|(.., pages)| pages.least > 0),
        "nothing is counted"
    );
    let pairs = few.iter().zip(&many);
    // The server's background work only adds pages, so the large tables count with their least.
    // A new subscription counts its queue in a task. A rare round ends before that count, so the bound comes from the median.
    let grown: Vec<_> = pairs
        .filter(|((.., few), (.., many))| many.least > few.median + few.median / 4 + 40)
        .collect();
    assert!(grown.is_empty(), "{grown:?}");
}

test_on!(more_rows_cost_no_more_pages: postgres, mariadb, mysql);
