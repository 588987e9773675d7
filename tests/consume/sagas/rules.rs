//! Which handler is called in which phase of a saga, and that two messages of a saga never run at once.

use std::time::Duration;

use outbox::{
    Bus, Consumer, Context, HandlerError, IntegrationEvent, Replace,
    admin::MessageFilter,
    handler, handlers,
    saga::{Saga, SagaEntry, SagaState},
};
use outbox_tests::{Database, Operate, TestDatabase, chain, on_databases, on_every_database};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};

use super::tally::{
    Change, Changed, Desk, Inspected, Opened, Seen, Tally, await_sum, change, changed, open,
    opened, publish, tallies, tally,
};
use crate::support::shop::{await_count, numbers};

/// An event of another team, whose ordering key is not the saga's.
#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.tallies.donated", key = donor)]
struct Donated {
    donor: Option<String>,
    tally: String,
}

#[handler(consumer = "donations", saga_key = |message| message.payload.tally.clone())]
async fn donate(_: Donated, tally: SagaEntry<Tally>) -> Result<(), HandlerError> {
    if let Some(mut tally) = tally.or_start(Tally::default) {
        tally.sum += 100;
    }
    Ok(())
}

#[handler(consumer = "donors")]
async fn thank(_: Donated, _: Saga<Tally>) -> Result<(), HandlerError> {
    Ok(())
}

fn donated(tally: &str) -> Donated {
    Donated {
        donor: None,
        tally: tally.to_owned(),
    }
}

/// Ends its transaction as MySQL does at a deadlock, and ignores that.
#[handler(consumer = "tallies")]
async fn add_after_rollback(
    _: Inspected,
    mut tally: Saga<Tally>,
    tx: &DatabaseTransaction,
) -> Result<(), HandlerError> {
    tx.execute_unprepared("ROLLBACK").await?;
    tally.sum += 1;
    Ok(())
}

#[handler(consumer = "tallies")]
async fn open_once(
    _: Opened,
    tally: SagaEntry<Tally>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    if let SagaEntry::New(tally) = tally {
        cx.publish(tx, &Seen(format!("start of {}", tally.key())))
            .await?;
        tally.start(Tally::default());
    }
    Ok(())
}

async fn count(db: &TestDatabase, from: &str) -> i64 {
    numbers(
        &db.connection,
        &format!("SELECT COUNT(*) AS number FROM {from}"),
    )
    .await[0]
}

