//! The pages that a queue reads on PostgreSQL after real traffic, which leaves old versions of rows and cached plans.

use std::{collections::HashMap, time::Duration};

use futures_util::future::try_join_all;
use outbox::{Bus, SeaOrm};
use outbox_core::{
    DeadKeyPolicy, ProblemKind, Severity,
    broker::{ConsumerSpec, KeyLimit, PublishingBroker, Subscription, WireMessage},
    store::{EncodedRow, QueueStore, RelayStore},
};
use outbox_tests::{
    Database, Postgres, PostgresConfig, TestDatabase, connect, eventually, set_periods,
};
use sea_orm::{ConnectionTrait, DbBackend, IsolationLevel, Statement, TransactionTrait};

use super::open_snapshot;
use crate::{nats::spec, store::support::*};

const SUBJECT: &str = "shop.orders.placed";

struct Traffic {
    store: SeaOrm,
    subscription: Box<dyn Subscription>,
    db: TestDatabase,
    server: Postgres,
}

impl Traffic {
    async fn start(configure: fn(&mut ConsumerSpec)) -> Self {
        set_periods(|periods| {
            periods.queue_repair = 60 * MINUTE;
            periods.late = Duration::from_secs(1);
        });
        let config = PostgresConfig::default()
            .setting("autovacuum", "off")
            .setting("shared_preload_libraries", "pg_stat_statements");
        let server = Postgres::start_with(config).await;
        let db =
            TestDatabase::on(Database::Postgres, server.server().create_database().await).await;
        run(&db.connection, "CREATE EXTENSION pg_stat_statements").await;
        let store = Bus::new("shop", store(&db).await).store().clone();
        let mut spec = spec("c", &[SUBJECT]);
        spec.ack_wait = 60 * MINUTE;
        // The subscription then fetches nothing ahead.
        spec.limits.has_rate_limit = true;
        configure(&mut spec);
        let subscription = store.subscribe(&store.broker(), &spec).await.unwrap();
        Self {
            store,
            subscription,
            db,
            server,
        }
    }

    async fn send(&self, keys: impl IntoIterator<Item = usize>) {
        let publisher = self.store.broker().publisher().await.unwrap();
        let sent = keys.into_iter().map(|key| {
            publisher.publish(WireMessage {
                subject: SUBJECT.to_owned(),
                headers: [("ce-partitionkey".to_owned(), key.to_string())]
                    .into_iter()
                    .collect(),
                ..WireMessage::default()
            })
        });
        try_join_all(sent).await.unwrap();
    }

    /// Moves events from the outbox into the queue, each with one commit.
    async fn relay(&self, events: usize) {
        let publisher = self.store.broker().publisher().await.unwrap();
        let writer = self.store.queue_writer(TARGET, &*publisher).unwrap();
        let records = Vec::from_iter((0..events).map(|_| record(None)));
        for row in publish(&self.store, &records).await {
            let message = WireMessage {
                id: Some(row.id),
                subject: SUBJECT.to_owned(),
                ..WireMessage::default()
            };
            writer
                .write(vec![EncodedRow {
                    seq: row.seq,
                    message,
                }])
                .await
                .unwrap();
        }
    }

    async fn handle(&mut self, mut messages: usize) {
        while messages > 0 {
            let pulled = self.subscription.pull(messages).await.unwrap();
            messages -= pulled.len();
            try_join_all(pulled.iter().map(|it| it.handle.ack()))
                .await
                .unwrap();
        }
    }

    /// The pages per call of each statement on the queues since the last call of this function.
    async fn take_pages(&self) -> HashMap<String, i64> {
        let sql = "SELECT query, (shared_blks_hit + shared_blks_read) / calls FROM pg_stat_statements WHERE query ~ 'outbox_queue'";
        let db = &self.db.connection;
        let rows = db
            .query_all_raw(Statement::from_string(DbBackend::Postgres, sql))
            .await
            .unwrap();
        run(db, "SELECT pg_stat_statements_reset()").await;
        rows.iter()
            .map(|row| (row.try_get_by(0).unwrap(), row.try_get_by(1).unwrap()))
            .collect()
    }

    /// Stores, handles and counts single messages. The first rounds let PostgreSQL change to generic plans.
    async fn measure(&mut self, send: impl AsyncFn(&Self)) -> HashMap<String, i64> {
        for round in 0..20 {
            if round == 15 {
                self.take_pages().await;
            }
            send(self).await;
            self.handle(1).await;
            self.subscription.pending().await.unwrap();
        }
        self.take_pages().await
    }
}

