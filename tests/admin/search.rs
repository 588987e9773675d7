//! Searches for messages: the backlog and the last message of a consumer, the messages of a key, and causes and effects.

use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use outbox::{
    Backoff, Context, HandlerError, IntegrationEvent, PublishOptions, Runtime,
    admin::{Admin, LastHandled, LocatedMessage, MessageFilter, MessageState},
    handler, handlers,
};
use outbox_tests::{Database, TestDatabase, eventually, on_every_database};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::command_line::Cli;
use crate::support::shop::{
    DEADLINE, OrderPlaced, OrderShipped, Running, Script, Shop, relay, shipping,
};

const HOUR: Duration = Duration::from_hours(1);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.reviews.due")]
struct ReviewDue {
    number: i64,
}

/// The first order waits for its retry until the test ends.
#[handler(consumer = "shipping", backoff = Backoff::fixed(HOUR))]
async fn ship(
    order: OrderPlaced,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let number = order.number;
    if number == 1 {
        return Err(HandlerError::retry("the carrier is closed"));
    }
    cx.publish(tx, &OrderShipped { number }).await?;
    Ok(())
}

#[handler(consumer = "reviews")]
async fn ask_later(
    shipped: OrderShipped,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let due = ReviewDue {
        number: shipped.number,
    };
    cx.publish_with(tx, &due, PublishOptions::new().delay(HOUR))
        .await?;
    Ok(())
}

fn places<'a>(messages: impl IntoIterator<Item = &'a LocatedMessage>) -> Vec<&'a str> {
    messages
        .into_iter()
        .map(|message| &*message.location)
        .collect()
}

/// The first order retries, the second is handled and has two effects, and the third is never delivered. Returns the id
/// of the second order.
async fn follow_three_orders(shop: &Shop, admin: &Admin, runtime: impl Fn() -> Runtime) -> Uuid {
    assert_eq!(
        admin.last_message("shipping").await.unwrap().handled,
        LastHandled::NoRecord
    );
    let relay = Running::start(runtime().relay(relay()));
    let consumers = Running::start(
        runtime()
            .without_relay()
            .consumer(handlers![ship])
            .consumer(handlers![ask_later]),
    );
    shop.order_for(1, Some("ann")).await;
    let second = shop.order_for(2, Some("ann")).await;
    let effects = eventually("two effects", DEADLINE, async || {
        let effects = admin.lineage(second).await.unwrap().effects;
        let found = places(effects.iter().map(|effect| &effect.message));
        match found == ["handled in reviews", "scheduled in the outbox"] {
            true => Ok(effects),
            false => Err(format!("{effects:?}")),
        }
    })
    .await;
    consumers.stop().await;
    let third = shop.order_for(3, Some("ann")).await;
    shop.await_empty("outbox_event").await;
    relay.stop().await;

    let shipped = effects[0].message.id;
    let timer = effects[1].message.id;
    assert_eq!(
        [effects[0].caused_by, effects[1].caused_by],
        [second, shipped]
    );
    let lineage = admin.lineage(timer).await.unwrap();
    let causes: Vec<_> = lineage.causes.iter().map(|cause| cause.id).collect();
    assert_eq!(
        (causes, lineage.earlier_cause),
        (vec![second, shipped], None)
    );

    // JetStream reports the second order as unsettled, because the first one holds back the ack floor.
    let found = admin.with_key("ann").await.unwrap();
    assert_eq!(
        places(&found.messages),
        [
            "retrying in shipping",
            "handled in shipping",
            "waiting in shipping"
        ]
    );
    assert!(found.gaps.is_empty(), "{found:?}");
    let mut filter = MessageFilter::for_consumer("shipping");
    for (limit, expected) in [(100, [third]), (1, [third])] {
        filter.limit = limit;
        let waiting = admin
            .messages(MessageState::Waiting, &filter)
            .await
            .unwrap();
        assert_eq!(
            Vec::from_iter(waiting.iter().map(|message| message.message_id)),
            expected
        );
    }

    let cli = Cli::new(&shop.db.url);
    cli.says("messages waiting", 0, &format!("shipping:{third}"))
        .await;
    cli.says(&format!("trace {second}"), 0, &timer.to_string())
        .await;
    let shown = cli.json("consumers shipping", 0).await;
    let last = &shown[0]["last_message"];
    assert!(last["handled"]["at"].is_string(), "{last}");
    assert!(last["received"].is_string(), "{last}");
    second
}