on_every_database! {
    async fn simultaneous_starts_and_messages_in_several_processes_lose_no_update(db: TestDatabase) {
        const SAGAS: i64 = 12;
        let mut processes = Vec::new();
        let bus = Bus::new("shop", db.connection.clone());
        bus.migrate().await.unwrap();
        for _ in 0..3 {
            let runtime = Bus::new("shop", db.connect(2).await).runtime();
            // Without an order, only the lock keeps two messages of a saga apart.
            let unordered = |name| handlers![open_once, change].concurrency_per_key(8).named(name);
            processes.push(runtime.consumer(unordered("tallies")).consumer(unordered("others")).start().await.unwrap());
        }
        let keys = Vec::from_iter((0..SAGAS).map(|key| key.to_string()));
        let tx = bus.begin().await.unwrap();
        for key in &keys {
            // The first messages are early. Their rollbacks meet the starts.
            for _ in 0..2 {
                bus.publish(&tx, &changed(key, Change::Add(1))).await.unwrap();
                bus.publish_all(&tx, &[opened(key), opened(key)]).await.unwrap();
                bus.publish(&tx, &changed(key, Change::Add(10))).await.unwrap();
            }
        }
        tx.commit().await.unwrap();
        for key in &keys {
            await_sum(&bus, key, 22).await;
        }
        await_count("all messages", SAGAS * 16, async || count(&db, "outbox_inbox").await).await;
        assert_eq!(count(&db, "outbox_inbox").await, SAGAS * 16);
        for process in processes {
            process.stop().await.unwrap();
        }
        let starts = "outbox_stream_message WHERE subject = 'shop.tallies.seen'";
        let unpublished = count(&db, "outbox_event").await;
        assert_eq!(count(&db, starts).await + unpublished, SAGAS);
        assert_eq!(count(&db, "outbox_saga WHERE status <> 'seen'").await, SAGAS);
        assert_eq!(count(&db, "outbox_dead_letter").await, 0);
    }

    async fn an_early_message_waits_for_the_start_without_using_attempts(db: TestDatabase) {
        let desk = Desk::open(&db, [tallies().options(|options| options.max_attempts(1).max_wait(Duration::from_mins(10)))]).await;
        desk.send(&changed("a", Change::Add(1))).await;
        desk.test.settle_within(Duration::from_mins(2)).await.unwrap();
        assert_eq!(tally(desk.test.bus(), "a").await, None);
        let error = desk.test.bus().store().last_failure().await.unwrap().unwrap();
        assert!(error.contains("waits for the start of its saga `tally`"), "{error}");

        desk.send(&opened("a")).await;
        desk.test.settle().await.unwrap();
        assert_eq!(desk.tally("a").await.sum, 1);

        desk.send(&changed("never", Change::Add(1))).await;
        desk.test.settle().await.unwrap();
        desk.assert_dead(&["waits for the start"]).await;
        desk.stop().await;
    }

    async fn a_message_after_the_end_is_handled_or_dead_and_starts_nothing(db: TestDatabase) {
        let desk = Desk::open(&db, [tallies()]).await;
        desk.test.deliver_twice(true);
        let inspected = Inspected { key: "a".to_owned() };
        desk.send(&opened("a")).await;
        for event in [Change::Add(3), Change::Close] {
            desk.test.settle().await.unwrap();
            desk.send(&inspected).await;
            desk.test.settle().await.unwrap();
            desk.send(&changed("a", event)).await;
        }
        desk.test.settle().await.unwrap();
        desk.send(&opened("a")).await;
        desk.send(&inspected).await;
        desk.send(&changed("a", Change::Add(1))).await;
        desk.test.settle().await.unwrap();

        assert_eq!(desk.seen().await, ["start of a", "open with 0", "open with 3", "ended with 3"]);
        desk.assert_dead(&["would start the saga `tally`", "after the end of its saga `tally`"]).await;
        let ended = desk.test.bus().saga::<Tally>("a").await.unwrap().unwrap();
        assert!(ended.is_ended && ended.state.sum == 3, "{ended:?}");
        desk.stop().await;
    }

    async fn a_failed_handler_and_a_declined_start_change_nothing(db: TestDatabase) {
        let desk = Desk::open(&db, [tallies()]).await;
        desk.send(&Opened { note: "nothing".to_owned(), ..opened("a") }).await;
        let table = format!("{}outbox_saga WHERE status <> 'seen'", desk.test.bus().store().table_prefix());
        assert_eq!(count(&db, &table).await, 0);
        desk.send(&opened("a")).await;
        desk.send(&changed("a", Change::AddAndReject(5))).await;
        assert!(desk.test.bus().admin().release_key(MessageFilter::default()).await.unwrap());
        desk.send(&changed("a", Change::Add(1))).await;
        assert_eq!(desk.tally("a").await.sum, 1);
        desk.stop().await;
    }

    async fn a_function_finds_the_saga_and_keys_are_compared_exactly(db: TestDatabase) {
        let desk = Desk::open(&db, [handlers![donate]]).await;
        let longest = "ü".repeat(127);
        let keys = ["a", "A", "a ", "a b", "'?\\", &longest];
        for key in keys.into_iter().chain(["a"]) {
            desk.send(&donated(key)).await;
        }
        for key in keys {
            assert_eq!(desk.tally(key).await.sum, if key == "a" { 200 } else { 100 }, "{key}");
        }
        let open = desk.test.bus().admin().open_sagas(None, 10).await.unwrap();
        assert!(keys.iter().all(|key| open.iter().any(|saga| saga.key == *key)), "{open:?}");
        for key in ["", "a\0", &"k".repeat(256)] {
            desk.send(&donated(key)).await;
        }
        desk.assert_dead(&["`saga_key` returned an empty text", "no control characters", "has 256 bytes"]).await;
        desk.stop().await;
    }

    async fn two_services_have_separate_sagas(db: TestDatabase) {
        let [shop, depot] = ["shop", "depot"].map(|name| Bus::new(name, db.connection.clone()));
        shop.migrate().await.unwrap();
        let first = shop.runtime().consumer(tallies()).start().await.unwrap();
        let second = depot.runtime().consumer(handlers![donate]).start().await.unwrap();
        publish(&shop, &opened("a")).await;
        publish(&shop, &donated("a")).await;
        publish(&shop, &changed("a", Change::Add(1))).await;
        await_sum(&shop, "a", 1).await;
        await_sum(&depot, "a", 100).await;
        assert_eq!(depot.admin().open_sagas(None, 10).await.unwrap().len(), 1);
        first.stop().await.unwrap();
        second.stop().await.unwrap();
    }
}

