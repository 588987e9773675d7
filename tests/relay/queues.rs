//! The relay with the broker in its own database: it moves rows with one commit, and takes its own events from memory.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use outbox::{Bus, RelayOptions, SeaOrm};
use outbox_core::{
    broker::{ConsumerSpec, PublishingBroker, StartAt},
    store::{EncodedRow, OutboxRecord, QueueStore, QueueWriter, RelayStore, WriteOutcome},
    subject, wire,
};
use outbox_tests::{
    Database, Operate, Postgres, PostgresConfig, TestDatabase, connect, eventually,
    on_every_database,
};
use sea_orm::{ConnectionTrait, DbBackend, Statement, TransactionTrait};

use crate::{
    store::{
        queues::spec,
        support::{TARGET, migrated, number, publish, record, run, store, until_waiting},
    },
    support::shop::{DEADLINE, OrderPlaced, Running, Shop, numbers},
};

async fn writer(store: &SeaOrm) -> Arc<dyn QueueWriter> {
    let publisher = store.broker().publisher().await.unwrap();
    store.queue_writer(TARGET, &*publisher).unwrap()
}

/// Commits events, and returns them as the relay would send them.
async fn rows(store: &SeaOrm, records: &[OutboxRecord]) -> Vec<EncodedRow> {
    let rows = publish(store, records).await;
    let encoded = rows.iter().map(|row| EncodedRow {
        seq: row.seq,
        message: wire::outgoing(row, "shop").unwrap(),
    });
    encoded.collect()
}

async fn count(db: &TestDatabase, rows: &str) -> i64 {
    number(&db.connection, &format!("SELECT COUNT(*) FROM {rows}")).await
}

fn order(number: i64, customer: &str) -> OrderPlaced {
    OrderPlaced {
        number,
        customer: Some(customer.to_owned()),
    }
}

/// The numbers of the orders in the stream, in its order.
async fn stored_orders(db: &TestDatabase) -> Vec<i64> {
    let sql = "SELECT payload FROM outbox_stream_message ORDER BY seq";
    let rows = db.connection.query_all_raw(Statement::from_string(
        db.connection.get_database_backend(),
        sql,
    ));
    let payloads = rows
        .await
        .unwrap()
        .into_iter()
        .map(|row| row.try_get::<Vec<u8>>("", "payload").unwrap());
    payloads
        .map(|json| serde_json::from_slice::<OrderPlaced>(&json).unwrap().number)
        .collect()
}

/// Starts a relay that finds nothing by polling, and lets it pass a first order.
async fn start_leader(shop: &Shop) -> Running {
    let options = RelayOptions::default().idle_poll(Duration::from_mins(1));
    let running = Running::start(shop.bus.runtime().relay(options));
    place(&shop.bus, order(0, "first")).await;
    shop.await_empty("outbox_event").await;
    running
}

async fn place(bus: &Bus, order: OrderPlaced) {
    let tx = bus.begin().await.unwrap();
    bus.publish(&tx, &order).await.unwrap();
    tx.commit().await.unwrap();
}

