//! The start compares a program with the record of its service.

use std::time::Duration;

use futures_util::future::join_all;
use outbox::{
    Consumer, Context, HandlerError, IntegrationEvent, JetStream, StartAt, StreamSpec,
    admin::Component,
    admin::{Action, SubjectRemoval},
    handler, handlers,
    saga::{NewSaga, Saga, SagaState},
};
use outbox_tests::{Database, NatsServer, chain, eventually};
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};

use super::support::{
    InvoiceSent, OrderPlaced, Pair, SOON, Service, Sharing, column, confirm, count, database,
    execute, jetstream, mail, remind, stop, test_brokers,
};

async fn refusal(service: &Service, consumers: impl IntoIterator<Item = Consumer>) -> String {
    chain(
        &service
            .try_start(consumers)
            .await
            .expect_err("the start is refused"),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_with_another_broker_is_refused() {
    let server = NatsServer::start().await;
    let db = database(Database::Postgres).await;
    let shop = Service::new("shop", &db, Some(&jetstream(&server, Some("live")).await)).await;
    stop([shop.start(handlers![confirm]).await]).await;
    // The record does not expire with the entries of the processes.
    execute(&shop.db, "DELETE FROM outbox_process").await;
    shop.place(0..20).await;

    let forgotten = Service::new("shop", &db, None).await;
    let without_namespace = JetStream::builder().stream(StreamSpec::new("SHOP", ["shop.>"]));
    let without_namespace = without_namespace
        .connect(server.nats().url())
        .await
        .unwrap();
    for wrong in [
        &forgotten,
        &Service::new("shop", &db, Some(&without_namespace)).await,
    ] {
        for consumers in [vec![handlers![confirm]], Vec::new()] {
            let error = refusal(wrong, consumers).await;
            assert!(
                error.contains(r#".replaces_broker("nats/live")"#),
                "{error}"
            );
        }
    }
    let misnamed = forgotten
        .try_run(forgotten.runtime([]).replaces_broker("kafka"))
        .await;
    assert!(misnamed.is_err());
    // A runtime that neither relays nor consumes uses no broker.
    let idle = forgotten
        .try_run(forgotten.runtime([]).without_relay())
        .await
        .unwrap();

    let running = shop.start(handlers![confirm]).await;
    shop.await_mails(0..20).await;
    stop([idle, running]).await;
}

async fn start_at_excuses_no_rename(kind: Database, sharing: Sharing) {
    let pair = Pair::new(kind, sharing).await;
    let shop = &pair.shop;
    let board = |name: &str| handlers![confirm].named(name).start_at(StartAt::Beginning);
    let running = shop
        .try_start([handlers![confirm], board("board-2")])
        .await
        .unwrap();
    shop.place(0..20).await;
    shop.await_mails_of("board-2", 0..20).await;
    stop([running]).await;

    for renamed in [board("board-3"), board("board-3").independent_of("mails")] {
        let error = refusal(shop, [handlers![confirm], renamed]).await;
        assert!(error.contains(r#".moved_from("board-2")"#), "{error}");
    }
    let running = shop
        .try_start([handlers![confirm], board("board-3").moved_from("board-2")])
        .await
        .unwrap();
    shop.place(20..22).await;
    shop.await_mails_of("board-2", 0..22).await;
    shop.await_mails(0..22).await;
    stop([running]).await;
    assert_eq!(count(&shop.db, "mails").await, 44);
}
test_brokers!(start_at_excuses_no_rename: postgres, mysql, sqlite);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "nowhere.things.done")]
struct Unstored;

#[handler(consumer = "strays")]
async fn stray(_: Unstored) -> Result<(), HandlerError> {
    Ok(())
}

/// The rows with which the database describes its services.
async fn record(shop: &Service) -> Vec<String> {
    let select = "SELECT name || subjects FROM outbox_consumer UNION ALL SELECT CAST(id AS TEXT) FROM outbox_process ORDER BY 1";
    column(&shop.db, select).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_that_the_broker_refuses_leaves_no_record() {
    let server = NatsServer::start().await;
    let db = database(Database::Postgres).await;
    // A limit shows only when the server creates a durable.
    let stream = StreamSpec::new("SHOP", ["shop.>"]).setting("max_consumers", 2.into());
    let nats = JetStream::builder()
        .stream(stream)
        .connect(server.nats().url())
        .await
        .unwrap();
    let shop = Service::new("shop", &db, Some(&nats)).await;
    let running = shop.start(handlers![confirm]).await;
    shop.place(0..20).await;
    shop.await_mails(0..20).await;
    shop.await_drained("mails").await;
    stop([running]).await;
    let before = record(&shop).await;

    let letters = || handlers![confirm].named("letters");
    let error = refusal(&shop, [letters().independent_of("mails"), handlers![stray]]).await;
    assert!(error.contains("nowhere.things.done"), "{error}");
    assert_eq!(record(&shop).await, before);
    let stream = server
        .nats()
        .jetstream()
        .await
        .get_stream("SHOP")
        .await
        .unwrap();
    assert_eq!(stream.cached_info().state.consumer_count, 1);

    let other = async_nats::jetstream::consumer::pull::Config {
        durable_name: Some("other".into()),
        ..Default::default()
    };
    stream.create_consumer(other).await.unwrap();
    let error = refusal(&shop, [letters().independent_of("mails")]).await;
    assert!(error.contains("maximum consumers"), "{error}");
    assert_eq!(record(&shop).await, before);
    stream.delete_consumer("other").await.unwrap();

    let running = shop.start(letters().moved_from("mails")).await;
    shop.place(20..22).await;
    shop.await_mails(0..22).await;
    stop([running]).await;
    assert_eq!(count(&shop.db, "mails").await, 22);
}

async fn a_late_moved_from_counts_only_before_the_first_message(kind: Database, sharing: Sharing) {
    let pair = Pair::new(kind, sharing).await;
    let shop = &pair.shop;
    let running = shop.start(handlers![confirm]).await;
    shop.place(0..5).await;
    shop.await_mails(0..5).await;
    stop([running]).await;
    shop.place(5..8).await;
    let relay = shop.try_start([]).await.unwrap();
    eventually("the relay", SOON, async || {
        count(&shop.db, "outbox_event").await == 0
    })
    .await;
    stop([relay]).await;

    let named = |name: &str| handlers![confirm].named(name);
    stop([shop
        .start(
            named("letters")
                .independent_of("mails")
                .start_at(StartAt::Now),
        )
        .await])
    .await;
    let running = shop.start(named("letters").moved_from("mails")).await;
    shop.await_mails(0..8).await;
    stop([running]).await;

    let running = shop.start(named("search").independent_of("letters")).await;
    shop.await_mails_of("search", 0..8).await;
    stop([running]).await;
    let error = refusal(shop, [named("search").moved_from("letters")]).await;
    assert!(error.contains("Remove the declaration"), "{error}");
    assert_eq!(count(&shop.db, "mails").await, 16);
}
test_brokers!(a_late_moved_from_counts_only_before_the_first_message: postgres, mysql, sqlite);

async fn a_subject_that_returns_repeats_nothing(kind: Database, sharing: Sharing) {
    let pair = Pair::new(kind, sharing).await;
    let shop = &pair.shop;
    let invoices = |numbers: std::ops::Range<i64>| {
        Vec::from_iter(numbers.map(|number| InvoiceSent { number }))
    };
    let running = shop.start(handlers![confirm, remind]).await;
    shop.publish(&invoices(0..5)).await;
    shop.await_mails(0..5).await;
    stop([running]).await;

    let running = shop.start(handlers![confirm]).await;
    shop.operate(Action::RemoveSubject(SubjectRemoval::new(
        "mails",
        "shop.invoices.sent",
    )))
    .await;
    shop.publish(&invoices(5..8)).await;
    shop.place(8..10).await;
    shop.await_mails((0..5).chain(8..10)).await;
    shop.await_drained("mails").await;
    stop([running]).await;
    // This is what the inbox does after its retention.
    execute(&shop.db, "DELETE FROM outbox_inbox").await;

    let error = refusal(
        shop,
        [handlers![confirm], handlers![remind].named("reminders")],
    )
    .await;
    assert!(error.contains(r#".moved_from("mails")"#), "{error}");
    let running = shop.start(handlers![confirm, remind]).await;
    shop.await_mails(0..10).await;
    shop.await_drained("mails").await;
    stop([running]).await;
    assert_eq!(count(&shop.db, "mails").await, 10);
}
test_brokers!(a_subject_that_returns_repeats_nothing: postgres, mysql, sqlite);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed", type = "shop.gifts.placed")]
struct GiftPlaced {
    number: i64,
}

#[handler(consumer = "mails")]
async fn thank(
    gift: GiftPlaced,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    mail(gift.number, tx, &cx).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_type_does_not_leave_its_subject_unnoticed() {
    let pair = Pair::new(Database::Postgres, Sharing::NatsAndDatabase).await;
    stop([pair.shop.start(handlers![confirm, thank]).await]).await;
    let error = refusal(
        &pair.shop,
        [handlers![confirm], handlers![thank].named("gifts")],
    )
    .await;
    assert!(
        error.contains("`shop.gifts.placed`, which consumer `mails` has handled"),
        "{error}"
    );
}

async fn a_moved_handler_stays_paused(kind: Database, sharing: Sharing) {
    let pair = Pair::new(kind, sharing).await;
    let shop = &pair.shop;
    stop([shop.start(handlers![confirm]).await]).await;
    shop.operate(Action::Pause(Component::Consumer("mails".to_owned())))
        .await;
    shop.place(0..3).await;
    let running = shop
        .start(handlers![confirm].named("letters").moved_from("mails"))
        .await;
    assert!(running.health().report().consumers[0].paused);
    assert_eq!(count(&shop.db, "mails").await, 0);
    shop.operate(Action::Resume(Component::Consumer("letters".to_owned())))
        .await;
    shop.await_mails(0..3).await;
    stop([running]).await;
}
test_brokers!(a_moved_handler_stays_paused: postgres, sqlite);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.paid", key = customer)]
struct OrderPaid {
    customer: String,
}

/// Declares a saga that an order starts and a payment ends.
macro_rules! saga {
    ($module:ident: $($options:tt)+) => {
        mod $module {
            use super::*;

            #[derive(Serialize, Deserialize, SagaState)]
            #[saga($($options)+)]
            struct Checkout {
                number: i64,
            }

            #[handler(consumer = "checkout")]
            async fn start(order: OrderPlaced, saga: NewSaga<Checkout>) -> Result<(), HandlerError> {
                saga.start(Checkout { number: order.number });
                Ok(())
            }

            #[handler(consumer = "checkout")]
            async fn end(_: OrderPaid, mut saga: Saga<Checkout>) -> Result<(), HandlerError> {
                saga.complete();
                Ok(())
            }

            pub(super) fn consumer() -> Consumer {
                handlers![start, end]
            }
        }
    };
}

saga!(first: name = "checkout");
saga!(undeclared: name = "purchase");
saga!(declared: name = "purchase", renamed_from = "checkout");

async fn a_saga_is_renamed_only_without_open_sagas(kind: Database, sharing: Sharing) {
    let pair = Pair::new(kind, sharing).await;
    let shop = &pair.shop;
    let running = shop.start(first::consumer()).await;
    shop.place(0..1).await;
    shop.await_drained("checkout").await;
    stop([running]).await;

    let moved = undeclared::consumer().named("sales").moved_from("checkout");
    for consumer in [undeclared::consumer(), moved, declared::consumer()] {
        let error = refusal(shop, [consumer]).await;
        assert!(error.contains(r#"#[saga(name = "checkout")]"#), "{error}");
    }
    let running = shop.start(first::consumer()).await;
    shop.publish(&[OrderPaid {
        customer: "shop".to_owned(),
    }])
    .await;
    shop.await_drained("checkout").await;
    let error = refusal(shop, [declared::consumer()]).await;
    assert!(error.contains("A process still runs"), "{error}");
    stop([running]).await;

    let error = refusal(shop, [undeclared::consumer()]).await;
    assert!(error.contains(r#"renamed_from = "checkout""#), "{error}");
    let running = shop.start(declared::consumer()).await;
    shop.place(1..2).await;
    shop.await_drained("checkout").await;
    stop([running, shop.start(undeclared::consumer()).await]).await;
    // A rollback would not find the new saga.
    let error = refusal(shop, [first::consumer()]).await;
    assert!(error.contains("`purchase` still has open sagas"), "{error}");
}
test_brokers!(a_saga_is_renamed_only_without_open_sagas: postgres, mysql, sqlite);

#[tokio::test(flavor = "multi_thread")]
async fn services_that_start_together_keep_all_subjects_of_their_stream() {
    let server = NatsServer::start().await;
    let context = server.nats().jetstream().await;
    let connect = async |stream: usize, service: usize| {
        let spec = StreamSpec::new(
            format!("SHARED{stream}"),
            [format!("s{stream}.service{service}.>")],
        );
        JetStream::builder()
            .stream(spec)
            .connect(server.nats().url())
            .await
            .unwrap()
    };
    for stream in 0..4 {
        let _running = join_all((0..6).map(|service| connect(stream, service))).await;
        let name = format!("SHARED{stream}");
        let has_all = async || {
            let subjects = context
                .get_stream(&name)
                .await
                .unwrap()
                .cached_info()
                .config
                .subjects
                .clone();
            (subjects.len() == 6)
                .then_some(())
                .ok_or(format!("{subjects:?}"))
        };
        eventually("all subjects", Duration::from_secs(30), has_all).await;
    }

    // The change of a slow process arrives after this one has read the stream again.
    let stale = context
        .get_stream("SHARED0")
        .await
        .unwrap()
        .cached_info()
        .config
        .clone();
    let _running = connect(0, 6).await;
    context.update_stream(stale).await.unwrap();
    let is_back = async || context.stream_by_subject("s0.service6.sent").await.is_ok();
    eventually("the subject", SOON, is_back).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_without_a_runtime_is_refused_another_broker() {
    let server = NatsServer::start().await;
    let db = database(Database::Postgres).await;
    let shop = Service::new("shop", &db, Some(&jetstream(&server, None).await)).await;
    stop([shop.start(handlers![confirm]).await]).await;
    shop.place(0..5).await;
    let relay = outbox::relay::Relay::new(&shop.bus, jetstream(&server, Some("staging")).await);
    let error = chain(&relay.dispatch_batch().await.unwrap_err());
    assert!(error.contains("Give the relay the same broker"), "{error}");
    assert_eq!(super::support::count(&shop.db, "outbox_event").await, 5);
}
