//! Replays of many dead letters, and what the audit log knows of them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use outbox::{
    Broker, Bus, DeadKeyPolicy, SeaOrm,
    admin::{Action, Admin, MessageFilter, Replay, ReplayOptions, ReplayOutcome, ReplayState},
};
use outbox_tests::{Database, Operate, TestDatabase, eventually, on_every_database};

use super::{client::Client, command_line::Cli};
use crate::support::shop::{Act, DEADLINE, OrderPlaced, Running, Script, Shop, relay, shipping};

const ORDERS: i64 = 40;

/// Rejects each order until the switch is set.
fn broken() -> (Script, Arc<AtomicBool>) {
    let repaired = Arc::new(AtomicBool::new(false));
    let works = Arc::clone(&repaired);
    let script = Script::new(move |_, _| match works.load(Ordering::SeqCst) {
        true => Act::Ship,
        false => Act::Reject,
    });
    (script, repaired)
}

/// A shop whose orders are all dead letters, with a repaired handler.
async fn incident(db: TestDatabase) -> (Shop, Running, Script) {
    let shop = Shop::open(db).await;
    let (script, repaired) = broken();
    let relay = shop.relay();
    let consumer = shop.consumer(&script, shipping());
    for number in 1..=ORDERS {
        shop.order(number).await;
    }
    shop.await_dead_letters(ORDERS as usize).await;
    repaired.store(true, Ordering::SeqCst);
    relay.stop().await;
    (shop, consumer, script)
}

/// Starts a replay of all dead letters without a canary. Returns its number.
async fn start_replay(admin: &Admin, per_second: u32, operator: &str) -> i64 {
    let mut options = ReplayOptions::default();
    (options.canary, options.per_second) = (0, per_second);
    let action = Action::StartReplay(MessageFilter::default().into(), options);
    admin
        .run(action, operator, "")
        .await
        .unwrap()
        .replay
        .unwrap()
}

async fn await_replay(admin: &Admin, what: &str, is: impl Fn(&Replay) -> bool) -> Replay {
    eventually(what, DEADLINE, async || {
        let replay = admin.replays().await.unwrap().remove(0);
        if is(&replay) {
            Ok(replay)
        } else {
            Err(format!("{replay:?}"))
        }
    })
    .await
}

async fn replayed_and_waiting(bus: &Bus, broker: Broker) {
    let (script, _) = broken();
    let runtime = bus.runtime().broker(broker.clone()).relay(relay());
    let running = Running::start(runtime.state(script).consumer(shipping()));
    let tx = bus.begin().await.unwrap();
    let event = OrderPlaced {
        number: 1,
        customer: None,
    };
    bus.publish(&tx, &event).await.unwrap();
    tx.commit().await.unwrap();
    let admin = bus.admin().broker(broker.clone());
    let letter = eventually("a dead letter", DEADLINE, async || {
        admin
            .dead_letters(&MessageFilter::default())
            .await
            .unwrap()
            .pop()
    })
    .await;
    running.stop().await;
    assert!(admin.replay(letter.id).await.unwrap());
    let progress = admin.overview().await.consumers.remove(0).progress.unwrap();
    assert_eq!((progress.pending, progress.ack_pending), (1, 0));
}