on_every_database! {
    async fn two_leaders_store_each_event_once(db: TestDatabase) {
        let stores = [store(&db).await, SeaOrm::new(db.connection.clone())];
        let _subscription = stores[0].subscribe(&stores[0].broker(), &spec("all".to_owned())).await.unwrap();
        let writers = [writer(&stores[0]).await, writer(&stores[1]).await];
        for round in 1..=20 {
            let rows = rows(&stores[0], &[record(None), record(None), record(None)]).await;
            // One leader has read a row more than the other.
            let outcomes = join_all([writers[0].write(rows[..2].to_vec()), writers[1].write(rows.clone())]).await;
            let is_moved = |outcome: &&_| **outcome == Ok(WriteOutcome::Moved);
            assert_eq!(outcomes.iter().filter(is_moved).count(), 1, "{outcomes:?}");
            if outcomes[0] == Ok(WriteOutcome::Moved) {
                assert_eq!(writers[1].write(rows[2..].to_vec()).await, Ok(WriteOutcome::Moved));
            }
            assert_eq!(count(&db, "outbox_event").await, 0);
            assert_eq!(count(&db, "outbox_stream_message").await, 3 * round);
            assert_eq!(count(&db, "outbox_queue_message").await, 3 * round);
        }
    }

    /// A row that is held must not be overtaken by its followers.
    async fn nothing_is_moved_if_one_row_is_missing(db: TestDatabase) {
        let store = store(&db).await;
        let writer = writer(&store).await;
        writer.write(rows(&store, &[record(None)]).await).await.unwrap();
        let rows = rows(&store, &[record(Some("a")), record(Some("a"))]).await;
        run(&db.connection, &format!("DELETE FROM outbox_event WHERE seq = {}", rows[0].seq)).await;
        assert_eq!(writer.write(rows).await, Ok(WriteOutcome::RowMissing));
        assert_eq!(count(&db, "outbox_event").await, 1);
        assert_eq!(count(&db, "outbox_stream_message").await, 1);
    }

    /// The backlog is larger than the relay's memory.
    async fn one_busy_key_takes_few_commits_and_keeps_its_order(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let orders = Vec::from_iter((1..=5000).map(|number| order(number, "ada")));
        let tx = shop.bus.begin().await.unwrap();
        shop.bus.publish_all(&tx, &orders).await.unwrap();
        tx.commit().await.unwrap();
        // Rows that moved to the held table would stop the relay.
        run(&shop.db.connection, "CREATE UNIQUE INDEX one_per_target ON outbox_held (target)").await;
        let _relay = Running::start(shop.bus.runtime());
        shop.await_empty("outbox_event").await;
        assert_eq!(stored_orders(&shop.db).await, Vec::from_iter(1..=5000));
        // The messages of one commit have one time.
        let commits = number(&shop.db.connection, "SELECT COUNT(DISTINCT stored_at) FROM outbox_stream_message").await;
        assert!(commits <= 20, "{commits}");
    }

    async fn a_key_keeps_its_order_after_a_failed_commit_and_around_a_bad_row(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let tx = shop.bus.begin().await.unwrap();
        shop.bus.publish_all(&tx, &Vec::from_iter((1..=9).map(|number| order(number, "ada")))).await.unwrap();
        tx.commit().await.unwrap();
        run(&shop.db.connection, "UPDATE outbox_event SET event_type = '' WHERE seq = 5").await;
        // The stream's first message takes a number that a row has.
        let in_the_way = "INSERT INTO outbox_stream_message (seq, subject, headers, payload, stored_at) \
            SELECT 1, subject, headers, payload, occurred_at FROM outbox_event WHERE seq = 1";
        run(&shop.db.connection, in_the_way).await;
        run(&shop.db.connection, "INSERT INTO outbox_stream (singleton, last_seq, pruned_seq) VALUES (1, 0, 0)").await;
        let relay = Running::start(shop.bus.runtime());
        eventually("a failed commit", DEADLINE, async || {
            relay.health.report().relay.iter().any(|relay| !relay.unavailable.is_empty())
        })
        .await;
        run(&shop.db.connection, "DELETE FROM outbox_stream_message").await;
        shop.await_empty("outbox_event").await;
        assert_eq!(stored_orders(&shop.db).await, [1, 2, 3, 4]);
        let dead = shop.await_dead_letters(1).await;
        assert!(shop.bus.admin().discard(dead[0].id).await.unwrap());
        shop.await_empty("outbox_held").await;
        shop.await_empty("outbox_event").await;
        assert_eq!(stored_orders(&shop.db).await, [1, 2, 3, 4, 6, 7, 8, 9]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_statement_matches_subjects_as_the_library_does() {
    const FILTERS: [&str; 10] = [
        "a", "a.b", "a.*", "*.b", "a.>", ">", "a.*.c", "*.*.>", "a_b.%", "a+.(b",
    ];
    const SUBJECTS: [&str; 10] = [
        "a", "b", "a.b", "a.b.c", "a.b.x.c", "x.a.b", "a_b.%", "axb.c", "a+.(b", "a\\.b",
    ];
    let db = Database::Postgres.fresh().await;
    let store = store(&db).await;
    for (index, filter) in FILTERS.into_iter().enumerate() {
        let spec = ConsumerSpec {
            // A message that matches two filters is stored once.
            subjects: vec![filter.to_owned(), "a.b".to_owned()],
            ..spec(format!("c{index}"))
        };
        store.subscribe(&store.broker(), &spec).await.unwrap();
    }
    let records = SUBJECTS
        .map(|subject| OutboxRecord::new(uuid::Uuid::now_v7(), "type", subject, &b"{}"[..]));
    writer(&store)
        .await
        .write(rows(&store, &records).await)
        .await
        .unwrap();
    for (index, filter) in FILTERS.into_iter().enumerate() {
        let sql = format!(
            "SELECT origin_seq AS number FROM outbox_queue_message WHERE queue LIKE '%c{index}' ORDER BY seq"
        );
        let wanted = (1..)
            .zip(SUBJECTS)
            .filter(|(_, it)| subject::matches(filter, it) || *it == "a.b");
        let wanted = Vec::from_iter(wanted.map(|(number, _)| number));
        assert_eq!(numbers(&db.connection, &sql).await, wanted, "{filter}");
    }
}

/// Lets the store's statement wait after it has taken its snapshot, and before it locks the stream.
async fn store_during(
    db: &TestDatabase,
    store: &SeaOrm,
    meanwhile: impl Future<Output = ()>,
) -> Result<WriteOutcome, String> {
    let writer = writer(store).await;
    writer
        .write(rows(store, &[record(None)]).await)
        .await
        .unwrap();
    let rows = rows(store, &[record(None), record(None)]).await;
    for sql in [
        "CREATE FUNCTION gate() RETURNS bool LANGUAGE sql AS 'SELECT pg_advisory_xact_lock_shared(1); SELECT true'",
        "ALTER TABLE outbox_event RENAME TO gated",
        "CREATE VIEW outbox_event AS SELECT * FROM gated WHERE gate()",
    ] {
        run(&db.connection, sql).await;
    }
    let gate = db.connection.begin().await.unwrap();
    run(&gate, "SELECT pg_advisory_xact_lock(1)").await;
    let opening = async {
        until_waiting(db, "WITH input").await;
        meanwhile.await;
        gate.rollback().await.unwrap();
    };
    tokio::join!(writer.write(rows), opening)
        .0
        .map_err(|failure| failure.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_registers_during_a_store_misses_nothing() {
    let db = Database::Postgres.fresh().await;
    let store = store(&db).await;
    let register = async {
        let other = SeaOrm::new(db.connection.clone());
        let spec = ConsumerSpec {
            start: StartAt::Now,
            ..spec("late".to_owned())
        };
        other.subscribe(&other.broker(), &spec).await.unwrap();
    };
    assert_eq!(
        store_during(&db, &store, register).await,
        Ok(WriteOutcome::Moved)
    );
    assert_eq!(count(&db, "outbox_queue_message").await, 2);
}

/// An older build only locks the stream's row.
#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_of_an_older_build_that_registers_during_a_store_misses_nothing() {
    let db = Database::Postgres.fresh().await;
    let store = store(&db).await;
    let register = "BEGIN; SELECT FROM outbox_stream FOR UPDATE; \
        INSERT INTO outbox_queue VALUES ('shop.late', 'shop', 'late', 'shop.>', NULL, 'live', 0, 0, 1, now()); COMMIT";
    assert_eq!(
        store_during(&db, &store, run(&db.connection, register)).await,
        Ok(WriteOutcome::Moved)
    );
    assert_eq!(count(&db, "outbox_queue_message").await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_row_that_is_deleted_during_a_store_takes_its_followers_back() {
    let db = Database::Postgres.fresh().await;
    let store = store(&db).await;
    let delete = run(&db.connection, "DELETE FROM gated WHERE seq = 2");
    let error = store_during(&db, &store, delete).await.unwrap_err();
    assert!(error.contains("another relay has deleted a row"), "{error}");
    assert_eq!(count(&db, "gated").await, 1);
    assert_eq!(count(&db, "outbox_stream_message").await, 1);
}

/// A handler can get the message at once, so the commit must be on the disk.
#[tokio::test]
async fn a_moved_row_stays_moved_after_a_crash_of_postgres() {
    let server =
        Postgres::start_with(PostgresConfig::default().setting("wal_writer_delay", "10s")).await;
    let url = server.create_database().await;
    let store = migrated(SeaOrm::new(connect(&url, 5).await.unwrap())).await;
    let writer = writer(&store).await;
    for _ in 0..2 {
        writer
            .write(rows(&store, &[record(None)]).await)
            .await
            .unwrap();
    }
    server.kill();
    server.restart().await;
    let connection = connect(&url, 1).await.unwrap();
    assert_eq!(
        number(&connection, "SELECT COUNT(*) FROM outbox_stream_message").await,
        2
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_broker_of_another_database_gets_the_events() {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let other = Database::Postgres.fresh().await;
    place(&shop.bus, order(1, "ada")).await;
    let relay = outbox_core::Relay::new(&shop.bus, store(&other).await.broker());
    assert_eq!(relay.dispatch_batch().await.unwrap().published, 1);
    assert_eq!(stored_orders(&other).await, [1]);
    assert_eq!(shop.count("outbox_event").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_from_memory_does_not_overtake_an_unread_event_of_its_key() {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let _leader = start_leader(&shop).await;
    let other_process = Bus::new("shop", shop.db.connection.clone());
    for first in [1, 3, 5] {
        // Nothing tells the relay of this commit.
        let tx = shop.db.connection.begin().await.unwrap();
        other_process
            .publish(&tx, &order(first, "ada"))
            .await
            .unwrap();
        tx.commit().await.unwrap();
        place(&shop.bus, order(first + 1, "ada")).await;
        shop.await_empty("outbox_event").await;
    }
    assert_eq!(stored_orders(&shop.db).await, Vec::from_iter(0..=6));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_from_memory_does_not_overtake_a_held_event_of_its_key() {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    place(&shop.bus, order(1, "ada")).await;
    run(
        &shop.db.connection,
        "UPDATE outbox_event SET event_type = ''",
    )
    .await;
    let options = RelayOptions::default()
        .idle_poll(Duration::from_millis(100))
        .on_dead_event(outbox::DeadKeyPolicy::Block);
    let _leader = Running::start(shop.bus.runtime().relay(options));
    shop.await_empty("outbox_event").await;
    for number in 2..=3 {
        // The event is held at any time. After this pause, the low watermark has passed the held numbers, so they leave no gap.
        tokio::time::sleep(Duration::from_millis(2500)).await;
        place(&shop.bus, order(number, "ada")).await;
        shop.await_empty("outbox_event").await;
    }
    assert_eq!(stored_orders(&shop.db).await, [0; 0]);
    assert_eq!(shop.count("outbox_held").await, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_that_is_not_in_the_table_is_not_stored_from_memory() {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let _leader = start_leader(&shop).await;
    let tx = shop.bus.begin().await.unwrap();
    let savepoint = tx.begin().await.unwrap();
    shop.bus.publish(&tx, &order(1, "ada")).await.unwrap();
    savepoint.rollback().await.unwrap();
    tx.commit().await.unwrap();

    let tx = shop.bus.begin().await.unwrap();
    let without_key = OrderPlaced {
        number: 2,
        customer: None,
    };
    shop.bus.publish(&tx, &without_key).await.unwrap();
    run(&tx, "DELETE FROM outbox_event").await;
    tx.commit().await.unwrap();

    place(&shop.bus, order(3, "ada")).await;
    shop.await_empty("outbox_event").await;
    assert_eq!(stored_orders(&shop.db).await, [0, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_that_may_only_insert_can_publish_beside_the_leader() {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let _leader = start_leader(&shop).await;
    let role = outbox_tests::unique("writer")
        .to_lowercase()
        .replace('-', "_");
    run(
        &shop.db.connection,
        &format!("CREATE ROLE {role}; GRANT INSERT ON outbox_event TO {role}"),
    )
    .await;
    let tx = shop.bus.begin().await.unwrap();
    run(&tx, &format!("SELECT set_config('role', '{role}', true)")).await;
    shop.bus.publish(&tx, &order(1, "ada")).await.unwrap();
    tx.commit().await.unwrap();
    shop.await_empty("outbox_event").await;
    assert_eq!(stored_orders(&shop.db).await, [0, 1]);
}

/// The hooks of the application's pool also run on outbox's connections, before and after each message.
#[tokio::test(flavor = "multi_thread")]
async fn hooks_run_around_each_handler_and_may_reset_the_session() {
    #[outbox::handler(consumer = "hooks")]
    async fn note_session(
        order: OrderPlaced,
        tx: &sea_orm::DatabaseTransaction,
    ) -> Result<(), outbox::HandlerError> {
        let sql = format!(
            "INSERT INTO effects SELECT {} WHERE current_setting('shop.acquired') = 'yes' \
             AND COALESCE(current_setting('shop.used', true), '') = ''",
            order.number
        );
        tx.execute_raw(Statement::from_string(DbBackend::Postgres, sql))
            .await?;
        tx.execute_unprepared("SET shop.used = 'yes'").await?;
        Ok(())
    }

    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let pool = sqlx::postgres::PgPoolOptions::new()
        .before_acquire(|connection, _| {
            Box::pin(async {
                sqlx::raw_sql("SET shop.acquired = 'yes'")
                    .execute(connection)
                    .await
                    .map(|_| true)
            })
        })
        .after_release(|connection, _| {
            Box::pin(async {
                sqlx::raw_sql("RESET ALL")
                    .execute(connection)
                    .await
                    .map(|_| true)
            })
        });
    let pool = pool.connect(&shop.db.url).await.unwrap();
    let bus = Bus::new(
        "shop",
        sea_orm::SqlxPostgresConnector::from_sqlx_postgres_pool(pool),
    );
    let _running = Running::start(
        bus.runtime()
            .consumer(outbox::handlers![note_session].concurrency(1)),
    );
    for number in 1..=10 {
        place(&bus, order(number, "ada")).await;
    }
    shop.await_effects(1..=10).await;
    shop.await_empty("outbox_queue_message").await;
}

/// Both statements then lock a version of the queue's row that their snapshot does not show.
#[tokio::test(flavor = "multi_thread")]
async fn a_queue_whose_row_changes_during_a_store_or_a_fetch_still_advances() {
    const CHANGE: &str = "UPDATE outbox_queue SET low_seq = low_seq";
    const UNREAD: &str = "SELECT last_seq - delivered_seq FROM outbox_queue";
    let db = Database::Postgres.fresh().await;
    let store = store(&db).await;
    let (broker, spec) = (store.broker(), spec("c".to_owned()));
    let mut subscription = store.subscribe(&broker, &spec).await.unwrap();
    let change = async {
        run(&db.connection, CHANGE).await;
    };
    store_during(&db, &store, change).await.unwrap();
    assert_eq!(number(&db.connection, UNREAD).await, 3);

    let other = db.connection.begin().await.unwrap();
    run(&other, CHANGE).await;
    let commit = async {
        until_waiting(&db, "WITH own_row").await;
        other.commit().await.unwrap();
    };
    let (pulled, ()) = tokio::join!(subscription.pull(3), commit);
    assert_eq!(pulled.unwrap().len(), 3);
    assert_eq!(number(&db.connection, UNREAD).await, 0);
}