// PostgreSQL never ends a transaction without failing its later statements.
on_databases! {
    [mariadb, mysql, sqlite]
    async fn a_state_is_not_saved_outside_the_transaction(db: TestDatabase) {
        let desk = Desk::open(&db, [handlers![open, add_after_rollback].options(|options| options.max_attempts(1))]).await;
        desk.send(&opened("a")).await;
        desk.send(&Inspected { key: "a".to_owned() }).await;
        desk.test.settle().await.unwrap();
        assert_eq!(desk.test.dead_letters().await.unwrap().len(), 1);
        assert_eq!(desk.tally("a").await.sum, 0);
        desk.stop().await;
    }
}

on_databases! {
    [sqlite]
    async fn a_message_without_a_key_is_a_dead_letter_that_names_the_fix(db: TestDatabase) {
        let desk = Desk::open(&db, [handlers![thank]]).await;
        desk.send(&donated("a")).await;
        desk.assert_dead(&["give the handler the option `saga_key`"]).await;
        desk.stop().await;
    }

    async fn a_saga_works_with_the_limits_of_jobs(db: TestDatabase) {
        let desk = Desk::open(&db, [tallies().concurrency_per_key(1).global_concurrency(1)]).await;
        desk.send(&changed("a", Change::Add(1))).await;
        desk.send(&opened("a")).await;
        desk.test.settle().await.unwrap();
        assert_eq!(desk.tally("a").await.sum, 1);

        desk.send(&changed("b", Change::Add(1))).await;
        desk.test.settle().await.unwrap();
        desk.send(&opened("b")).await;
        assert!(desk.test.bus().admin().replay(MessageFilter::default()).await.unwrap());
        desk.test.settle().await.unwrap();
        assert_eq!(desk.tally("b").await.sum, 1);
        desk.stop().await;
    }
}

#[derive(Serialize, Deserialize, SagaState)]
#[saga(name = "tally")]
struct Namesake {}

#[handler(consumer = "namesakes")]
async fn of_namesake(_: Changed, _: Saga<Namesake>) -> Result<(), HandlerError> {
    Ok(())
}

#[tokio::test]
async fn options_that_would_break_a_saga_are_refused_by_name() {
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let cases: [(Consumer, &str); 5] = [
        (
            handlers![change].messages_per_transaction(2),
            "remove `messages_per_transaction`",
        ),
        (
            handlers![change].latest_per_key(Replace::AnyPayload),
            "remove `latest_per_key`",
        ),
        (handlers![change].without_inbox(), "`.without_inbox()`"),
        (
            handlers![change].on_every_instance(),
            "`.on_every_instance()`",
        ),
        (handlers![of_namesake], "both have the name `tally`"),
    ];
    for (consumer, advice) in cases {
        let runtime = bus.runtime().consumer(handlers![donate]).consumer(consumer);
        let error = chain(&runtime.start().await.unwrap_err());
        assert!(error.contains(advice), "{error}");
    }
}
