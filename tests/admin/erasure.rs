//! An erasure deletes the original of a message, too, or says where that stays.

use std::time::Duration;

use outbox::{
    Bus, HandlerError, RelayOptions, Runtime,
    admin::{Action, Admin, Component, MessageFilter, MessageRef},
    handler, handlers,
};
use outbox_tests::{Database, Operate, TestDatabase, eventually, on_every_database, read_stream};

use crate::support::shop::{Act, DEADLINE, OrderPlaced, Script, Shop, shipping};

#[handler(consumer = "mails")]
async fn mail(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

/// Rejects the orders below 10, and keeps the confirmed events.
fn rejecting(bus: &Bus) -> Runtime {
    let script = Script::new(|number, _| if number < 10 { Act::Reject } else { Act::Ship });
    let relay = RelayOptions::default().keep_confirmed(Duration::from_hours(1));
    bus.runtime()
        .state(script)
        .relay(relay)
        .consumer(shipping())
}

/// Places an order, and waits for its dead letter and for the relay.
async fn dead_order(shop: &Shop, admin: &Admin, number: i64) -> (MessageRef, MessageRef) {
    let id = shop.order(number).await;
    let letter = eventually("the dead letter", DEADLINE, async || {
        let letters = admin.dead_letters(&MessageFilter::default()).await.unwrap();
        letters.into_iter().find(|it| it.message_id == Some(id))
    });
    let letter = letter.await.id.into();
    shop.await_empty("outbox_event").await;
    (id.into(), letter)
}

async fn erase(admin: &Admin, id: &MessageRef) -> String {
    let erased = admin.run(Action::Erase(id.clone().into()), "ann", "").await;
    erased.unwrap().summary
}

/// Counts the copies of orders in the tables and in NATS.
async fn copies(shop: &Shop, is_on_nats: bool) -> usize {
    let mut count = 0;
    for table in [
        "stream_message",
        "queue_message",
        "confirmed",
        "dead_letter",
        "held",
    ] {
        let orders = format!("outbox_{table} WHERE subject = 'shop.orders.placed'");
        count += shop.count(&orders).await as usize;
    }
    if is_on_nats {
        let jetstream = shop.nats.nats().jetstream().await;
        count += read_stream(&jetstream, "OUTBOX_DLQ_shop").await.len();
        let events = read_stream(&jetstream, "SHOP").await;
        count += events
            .iter()
            .filter(|it| it.subject == "shop.orders.placed")
            .count();
    }
    count
}

async fn erase_a_letter_and_an_edit(shop: &Shop, is_on_nats: bool) {
    let (mut runtime, mut admin) = (rejecting(&shop.bus), shop.bus.admin());
    if is_on_nats {
        runtime = runtime.broker(shop.broker.clone());
        admin = admin.broker(shop.broker.clone());
    }
    let running = runtime.start().await.unwrap();
    let await_no_copy = async || {
        eventually("no copy", DEADLINE, async || {
            copies(shop, is_on_nats).await == 0
        })
        .await
    };
    let (_, letter) = dead_order(shop, &admin, 1).await;
    assert_eq!(erase(&admin, &letter).await, "1 message erased");
    await_no_copy().await;

    for (number, names_the_letter) in [(2, true), (3, false)] {
        let (id, letter) = dead_order(shop, &admin, number).await;
        let payload = format!(r#"{{"number": 1{number}, "customer": null}}"#);
        let edit = admin
            .run(Action::Edit(letter.clone(), payload.into()), "ann", "")
            .await;
        let entry = edit.unwrap().entry.unwrap();
        shop.await_effects(12..=10 + number).await;
        shop.await_empty("outbox_dead_letter WHERE state <> 'superseded' AND NOT (state = 'deleted' AND has_copy = 0)")
            .await;
        let name = if names_the_letter { letter } else { id };
        assert_eq!(erase(&admin, &name).await, "1 message erased");
        assert_eq!(admin.original(entry, "ann").await.unwrap(), None);
        await_no_copy().await;
        assert_eq!(
            erase(&admin, &name).await,
            "no messages erased, 1 not found"
        );
    }

    // A message that was never a dead letter cannot be erased.
    let handled = shop.order(14).await;
    shop.await_effects(12..=14).await;
    assert!(
        !admin
            .act(Action::Erase(MessageRef::from(handled).into()))
            .await
            .unwrap()
    );
    assert_eq!(
        admin
            .overview()
            .await
            .problems
            .iter()
            .find(|it| !it.is_notice()),
        None
    );
    running.stop().await.unwrap();
}

on_every_database! {
    async fn an_erasure_leaves_no_copy_in_the_database(db: TestDatabase) {
        erase_a_letter_and_an_edit(&Shop::open(db).await, false).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_leaves_no_copy_in_jetstream() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    erase_a_letter_and_an_edit(&shop, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_takes_no_message_from_another_service_and_says_so() {
    for is_on_nats in [false, true] {
        let shop = Shop::open(Database::Postgres.fresh().await).await;
        let other = Bus::new("post", shop.db.connection.clone());
        let on_broker = |runtime: Runtime| {
            if is_on_nats {
                runtime.broker(shop.broker.clone())
            } else {
                runtime
            }
        };
        let mut admin = shop.bus.admin();
        if is_on_nats {
            admin = admin.broker(shop.broker.clone());
        }
        let running = on_broker(rejecting(&shop.bus)).start().await.unwrap();
        let mails = || on_broker(other.runtime().without_relay().consumer(handlers![mail]));
        mails().start().await.unwrap().stop().await.unwrap();
        let (id, _) = dead_order(&shop, &admin, 1).await;
        let summary = erase(&admin, &id).await;
        assert!(
            summary.contains("mails") && summary.contains("still needs"),
            "{summary}"
        );

        let mailing = mails().start().await.unwrap();
        let handled = async || {
            shop.count("outbox_inbox WHERE consumer LIKE '%mails'")
                .await
                == 1
        };
        eventually("the mail", DEADLINE, handled).await;
        mailing.stop().await.unwrap();
        erase(&admin, &id).await;
        eventually("no copy", DEADLINE, async || {
            copies(&shop, is_on_nats).await == 0
        })
        .await;
        running.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_deletes_a_cancelled_message_from_its_queue() {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let admin = shop.bus.admin();
    rejecting(&shop.bus)
        .start()
        .await
        .unwrap()
        .stop()
        .await
        .unwrap();
    let consumer = Component::Consumer("shipping".to_owned());
    admin.act(Action::Pause(consumer.clone())).await.unwrap();
    let running = rejecting(&shop.bus).start().await.unwrap();
    shop.order(11).await;
    let id = MessageRef::from(shop.order(12).await);
    shop.order(13).await;
    shop.await_empty("outbox_event").await;
    let before = copies(&shop, false).await;
    assert!(admin.act(Action::Cancel(id.clone().into())).await.unwrap());
    assert_eq!(erase(&admin, &id).await, "1 message erased");
    assert_eq!(copies(&shop, false).await, before / 3 * 2);
    admin.act(Action::Resume(consumer)).await.unwrap();
    shop.await_effects([11, 13]).await;
    shop.await_empty("outbox_queue_message").await;
    shop.await_empty("outbox_queue_claim").await;
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_names_the_stream_that_it_cannot_reach() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let admin = shop.bus.admin().broker(shop.broker.clone());
    let running = rejecting(&shop.bus)
        .broker(shop.broker.clone())
        .start()
        .await
        .unwrap();
    let (id, _) = dead_order(&shop, &admin, 1).await;
    let summary = erase(&shop.bus.admin(), &id).await;
    assert!(
        summary.contains("no connection to NATS JetStream"),
        "{summary}"
    );
    erase(&admin, &id).await;
    eventually("no copy", DEADLINE, async || copies(&shop, true).await == 0).await;
    running.stop().await.unwrap();
}