on_every_database! {
    /// A replayed dead letter counts as a waiting message until its consumer reads it, in NATS and in the database.
    async fn replayed_dead_letters_are_seen_to_wait(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let in_database = Bus::new("shop", SeaOrm::builder(shop.db.connection.clone()).prefix("own_").build().unwrap());
        in_database.migrate().await.unwrap();
        replayed_and_waiting(&shop.bus, Broker::new(shop.broker.clone())).await; replayed_and_waiting(&in_database, in_database.broker()).await;
    }

    /// No process runs while all letters become due. Two processes then share the rate.
    async fn a_replay_keeps_its_rate_after_an_outage(db: TestDatabase) {
        let (shop, consumer, _) = incident(db).await;
        let admin = shop.bus.admin().broker(shop.broker.clone());
        consumer.stop().await;
        start_replay(&admin, 5, "ann").await;
        let overdue = "UPDATE outbox_dead_letter SET replay_at = dead_at";
        sea_orm::ConnectionTrait::execute_unprepared(&shop.db.connection, overdue).await.unwrap();
        let replay = admin.replays().await.unwrap().remove(0);
        assert_eq!((replay.state, replay.planned, replay.replayed), (ReplayState::Running, ORDERS as u64, 0));

        let began = std::time::Instant::now();
        let consumers = [(); 2].map(|()| shop.consumer(&Script::always_ship(), shipping()));
        let replay = await_replay(&admin, "the end", |replay| {
            assert!(replay.replayed as f64 <= 2.0 + 5.0 * began.elapsed().as_secs_f64(), "{replay:?}");
            replay.state == ReplayState::Done
        })
        .await;
        assert_eq!((replay.replayed, replay.operator.as_str()), (ORDERS as u64, "ann"));
        shop.await_effects(1..=ORDERS).await;
        for consumer in consumers {
            consumer.stop().await;
        }
        let results = admin.replayed(replay.id, 0, 1000).await.unwrap();
        assert_eq!(results.len(), ORDERS as usize);
        assert!(results.iter().all(|it| it.outcome == ReplayOutcome::Done), "{results:?}");
    }

    async fn a_replay_to_a_removed_consumer_is_refused(db: TestDatabase) {
        let (shop, consumer, _) = incident(db).await;
        let admin = shop.bus.admin().broker(shop.broker.clone());
        consumer.stop().await;
        let earlier = admin.plan(Action::Replay(MessageFilter::default().into())).await.unwrap();
        start_replay(&admin, 1000, "ann").await;
        admin.run(Action::RemoveConsumer("shipping".to_owned()), "ann", "").await.unwrap();
        assert_eq!(shop.dead_letters().await.len(), ORDERS as usize);

        let cli = Cli::new(&shop.db.url);
        cli.says("dead replay --all --no-canary --detach --yes", 1, "consumer `shipping` was removed").await;
        let first = shop.dead_letters().await.remove(0).id;
        assert!(admin.plan(Action::Edit(first.into(), b"{}".into())).await.is_err());
        // This plan was made before the removal.
        assert!(admin.apply(&earlier, "ann", "").await.is_err());
        assert_eq!(shop.dead_letters().await.len(), ORDERS as usize);
        cli.says("check", 3, "could not be handled").await;
    }

    async fn an_outage_is_one_problem_and_precedes_old_letters(db: TestDatabase) {
        outbox_tests::set_periods(|periods| periods.late = Duration::from_secs(1));
        let (shop, consumer, _) = incident(db).await;
        let admin = shop.bus.admin().broker(shop.broker.clone());
        consumer.stop().await;
        let relay = shop.relay();
        shop.order(ORDERS + 1).await;
        shop.await_empty("outbox_event").await;
        relay.stop().await;
        shop.order(ORDERS + 2).await;
        eventually("the outage", DEADLINE, async || {
            let problems = admin.overview().await.problems;
            let codes = Vec::from_iter(problems.iter().map(outbox::health::Problem::code));
            let names_both = |summary: &str| summary.contains("relay") && summary.contains("shipping");
            let is_merged = codes == ["no-process", "dead-letters"] && names_both(problems[0].summary());
            is_merged.then_some(()).ok_or(format!("{problems:?}"))
        })
        .await;

        // The service has not run in the minutes before this test.
        let measured = admin.activity().await.unwrap().remove(0).measured;
        assert!(!measured[0] && measured.contains(&true), "{measured:?}");
    }

    /// The relay's process runs, so the service as a whole has no outage.
    async fn replays_for_a_stopped_consumer_fail_the_check(db: TestDatabase) {
        outbox_tests::set_periods(|periods| periods.late = Duration::from_secs(1));
        let (shop, consumer, _) = incident(db).await;
        let admin = shop.bus.admin().broker(shop.broker.clone());
        consumer.stop().await;
        let relay = shop.relay();
        assert!(admin.replay(MessageFilter::default()).await.unwrap());
        eventually("the problem", DEADLINE, async || {
            let problems = admin.overview().await.problems;
            let is_reported = problems.iter().any(|it| {
                !it.is_notice() && it.summary() == "no process runs consumer `shipping`, which has replays that are due"
            });
            is_reported.then_some(()).ok_or(format!("{problems:?}"))
        })
        .await;
        relay.stop().await;
    }

    /// Four letters succeed, and the others fail again.
    async fn a_replay_counts_its_failures_and_ends_with_its_letters(db: TestDatabase) {
        let (shop, consumer, _) = incident(db).await;
        consumer.stop().await;
        let letters = shop.dead_letters().await;
        let admin = shop.bus.admin().broker(shop.broker.clone());
        let mut ann = Client::signed_in(&shop).await;
        let id = start_replay(&admin, 1000, "ann").await;

        let script = Script::new(|number, before| if number <= 4 || before > 0 { Act::Ship } else { Act::Reject });
        let consumer = shop.consumer(&script, shipping());
        let replay = await_replay(&admin, "the end", |replay| replay.state == ReplayState::Done).await;
        let dead = shop.await_dead_letters(ORDERS as usize - 4).await.len() as u64;
        assert_eq!((replay.failed, replay.dead), (dead, dead));
        let page = ann.get("/").await;
        page.has("40 of 40 replayed, 36 failed again.").lacks("Done.");

        // The history of a success keeps its failures.
        ann.change(&page, "Replay them again", &[], "Replay ").await;
        let last = letters[ORDERS as usize - 1].message_id.unwrap();
        ann.sees(&format!("/message?id={last}"), "had failed 1 time").await.has("is handled in shipping");
        eventually("no letter of the first replay", DEADLINE, async || {
            admin.replays().await.unwrap().iter().any(|replay| replay.id == id && replay.dead == 0)
        })
        .await;
        consumer.stop().await;
    }

    /// Two people start the same replay.
    async fn the_same_replay_runs_once(db: TestDatabase) {
        let (shop, consumer, _) = incident(db).await;
        let admin = shop.bus.admin().broker(shop.broker.clone());
        // Without a runtime, the replay waits for the second person.
        consumer.stop().await;
        let action = Action::StartReplay(MessageFilter::default().into(), ReplayOptions::default());
        start_replay(&admin, 1000, "ann").await;
        assert_eq!(admin.run(action, "bob", "").await.unwrap().replay, None);
        let consumer = shop.consumer(&Script::always_ship(), shipping());
        let replay = await_replay(&admin, "the end", |replay| replay.state == ReplayState::Done).await;
        assert_eq!(replay.replayed, ORDERS as u64);
        shop.await_effects(1..=ORDERS).await;
        consumer.stop().await;
    }

    /// A stopped replay leaves the other letters alone.
    async fn a_replay_is_stopped_and_started_again(db: TestDatabase) {
        let (shop, consumer, _) = incident(db).await;
        let admin = shop.bus.admin().broker(shop.broker.clone());
        let id = start_replay(&admin, 2, "ann").await;
        await_replay(&admin, "the first letters", |replay| replay.replayed > 3).await;
        admin.run(Action::StopReplay(id), "bob", "too early").await.unwrap();
        let replay = admin.replays().await.unwrap().remove(0);
        assert_eq!(replay.state, ReplayState::Stopped("bob has stopped it".to_owned()));
        let left = shop.dead_letters().await.len() as u64;
        assert!(left > 0 && replay.replayed + left == ORDERS as u64, "{left} left of {replay:?}");
        assert!(admin.plan(Action::StopReplay(id)).await.is_err(), "it does not run");
        start_replay(&admin, 1000, "ann").await;
        shop.await_effects(1..=ORDERS).await;
        consumer.stop().await;
    }

    /// Everything that operators did to a message is in its trace, and the audit log has the payload from before an edit.
    async fn the_audit_log_knows_each_message(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let (script, _) = broken();
        let (relay, consumer) = (shop.relay(), shop.consumer(&script, shipping()));
        let ids = [shop.order(1).await, shop.order(2).await];
        let found = shop.await_dead_letters(2).await;
        let admin = shop.bus.admin().broker(shop.broker.clone());
        let first = found.iter().find(|letter| letter.message_id == Some(ids[0])).unwrap();
        let edit = Action::Edit(first.id.into(), r#"{"number":3,"customer":null}"#.into());
        let entry = admin.run(edit, "ann", "a typo").await.unwrap().entry.unwrap();
        let original = admin.original(entry, "ann").await.unwrap().unwrap();
        assert_eq!(original, r#"{"number":1,"customer":null}"#.as_bytes());
        // The edited message is rejected, too.
        shop.await_dead_letters(2).await;
        let discard = Action::Discard(MessageFilter::default().into());
        assert_eq!(admin.run(discard, "bob", "tests").await.unwrap().changed.len(), 2);
        let texts = async |id: uuid::Uuid| -> Vec<String> {
            let story = admin.history(&id.into()).await.unwrap().entries;
            story.into_iter().map(|step| step.text).collect()
        };
        let story = texts(ids[0]).await;
        assert!(story.contains(&"ann has edited and replayed its dead letter: a typo".to_owned()), "{story:?}");
        let story = texts(ids[1]).await;
        assert!(story.contains(&"bob has discarded its dead letter: tests".to_owned()), "{story:?}");
        assert!(shop.dead_letters().await.is_empty());
        relay.stop().await;
        consumer.stop().await;
    }

    /// Later messages pass a dead letter that has blocked its key. It stays, and can be replayed.
    async fn a_blocked_key_is_released(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let repaired = Arc::new(AtomicBool::new(false));
        let works = Arc::clone(&repaired);
        let script = Script::new(move |number, _| match number == 1 && !works.load(Ordering::SeqCst) {
            true => Act::Reject,
            false => Act::Ship,
        });
        let ordered = shipping().ordered().on_dead_event(DeadKeyPolicy::Block);
        let (relay, consumer) = (shop.relay(), shop.consumer(&script, ordered));
        for number in 1..=3 {
            shop.order_for(number, Some("ann")).await;
        }
        let letter = shop.await_dead_letters(1).await.remove(0);
        let admin = shop.bus.admin().broker(shop.broker.clone());
        eventually("a blocked key", DEADLINE, async || admin.blocks_its_key(letter.id).await.unwrap()).await;
        assert_eq!(shop.effects().await, Vec::<i64>::new());
        assert!(admin.release_key(letter.id).await.unwrap());
        shop.await_effects([2, 3]).await;
        assert!(!admin.release_key(letter.id).await.unwrap(), "nothing waits any more");
        repaired.store(true, Ordering::SeqCst);
        shop.replay(&letter).await;
        shop.await_effects([1, 2, 3]).await;
        relay.stop().await;
        consumer.stop().await;
    }

    /// The same in the outbox.
    async fn a_blocked_key_of_the_outbox_is_released(db: TestDatabase) {
        let shop = Shop::open(db).await;
        for number in 1..=3 {
            shop.order_for(number, Some("ann")).await;
        }
        let edit = "UPDATE outbox_event SET headers = 'edited by hand' WHERE seq = (SELECT seq FROM (SELECT MIN(seq) AS seq FROM outbox_event) AS o)";
        sea_orm::ConnectionTrait::execute_unprepared(&shop.db.connection, edit).await.unwrap();
        let relay = shop.relay_with(relay().max_attempts(1).on_dead_event(DeadKeyPolicy::Block));
        let letter = shop.await_dead_letters(1).await.remove(0);
        let admin = shop.bus.admin().broker(shop.broker.clone());
        assert!(admin.blocks_its_key(letter.id).await.unwrap());
        assert_eq!(shop.published().await, Vec::<i64>::new());
        assert!(admin.release_key(letter.id).await.unwrap());
        shop.await_published([2, 3]).await;
        assert_eq!(shop.dead_letters().await.len(), 1, "it stays");
        relay.stop().await;
    }

    /// A message is found where it waits: in the outbox, then in its stream, by its id and by its key.
    async fn a_message_is_found_in_its_stream(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let admin = shop.bus.admin().broker(shop.broker.clone());
        let consumer = shop.consumer(&Script::always_ship(), shipping());
        shop.order(0).await;
        let relay = shop.relay();
        shop.await_effects([0]).await;
        consumer.stop().await;
        relay.stop().await;
        let id = shop.order_for(1, Some("ann")).await;
        let keyed = admin.with_key("ann").await.unwrap().messages;
        assert_eq!((keyed[0].id, keyed[0].location.as_str()), (id, "waiting in the outbox"));
        let relay = shop.relay();
        shop.await_published([0, 1]).await;
        let story = admin.history(&id.into()).await.unwrap().entries;
        let texts: Vec<_> = story.iter().map(|step| step.text.as_str()).collect();
        assert!(texts.iter().any(|text| text.contains("of stream `SHOP`")), "{texts:?}");
        assert!(texts.contains(&"published, and waits for consumer `shipping`; no process runs the consumer"), "{texts:?}");
        let keyed = admin.with_key("ann").await.unwrap().messages;
        let last = keyed.last().unwrap();
        assert_eq!((last.id, last.location.as_str()), (id, "waiting in shipping"));
        let consumer = shop.consumer(&Script::always_ship(), shipping());
        shop.await_effects([0, 1]).await;
        relay.stop().await;
        consumer.stop().await;
    }

    /// The overview names the leader, and how fast it is.
    async fn the_active_relay_is_named(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let relay = shop.relay();
        let own = format!("process {}", std::process::id());
        let mut number = 0;
        eventually("the rate", DEADLINE, async || {
            number += 1;
            shop.order(number).await;
            let relay = shop.bus.admin().overview().await.targets.remove(0).backlog.relay;
            match relay {
                Some(relay) if relay.process.ends_with(&own) && relay.per_minute > 0 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        relay.stop().await;
        assert_eq!(shop.bus.admin().overview().await.targets.remove(0).backlog.relay, None);
    }
}

/// Settings with which events can be lost.
#[tokio::test(flavor = "multi_thread")]
async fn dangerous_settings_are_named() {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let jetstream = shop.nats.nats().jetstream().await;
    let stream = jetstream.get_stream("SHOP").await.unwrap();
    let mut config = stream.cached_info().config.clone();
    (config.max_messages, config.discard) = (10, async_nats::jetstream::stream::DiscardPolicy::Old);
    jetstream.update_stream(config).await.unwrap();
    let [database, broker] = shop
        .bus
        .admin()
        .broker(shop.broker.clone())
        .servers()
        .await
        .unwrap();
    assert!(database.version.starts_with("PostgreSQL 1"), "{database:?}");
    assert!(broker.version.starts_with("NATS 2."), "{broker:?}");
    let warnings = [database.warnings, broker.warnings].concat();
    // The test's server is fast, and not safe.
    assert!(
        warnings.iter().any(|warning| warning.contains("fsync")),
        "{warnings:?}"
    );
    assert!(
        warnings
            .iter()
            .any(|warning| warning.contains("`SHOP` drops its oldest")),
        "{warnings:?}"
    );
}
