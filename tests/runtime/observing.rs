//! Health, backlog, metrics, and the origin of a message.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use outbox::{
    Backoff, Bus, Context, DeadKeyPolicy, HandlerError, IntegrationEvent, PublishOptions, SeaOrm,
    TraceContext,
    admin::{MessageFilter, MessageState},
    handler, handlers,
    health::RelayState,
    store::{Clock, ManualClock},
};
use outbox_core::store::{
    Backlog, HeldReason, InboxStore, MessageKey, OpenAttempt, PoolKind, Store,
};
use outbox_tests::{
    Database, Log, Operate, TestDatabase, eventually, on_every_database, sentences, test_on,
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, TransactionTrait};
use serde::{Deserialize, Serialize};
use tracing_subscriber::filter::LevelFilter;

use crate::support::{
    recorder::Metrics,
    server::Server,
    shop::{Act, DEADLINE, OrderPlaced, Running, Script, Shop, run_until, shipping},
};

/// Makes the rows of an outbox two hours older.
async fn make_older(tx: &DatabaseTransaction, table: &str) {
    let earlier = match tx.get_database_backend() {
        DbBackend::Postgres => "occurred_at - INTERVAL '2 hours'",
        DbBackend::MySql => "occurred_at - INTERVAL 2 HOUR",
        _ => "occurred_at - 7200000000",
    };
    let sql = format!("UPDATE {table} SET occurred_at = {earlier}");
    tx.execute_unprepared(&sql).await.unwrap();
}