/// Fails if a statement has grown by more pages than `allowed` returns for its text.
fn assert_growth(
    before: &HashMap<String, i64>,
    after: &HashMap<String, i64>,
    allowed: impl Fn(&str) -> i64,
) {
    let mut grown = Vec::from_iter(
        before
            .iter()
            .filter_map(|(sql, before)| Some((before, after.get(sql)?, sql))),
    );
    assert!(!grown.is_empty(), "nothing is counted");
    grown.retain(|(before, after, sql)| *after - *before > allowed(sql));
    assert!(grown.is_empty(), "{grown:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_snapshot_costs_one_look_up_per_counter_and_is_reported() {
    let mut traffic = Traffic::start(|_| {}).await;
    let backup = open_snapshot(&traffic.db).await;
    let before = traffic.measure(async |it| it.relay(1).await).await;
    traffic.relay(1500).await;
    traffic.handle(1500).await;
    let after = traffic.measure(async |it| it.relay(1).await).await;
    let db = &traffic.db.connection;
    let queue = number(db, "SELECT pg_relation_size('outbox_queue') / 8192").await;
    let stream = number(db, "SELECT pg_relation_size('outbox_stream') / 8192").await;
    // The search for due claims passes those of the last ack wait.
    let deleted_claims = 55;
    assert_growth(&before, &after, |sql| match sql {
        _ if sql.contains("outbox_stream") => stream + queue + 15,
        // A fetch reads the row before it decides to lock it.
        _ if sql.contains("FOR UPDATE") => 2 * queue + deleted_claims,
        _ => queue + deleted_claims,
    });

    let session = format!(
        "session {} ",
        number(
            db,
            "SELECT pid::bigint FROM pg_stat_activity WHERE query LIKE '%FROM orders'"
        )
        .await
    );
    let admin = Bus::new("shop", SeaOrm::new(db.clone())).admin();
    let notice = async || {
        let mut problems = admin.overview().await.problems.into_iter();
        problems.find(|problem| problem.kind() == ProblemKind::DatabaseWait)
    };
    eventually("the notice", MINUTE, async || notice().await.is_some()).await;
    let problem = notice().await.unwrap();
    assert!(problem.to_string().contains(&session), "{problem}");
    assert_eq!(problem.severity(), Severity::Notice);
    backup.rollback().await.unwrap();
    assert!(notice().await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_snapshot_on_a_standby_is_reported() {
    let traffic = Traffic::start(|_| {}).await;
    let db = &traffic.db.connection;
    // The standby copies this setting.
    run(db, "ALTER SYSTEM SET hot_standby_feedback = on").await;
    let standby = traffic.server.standby().await;
    let replica = connect(standby.server().url(), 1).await.unwrap();
    let repeatable = Some(IsolationLevel::RepeatableRead);
    let backup = replica.begin_with_config(repeatable, None).await.unwrap();
    run(&backup, "SELECT 1").await;
    let updates = "DO $$ BEGIN FOR n IN 1..11000 LOOP \
                   IF n <= 1500 THEN UPDATE outbox_queue SET low_seq = low_seq; ELSE PERFORM pg_current_xact_id(); END IF; \
                   COMMIT; END LOOP; END $$";
    run(db, updates).await;

    let admin = Bus::new("shop", SeaOrm::new(db.clone())).admin();
    eventually("the notice", MINUTE, async || {
        let problems = format!("{:?}", admin.overview().await.problems);
        problems
            .contains("until standby")
            .then_some(())
            .ok_or(problems)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_retry_costs_other_keys_no_pages() {
    let mut traffic = Traffic::start(|spec| spec.order = Some(DeadKeyPolicy::Block)).await;
    let _backup = open_snapshot(&traffic.db).await;
    traffic.send([0]).await;
    let failed = traffic.subscription.pull(1).await.unwrap().remove(0);
    failed.handle.nak(60 * MINUTE).await.unwrap();
    let mut before = traffic.measure(async |it| it.send([1]).await).await;
    for _ in 0..40 {
        traffic.send(1..=100).await;
        traffic.handle(100).await;
    }
    let after = traffic.measure(async |it| it.send([1]).await).await;
    before.retain(|sql, _| sql.contains(".chain = "));
    assert_growth(&before, &after, |_| 15);

    // The retry still blocks its key.
    traffic.send([0, 1]).await;
    assert_eq!(traffic.subscription.pull(2).await.unwrap().len(), 1);
    failed.handle.ack().await.unwrap();
    traffic.handle(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn plans_for_small_tables_do_not_read_a_backlog() {
    let mut traffic =
        Traffic::start(|spec| spec.limits.key_limit = Some(KeyLimit::PerKey(1))).await;
    traffic.send(0..5).await;
    traffic.measure(async |it| it.send([1]).await).await;
    let mut pages = Vec::new();
    // Counts stop at 10,000 rows, so both sizes are above that.
    for messages in [11_000, 22_000] {
        traffic
            .send((0..messages).map(|number| number % 1000))
            .await;
        let unread = "SELECT last_seq - delivered_seq FROM outbox_queue";
        while number(&traffic.db.connection, unread).await > 0 {
            traffic.handle(1).await;
        }
        pages.push(traffic.measure(async |it| it.send([1]).await).await);
    }
    assert_growth(&pages[0], &pages[1], |_| 60);
}