#[handler(consumer = "cache")]
pub(super) async fn invalidate(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

/// The order fails in `shipping`, and `cache` has no inbox, so no inbox row shows the deliveries. `reviews` gets nothing.
async fn deliver_without_an_inbox_row(shop: &Shop, runtime: Runtime) {
    let admin = shop.bus.admin();
    let running = Running::start(
        runtime
            .consumer(handlers![ship])
            .consumer(handlers![invalidate].without_inbox())
            .consumer(handlers![ask_later]),
    );
    let ordered_at = SystemTime::now();
    shop.order(1).await;
    for consumer in ["shipping", "cache"] {
        let last = async || admin.last_message(consumer).await.unwrap();
        let is_reported = async || last().await.received >= Some(ordered_at);
        eventually("the delivery is reported", DEADLINE, is_reported).await;
        assert_eq!(last().await.handled, LastHandled::NoRecord);
    }
    running.stop().await;

    let cli = Cli::new(&shop.db.url);
    cli.says("consumers shipping", 0, " ago\nlast handled   not recorded")
        .await;
    cli.says("consumers reviews", 0, "last received  not recorded")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delivery_from_nats_is_shown_without_an_inbox_row() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    deliver_without_an_inbox_row(&shop, shop.bus.runtime().broker(shop.broker.clone())).await;
}

on_every_database! {
    async fn a_delivery_from_the_database_is_shown_without_an_inbox_row(db: TestDatabase) {
        let shop = Shop::open(db).await;
        deliver_without_an_inbox_row(&shop, shop.bus.runtime()).await;
    }

    async fn the_backlog_and_the_effects_of_a_message_are_found_in_the_database(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let admin = shop.bus.admin();
        let second = follow_three_orders(&shop, &admin, || shop.bus.runtime()).await;

        // One row with a high number makes the stream longer than a search.
        let far_ahead = "INSERT INTO outbox_stream_message (seq, subject, headers, payload, stored_at) \
            SELECT 200000, subject, '', payload, stored_at FROM outbox_stream_message ORDER BY seq DESC LIMIT 1";
        shop.db.connection.execute_unprepared(far_ahead).await.unwrap();
        let found = admin.with_key("ann").await.unwrap();
        assert_eq!(places(&found.messages), ["retrying in shipping", "waiting in shipping"]);
        assert_eq!(found.gaps, ["stream `database` keeps the messages 1 to 200000, and only 100001 to 200000 were searched"]);
        assert_eq!(admin.lineage(second).await.unwrap().effects.len(), 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backlog_and_the_effects_of_a_message_are_found_in_nats() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let admin = shop.bus.admin().broker(shop.broker.clone());
    follow_three_orders(&shop, &admin, || {
        shop.bus.runtime().broker(shop.broker.clone())
    })
    .await;
}

/// An order has 2,100 later messages behind it. It is found while it waits. Afterwards, the search says where it ended.
#[tokio::test(flavor = "multi_thread")]
async fn a_search_of_a_long_stream_says_how_far_it_has_looked() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let admin = shop.bus.admin().broker(shop.broker.clone());
    let script = Script::always_ship();
    let relay = shop.relay();
    let consumer = shop.consumer(&script, shipping());
    shop.order(0).await;
    shop.await_effects([0]).await;
    consumer.stop().await;
    shop.order_for(1, Some("ann")).await;
    shop.await_empty("outbox_event").await;
    relay.stop().await;
    let jetstream = shop.nats.nats().jetstream().await;
    for _ in 0..21 {
        let publish = async |_| {
            jetstream
                .publish("shop.noise", "".into())
                .await
                .unwrap()
                .await
                .unwrap()
        };
        join_all((0..100).map(publish)).await;
    }
    let found = admin.with_key("ann").await.unwrap();
    assert_eq!(places(&found.messages), ["waiting in shipping"]);

    let consumer = shop.consumer(&script, shipping());
    shop.await_effects([0, 1]).await;
    shop.await_settled("shipping").await;
    consumer.stop().await;
    let cli = Cli::new(&shop.db.url);
    cli.says(
        "trace --key ann",
        1,
        "was found: stream `SHOP` keeps the messages 1 to 210",
    )
    .await;
}