on_every_database! {
    /// A broker outage makes the backlog and its age visible and leaves a producer ready.
    async fn a_broker_outage_is_seen_and_leaves_a_producer_ready(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let runtime = shop.bus.runtime().broker(shop.broker.clone()).relay(crate::support::shop::relay());
        let health = runtime.health();
        assert!(!health.report().live, "not started");
        let stop = tokio_util::sync::CancellationToken::new();
        let running = tokio::spawn(run_until(runtime, stop.clone()));
        eventually("a leader", DEADLINE, async || {
            let report = health.report();
            let active = report.relay.as_ref().is_some_and(|relay| relay.state == RelayState::Leader);
            if active && report.problems.is_empty() { Ok(()) } else { Err(format!("{report:?}")) }
        })
        .await;
        shop.nats.kill();
        shop.order(1).await;
        eventually("the outage in the report", DEADLINE, async || {
            let report = health.report();
            let backlog = report.backlog.clone().unwrap_or_default();
            let seen = report.live
                && report.ready
                && sentences(&report).iter().any(|problem| problem.contains("broker"))
                && backlog.pending == 1
                && backlog.oldest_age.is_some();
            if seen { Ok(()) } else { Err(format!("{report:?}")) }
        })
        .await;
        shop.nats.restart().await;
        shop.await_published([1]).await;
        eventually("a report without problems", DEADLINE, async || {
            let report = health.report();
            let well = report.problems.is_empty() && report.backlog.as_ref().is_some_and(|backlog| backlog.pending == 0);
            if well { Ok(()) } else { Err(format!("{report:?}")) }
        })
        .await;
        stop.cancel();
        running.await.unwrap().unwrap();
        assert!(!health.report().live);
    }

    /// A relay that has given its lease up says so before another one can be the leader.
    async fn a_relay_that_stands_back_does_not_say_that_it_is_active(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let options = crate::support::shop::relay().lease_duration(Duration::from_secs(2));
        let runtime = shop.bus.runtime().broker(shop.broker.clone()).relay(options);
        let health = runtime.health();
        let stop = tokio_util::sync::CancellationToken::new();
        let running = tokio::spawn(run_until(runtime, stop.clone()));
        eventually("a leader", DEADLINE, async || {
            health.report().relay.is_some_and(|relay| relay.state == RelayState::Leader)
        })
        .await;
        shop.nats.kill();
        eventually("a lease that is given up", DEADLINE, async || {
            shop.count("outbox_lease WHERE owner IS NULL").await == 1
        })
        .await;
        let report = health.report();
        let relay = report.relay.clone().unwrap();
        assert_eq!(relay.state, RelayState::Standby, "{report:?}");
        assert!(sentences(&report).iter().any(|problem| problem.contains("broker")), "{report:?}");
        stop.cancel();
        running.await.unwrap().unwrap();
    }

    /// Health goes on telling that events are late when there are too many to be counted, and while the database
    /// is too slow to say.
    async fn a_large_backlog_stays_visible(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let relay = shop.relay_with(crate::support::shop::relay().lease_duration(Duration::from_secs(60)));
        eventually("a leader", DEADLINE, async || {
            relay.health.report().relay.is_some_and(|relay| relay.state == RelayState::Leader)
        })
        .await;
        shop.nats.kill();
        let tx = shop.db.connection.begin().await.unwrap();
        let order = |number| OrderPlaced { number, customer: None };
        let orders: Vec<_> = (0..Backlog::COUNT_LIMIT as i64 + 50).map(order).collect();
        shop.bus.publish_all(&tx, &orders).await.unwrap();
        make_older(&tx, "outbox_event").await;
        tx.commit().await.unwrap();
        let late = || {
            let report = relay.health.report();
            let told = |problem: &outbox::health::Problem| problem.since().is_some_and(|since| since.elapsed().unwrap().as_secs() / 100 == 72);
            let waiting = report.backlog.as_ref().map(|backlog| backlog.pending);
            if report.problems.iter().any(told) && waiting == Some(Backlog::COUNT_LIMIT) {
                Ok(report.backlog_age.unwrap())
            } else {
                Err(format!("{report:?}"))
            }
        };
        eventually("a late event", DEADLINE, async || late()).await;
        let lock = match shop.db.kind {
            Database::Postgres => "LOCK TABLE outbox_event",
            Database::MariaDb | Database::MySql => "LOCK TABLES outbox_event WRITE",
            // Readers wait for nobody.
            Database::Sqlite => return,
        };
        let locked = shop.db.connection.begin().await.unwrap();
        locked.execute_unprepared(lock).await.unwrap();
        // Longer than it takes to ask twice.
        eventually("no answer for long", DEADLINE, async || late().unwrap() > Duration::from_secs(11)).await;
        if shop.db.kind.speaks_mysql() {
            locked.execute_unprepared("UNLOCK TABLES").await.unwrap();
        }
        locked.rollback().await.unwrap();
        relay.stop().await;
    }

    /// Events for a target whose outbox no relay reads are found by those who run for another one.
    async fn an_outbox_without_a_relay_is_told(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let store = SeaOrm::builder(shop.db.connection.clone()).target("analytics").build().unwrap();
        store.migrate().await.unwrap();
        let bus = Bus::new("shop", store);
        let tx = shop.db.connection.begin().await.unwrap();
        bus.with_target("analytics").publish(&tx, &OrderPlaced { number: 1, customer: None }).await.unwrap();
        make_older(&tx, "outbox_event_analytics").await;
        tx.commit().await.unwrap();
        let running = Running::start(bus.runtime().broker(shop.broker.clone()).relay(crate::support::shop::relay()));
        eventually("it is told", DEADLINE, async || {
            let problems = sentences(&running.health.report());
            let told = problems.iter().any(|problem| problem.contains("`analytics`") && problem.contains("no process"));
            if told { Ok(()) } else { Err(format!("{problems:?}")) }
        })
        .await;
        running.stop().await;
    }

    /// The runtime prunes what the inbox has remembered for long enough, unasked.
    async fn the_inbox_shrinks_by_itself(db: TestDatabase) {
        let clock = ManualClock::default();
        let store = SeaOrm::builder(db.connection.clone()).clock(Clock::Manual(clock.clone())).build().unwrap();
        let store = Bus::new("shop", store).store().clone();
        store.migrate().await.unwrap();
        for days in [2, 6, 0] {
            let tx = store.begin(PoolKind::Consumer).await.unwrap();
            let key = |_| MessageKey::new(uuid::Uuid::now_v7(), "shop", "shop.orders.placed", b"{}");
            let keys: Vec<_> = (0..1500).map(key).collect();
            store.record(&tx, &outbox_core::store::InboxWriter::new("shipping"), &keys).await.unwrap();
            store.commit(tx).await.unwrap();
            let start = OpenAttempt { attempt_id: uuid::Uuid::now_v7(), first: false, isolated: false, copy_id: None, tenant: None, exclusive_for: Duration::ZERO };
            store.open_attempt("shipping", keys[0].id_in_source(), &start).await.unwrap();
            clock.advance(Duration::from_secs(86_400) * days);
        }
        let stop = tokio_util::sync::CancellationToken::new();
        let runtime = Bus::new("shop", store).runtime().without_relay().state(Script::always_ship()).consumer(shipping());
        let running = tokio::spawn(run_until(runtime, stop.clone()));
        let count = async |table: &str| {
            let sql = format!("SELECT COUNT(*) AS number FROM {table}");
            crate::support::shop::numbers(&db.connection, &sql).await[0]
        };
        eventually("the rows of the last week alone", DEADLINE, async || {
            let left = (count("outbox_inbox").await, count("outbox_attempt").await);
            if left == (3000, 2) { Ok(()) } else { Err(format!("{left:?}")) }
        })
        .await;
        stop.cancel();
        running.await.unwrap().unwrap();
    }

    /// Held rows are listed by reason, with their errors.
    async fn held_rows_are_counted_and_listed_by_reason(db: TestDatabase) {
        let shop = Shop::open(db).await;
        shop.order_for(1, Some("k")).await;
        shop.db.connection.execute_unprepared("UPDATE outbox_event SET headers = 'nonsense'").await.unwrap();
        let relay = shop.relay_with(crate::support::shop::relay().on_dead_event(DeadKeyPolicy::Block));
        let dead = eventually("a dead row", DEADLINE, async || {
            let rows = shop.dead_letters().await;
            (!rows.is_empty()).then_some(rows)
        })
        .await;
        assert!(dead[0].error.contains("headers"), "{dead:?}");
        let backlog = shop.bus.admin().backlog().await.unwrap();
        assert_eq!(backlog.held, [(HeldReason::Dead, 1)]);
        assert_eq!(backlog.oldest_age, None, "a dead row is no late one");
        for number in 2..=4 {
            shop.order_for(number, Some("k")).await;
        }
        let backlog = eventually("its followers blocked", DEADLINE, async || {
            let backlog = shop.bus.admin().backlog().await.unwrap();
            let blocked = backlog.held.contains(&(HeldReason::Blocked, 3)) && backlog.held.contains(&(HeldReason::Dead, 1));
            if blocked { Ok(backlog) } else { Err(format!("{backlog:?}")) }
        })
        .await;
        assert!(backlog.oldest_age.is_some(), "they are late: {backlog:?}");
        let blocked = shop.bus.admin().messages(MessageState::Blocked, &MessageFilter::default()).await.unwrap();
        assert!(blocked.len() == 3 && blocked.iter().all(|row| row.error.is_none()), "{blocked:?}");
        assert!(shop.bus.admin().broker(shop.broker.clone()).discard(dead[0].id).await.unwrap());
        shop.await_published(2..=4).await;
        shop.await_empty("outbox_held").await;
        relay.stop().await;
    }

    /// However large the rows are that it looks through.
    async fn a_listing_of_large_dead_rows_is_complete(db: TestDatabase) {
        let shop = Shop::open(db).await;
        for number in 1..=25 {
            shop.order(number).await;
        }
        let large = match shop.db.kind {
            Database::Postgres => "convert_to(repeat('x', 900000), 'UTF8')",
            Database::MariaDb | Database::MySql => "REPEAT('x', 900000)",
            Database::Sqlite => "zeroblob(900000)",
        };
        let sql = format!("UPDATE outbox_event SET headers = 'nonsense', payload = {large}");
        shop.db.connection.execute_unprepared(&sql).await.unwrap();
        let relay = shop.relay();
        shop.await_empty("outbox_event").await;
        let letters = shop.dead_letters().await;
        assert_eq!(letters.len(), 25);
        let mut filter = MessageFilter::default();
        filter.after = Some(letters[9].id);
        filter.limit = 12;
        let page = shop.bus.admin().broker(shop.broker.clone()).dead_letters(&filter).await.unwrap();
        assert_eq!(page, letters[10..22]);
        relay.stop().await;
    }

    /// Correlation, causation and trace flow from a handled message to what its handler publishes.
    async fn an_event_tells_what_caused_it(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let relay = shop.relay();
        let consumer = shop.consumer(&Script::always_ship(), shipping());
        let parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let tx = shop.db.connection.begin().await.unwrap();
        let trace = TraceContext::new(Some(parent.to_owned()), Some("vendor=1".to_owned()));
        let order = crate::support::shop::OrderPlaced { number: 1, customer: None };
        let id = shop.bus.publish_with(&tx, &order, outbox_core::PublishOptions::new().trace(trace)).await.unwrap();
        tx.commit().await.unwrap();
        eventually("the follow-up", DEADLINE, async || shop.stream().await.len() == 2).await;
        let id = id.to_string();
        let messages = shop.stream().await;
        let follow_up = messages.iter().find(|message| message.subject == "shop.orders.shipped").unwrap();
        assert_eq!(follow_up.header("ce-correlationid"), Some(id.as_str()));
        assert_eq!(follow_up.header("ce-causationid"), Some(id.as_str()));
        assert_eq!(follow_up.header("ce-traceparent"), Some(parent));
        assert_eq!(follow_up.header("ce-tracestate"), Some("vendor=1"));
        assert_eq!(follow_up.header("traceparent"), Some(parent));
        assert_eq!(follow_up.header("tracestate"), Some("vendor=1"));
        consumer.stop().await;
        relay.stop().await;
    }
}

/// Prometheus computes an increase from two samples, so it misses a counter's first value.
#[tokio::test]
async fn counters_start_at_zero() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let runtime = shop.bus.runtime().state(Script::always_ship());
    let running = runtime.consumer(shipping()).start().await.unwrap();
    // The application can install its recorder after the start.
    let metrics = Metrics::default();
    let _guard = metrics::set_default_local_recorder(&metrics);
    let expected = [
        r#"outbox_dead_lettered_total{consumer="shipping",reason="rejected"}"#,
        r#"outbox_deliveries_total{consumer="shipping",result="retry",type="shop.orders.placed"}"#,
        r#"outbox_publishes_total{result="failed",target="default"}"#,
        r#"outbox_operation_failures_total{operation="publish"}"#,
    ];
    let expected = expected.map(|series| (series, 0.0));
    eventually("the counters", DEADLINE, async || metrics.are(&expected)).await;
    running.stop().await.unwrap();
}

/// The metrics that the alerts are made of tell what happened, each message by how it ended.
#[tokio::test]
async fn the_documented_metrics_tell_what_happened() {
    let metrics = Metrics::default();
    let _guard = metrics::set_default_local_recorder(&metrics);
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let script = Script::new(|number, before| match (number, before) {
        (2, _) => Act::Reject,
        (3, 0) => Act::Fail,
        _ => Act::Ship,
    });
    let runtime = shop
        .bus
        .runtime()
        .broker(shop.broker.clone())
        .state(script)
        .relay(crate::support::shop::relay())
        .consumer(shipping());
    let running = Running::start(runtime);
    let id = shop.order(1).await.to_string();
    shop.order(2).await;
    shop.order(3).await;
    shop.await_effects([1, 3]).await;
    // A copy that JetStream does not know as one.
    let first = shop.stream().await;
    let source = first[0].header("ce-source").unwrap();
    let mut headers = async_nats::HeaderMap::new();
    for (name, value) in [
        ("ce-specversion", "1.0"),
        ("ce-id", id.as_str()),
        ("ce-source", source),
        ("ce-type", "shop.orders.placed"),
    ] {
        headers.append(name, value);
    }
    let body = r#"{"number":1,"customer":null}"#;
    let jetstream = shop.nats.nats().jetstream().await;
    let copy = jetstream.publish_with_headers("shop.orders.placed", headers, body.into());
    copy.await.unwrap().await.unwrap();
    let [ok, duplicate, retry, dead] = ["ok", "duplicate", "retry", "dead"].map(|result| {
        format!(r#"outbox_deliveries_total{{consumer="shipping",result="{result}",type="shop.orders.placed"}}"#)
    });
    let expected = [
        (ok.as_str(), 2.0),
        (duplicate.as_str(), 1.0),
        (retry.as_str(), 1.0),
        (dead.as_str(), 1.0),
        (
            r#"outbox_handler_duration_seconds{consumer="shipping",type="shop.orders.placed"}"#,
            5.0,
        ),
        (
            r#"outbox_dead_lettered_total{consumer="shipping",reason="rejected"}"#,
            1.0,
        ),
        (
            r#"outbox_end_to_end_latency_seconds{consumer="shipping"}"#,
            2.0,
        ),
        (r#"outbox_consumer_pending{consumer="shipping"}"#, 0.0),
        (r#"outbox_consumer_ack_pending{consumer="shipping"}"#, 0.0),
        ("outbox_dead_letters", 1.0),
        (
            r#"outbox_consumer_oldest_age_seconds{consumer="shipping"}"#,
            0.0,
        ),
        (r#"outbox_problems{code="dead-letters",component=""}"#, 1.0),
        ("outbox_running", 1.0),
        // Three orders, and what the handler published.
        (
            r#"outbox_publishes_total{result="ok",target="default"}"#,
            5.0,
        ),
        (r#"outbox_publish_lag_seconds{target="default"}"#, 5.0),
        (r#"outbox_relay_leader{target="default"}"#, 1.0),
        (r#"outbox_pending_events{target="default"}"#, 0.0),
        (
            r#"outbox_oldest_pending_age_seconds{target="default"}"#,
            0.0,
        ),
        (
            r#"outbox_held_events{reason="blocked",target="default"}"#,
            0.0,
        ),
    ];
    eventually("all metrics", DEADLINE, async || metrics.are(&expected)).await;
    the_monitoring_files_know(&metrics);
    running.stop().await;
    let over = [(r#"outbox_relay_leader{target="default"}"#, 0.0)];
    metrics.are(&over).unwrap();
}

/// Each metric and label in the dashboard and in the alerts is one that a service exports.
fn the_monitoring_files_know(metrics: &Metrics) {
    let mut known: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for key in metrics.values().keys() {
        let (name, labels) = key.split_once('{').unwrap_or((key, ""));
        let labels = labels.split(',').filter_map(|label| label.split_once('='));
        let labels = labels.map(|(label, _)| label.to_owned());
        known.entry(name.to_owned()).or_default().extend(labels);
    }
    // These exist after a failure, and after a pause.
    known.insert(
        "outbox_operation_failures_total".to_owned(),
        BTreeSet::from(["operation".to_owned()]),
    );
    known.insert(
        "outbox_consumer_paused".to_owned(),
        BTreeSet::from(["consumer".to_owned()]),
    );
    let names = |text: &str| -> Vec<String> {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        words.map(str::to_owned).collect()
    };
    let mut seen = 0;
    for file in [
        include_str!("../../docs/monitoring/grafana.json"),
        include_str!("../../docs/monitoring/alerts.yml"),
    ] {
        for line in file.lines().filter(|line| line.contains("outbox_")) {
            let mut labels = BTreeSet::new();
            for name in names(line)
                .iter()
                .filter(|name| name.starts_with("outbox_"))
            {
                let name = name.strip_suffix("_bucket").unwrap_or(name);
                let known = known.get(name);
                labels.extend(known.unwrap_or_else(|| panic!("{name} in {line}")).clone());
                seen += 1;
            }
            for group in line.split("by (").skip(1) {
                let group = group.split(')').next().unwrap();
                for label in names(group)
                    .iter()
                    .filter(|label| !["", "le", "service"].contains(&label.as_str()))
                {
                    assert!(labels.contains(label), "{label} in {line}");
                }
            }
        }
    }
    assert!(seen > 20, "{seen}");
}

/// The backlog of a consumer has an age, also while no process runs the consumer, and while the backlog cannot be read.
#[tokio::test]
async fn the_metrics_tell_the_age_of_a_consumers_backlog() {
    let metrics = Metrics::default();
    let _guard = metrics::set_default_local_recorder(&metrics);
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let consumer = shop
        .bus
        .runtime()
        .state(Script::always_ship())
        .consumer(shipping());
    consumer.start().await.unwrap().stop().await.unwrap();
    let relay = Running::start(shop.bus.runtime());
    shop.order(1).await;
    let age = r#"outbox_consumer_oldest_age_seconds{consumer="shipping"}"#;
    let has_age = || metrics.values().get(age) > Some(&0.0);
    eventually("an age", DEADLINE, async || has_age()).await;

    // The overview counts the dead letters before it reads the backlogs.
    let hide = "ALTER TABLE outbox_dead_letter RENAME TO hidden";
    shop.db.connection.execute_unprepared(hide).await.unwrap();
    eventually("a failed overview", DEADLINE, async || {
        let problem = r#"outbox_problems{code="schema",component=""}"#;
        metrics.values().get(problem) > Some(&0.0)
    })
    .await;
    assert!(has_age(), "{:?}", metrics.values());
    relay.stop().await;
}

/// Rows that are held are counted by why, until they go.
#[tokio::test]
async fn the_metrics_tell_how_many_rows_are_held_and_why() {
    let metrics = Metrics::default();
    let _guard = metrics::set_default_local_recorder(&metrics);
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    shop.order_for(1, Some("k")).await;
    let spoil = "UPDATE outbox_event SET headers = 'nonsense'";
    shop.db.connection.execute_unprepared(spoil).await.unwrap();
    shop.order_for(2, Some("k")).await;
    shop.order_for(3, Some("k")).await;
    let relay = shop.relay_with(crate::support::shop::relay().on_dead_event(DeadKeyPolicy::Block));
    let held = |dead, blocked| {
        [
            (
                r#"outbox_held_events{reason="dead",target="default"}"#,
                dead,
            ),
            (
                r#"outbox_held_events{reason="blocked",target="default"}"#,
                blocked,
            ),
        ]
    };
    eventually("held rows", DEADLINE, async || metrics.are(&held(1.0, 2.0))).await;
    let dead = shop.await_dead_letters(1).await;
    let letters = shop.bus.admin().broker(shop.broker.clone());
    assert!(letters.discard(dead[0].id).await.unwrap());
    eventually("no held rows", DEADLINE, async || {
        metrics.are(&held(0.0, 0.0))
    })
    .await;
    shop.await_published([2, 3]).await;
    relay.stop().await;
}

/// A consumer tells that it is paused for as long as its database is unavailable, and no longer.
async fn the_metrics_tell_that_a_consumer_is_paused(kind: Database) {
    let metrics = Metrics::default();
    let _guard = metrics::set_default_local_recorder(&metrics);
    let (server, db) = Server::start(kind).await;
    let shop = Shop::open(db).await;
    let consumer = shop.consumer(&Script::always_ship(), shipping());
    let paused = |value| [(r#"outbox_consumer_paused{consumer="shipping"}"#, value)];
    let runs = [(r#"outbox_consumer_pending{consumer="shipping"}"#, 0.0)];
    eventually("a consumer", DEADLINE, async || metrics.are(&runs)).await;
    server.kill();
    eventually("a pause", DEADLINE, async || metrics.are(&paused(1.0))).await;
    server.restart().await;
    eventually("no pause", DEADLINE, async || metrics.are(&paused(0.0))).await;
    server.kill();
    eventually("a pause", DEADLINE, async || metrics.are(&paused(1.0))).await;
    let health = consumer.health.clone();
    consumer.stop().await;
    metrics
        .are(&paused(0.0))
        .expect("what has stopped is not paused");
    assert!(!health.report().consumers[0].paused);
}

test_on!("current_thread", the_metrics_tell_that_a_consumer_is_paused: postgres, mariadb, mysql);

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.cards.added")]
struct CardAdded {
    number: String,
}

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.cards.charged")]
struct CardCharged {
    number: String,
}

#[handler(consumer = "cards", backoff = Backoff::fixed(Duration::from_millis(50)))]
async fn charge(
    card: CardAdded,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    if cx.deliveries() == 1 {
        return Err(HandlerError::retry("the bank is closed"));
    }
    cx.publish(
        tx,
        &CardCharged {
            number: card.number,
        },
    )
    .await?;
    let effect = "INSERT INTO effects (number) VALUES (1)";
    tx.execute_unprepared(effect).await?;
    Ok(())
}

/// Neither payloads nor headers, at the lowest level of the framework, SeaORM and the drivers. There async-nats
/// prints whole messages, and SeaORM the URL that it connects to, which is documented.
async fn no_payload_is_logged_at_trace(kind: Database) {
    let (log, _guard) = Log::of_this_thread(LevelFilter::TRACE);
    let mut db = kind.fresh().await;
    let url = match kind {
        Database::Postgres => db.url.replacen('@', ":hunter2@", 1),
        _ => db.url.clone(),
    };
    // With the log of statements, as by default.
    db.connection = sea_orm::Database::connect(url).await.unwrap();
    let shop = Shop::open(db).await;
    let tx = shop.db.connection.begin().await.unwrap();
    let number = "hunter2".to_owned();
    let with = PublishOptions::new().header("token", "hunter2");
    let card = CardAdded { number };
    shop.bus.publish_with(&tx, &card, with).await.unwrap();
    tx.commit().await.unwrap();
    let runtime = shop.bus.runtime().broker(shop.broker.clone());
    let runtime = runtime.relay(crate::support::shop::relay());
    let running = Running::start(runtime.consumer(handlers![charge]));
    shop.await_effects([1]).await;
    shop.await_empty("outbox_event").await;
    running.stop().await;
    let lines = log.lines();
    let statement = |line: &String| line.contains("sqlx::query") && line.contains("INSERT INTO");
    // SQLite logs its statements in other threads.
    assert!(
        kind == Database::Sqlite || lines.iter().any(statement),
        "no statements"
    );
    for line in lines.iter().filter(|line| line.contains("hunter2")) {
        let documented = [
            "TRACE async_nats::connection",
            "connect{options=ConnectOptions",
        ];
        let known = documented.iter().any(|known| line.contains(known));
        assert!(known, "{line}");
    }
}

test_on!("current_thread", no_payload_is_logged_at_trace: postgres, mariadb, mysql, sqlite);

#[tokio::test]
async fn operations_that_keep_failing_are_metrics_and_problems() {
    let metrics = Metrics::default();
    let _metrics = metrics::set_default_local_recorder(&metrics);
    let (log, _log) = Log::of_this_thread(LevelFilter::WARN);
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let deny = "CREATE TRIGGER deny BEFORE INSERT ON outbox_event BEGIN SELECT RAISE(ABORT, 'denied'); END";
    db.connection.execute_unprepared(deny).await.unwrap();
    let publish = async || {
        let tx = bus.begin().await.unwrap();
        bus.publish(
            &tx,
            &OrderPlaced {
                number: 1,
                customer: None,
            },
        )
        .await
        .unwrap_err();
    };
    for _ in 0..5 {
        publish().await;
    }
    metrics
        .are(&[(
            r#"outbox_operation_failures_total{operation="publish"}"#,
            5.0,
        )])
        .unwrap();
    assert_eq!(
        log.lines()
            .iter()
            .filter(|it| it.contains("`publish` has failed") && it.contains("denied"))
            .count(),
        1
    );

    let running = bus.runtime().start().await.unwrap();
    db.connection
        .execute_unprepared("DROP TABLE outbox_dead_letter")
        .await
        .unwrap();
    eventually("both problems", DEADLINE, async || {
        publish().await;
        let problems = running.health().report().problems;
        let is_error = |text| {
            problems
                .iter()
                .any(|it| !it.is_notice() && it.to_string().contains(text))
        };
        is_error("`publish` has failed")
            && is_error("counting the dead letters fails")
            && metrics
                .values()
                .get(r#"outbox_problems{code="operation-failing",component=""}"#)
                >= Some(&2.0)
    })
    .await;
    running.stop().await.unwrap();
}
