//! The dashboard's lists and its search find what the command finds.

use std::time::{Duration, Instant};

use axum::http::StatusCode;
use outbox::{
    Bus, HandlerError, PublishOptions,
    admin::{Action, MessageFilter, MessageRef, MessageState},
    dashboard::{Access, AccessError, Role},
    handler, handlers,
};
use outbox_tests::{Database, Proxy, eventually};
use uuid::Uuid;

use super::{
    client::{Client, TOKEN, empty_service},
    confirmations::order_with,
};
use crate::support::shop::{DEADLINE, OrderPlaced, Script, Shop, shipping};

async fn order_many(bus: &Bus, count: i64, options: impl Fn() -> PublishOptions) {
    let tx = bus.begin().await.unwrap();
    for number in 0..count {
        bus.publish_with(
            &tx,
            &OrderPlaced {
                number,
                customer: None,
            },
            options(),
        )
        .await
        .unwrap();
    }
    tx.commit().await.unwrap();
}

pub(super) async fn order_with_key(bus: &Bus, key: &str) -> Uuid {
    let tx = bus.begin().await.unwrap();
    let order = OrderPlaced {
        number: 0,
        customer: Some(key.to_owned()),
    };
    let id = bus
        .publish_with(&tx, &order, PublishOptions::new())
        .await
        .unwrap();
    tx.commit().await.unwrap();
    id
}

fn rows(html: &str) -> Vec<&str> {
    html.split("<tr id=\"")
        .skip(1)
        .filter_map(|row| row.split('"').next())
        .collect()
}

/// Asserts that two pages have `count` different rows.
async fn assert_two_pages(ann: &mut Client, list: &str, count: usize) {
    let (first, second) = (
        ann.get(list).await,
        ann.get(&format!("{list}&page=2")).await,
    );
    let all = [
        rows(&first.has("Next page").html),
        rows(&second.lacks("Next page").html),
    ]
    .concat();
    assert_eq!(std::collections::HashSet::<_>::from_iter(all).len(), count);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_behind_a_large_backlog_is_listed_cancelled_and_restored() {
    let (bus, _db) = empty_service().await;
    let runtime = bus
        .runtime()
        .state(Script::always_ship())
        .consumer(shipping());
    runtime.start().await.unwrap().stop().await.unwrap();
    order_many(&bus, 10_010, PublishOptions::new).await;
    order_many(&bus, 150, || {
        PublishOptions::new().header("tenant", "small")
    })
    .await;
    let last = order_with_key(&bus, "far").await;
    let relay = bus.runtime().start().await.unwrap();
    eventually("an empty outbox", DEADLINE, async || {
        bus.admin().backlog().await.unwrap().pending == 0
    })
    .await;
    relay.stop().await.unwrap();

    let by_key = bus.admin().with_key("far").await.unwrap().messages;
    assert_eq!(
        Vec::from_iter(by_key.iter().map(|message| (message.id, message.state))),
        [(last, MessageState::Waiting)]
    );

    let mut ann = Client::as_admin(bus.admin()).await;
    let list = "/messages?state=waiting&tenant=small";
    assert_two_pages(&mut ann, list, 150).await;
    let page = ann.get(list).await;
    ann.change(&page, "Cancel all", &[], "Cancel 150 messages")
        .await
        .has("150 messages cancelled")
        .has("No waiting messages");
    assert_two_pages(&mut ann, "/discarded?tenant=small", 150).await;
    let page = ann.get("/discarded?tenant=small&page=2").await;
    ann.change(&page, "Restore all", &[], "Restore 150 messages")
        .await
        .has("150 messages restored");
    assert_two_pages(&mut ann, list, 150).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retrying_messages_have_a_next_page_and_their_letters_one_cause() {
    #[handler(consumer = "mails", backoff = outbox::Backoff::fixed(Duration::from_hours(1)))]
    async fn mail(order: OrderPlaced) -> Result<(), HandlerError> {
        let name: String = order
            .number
            .to_string()
            .bytes()
            .map(|digit| char::from(digit + 49))
            .collect();
        Err(HandlerError::retry_after(
            format!("no mailbox {name}@{name}.example"),
            Duration::from_hours(1),
        ))
    }
    let (bus, _db) = empty_service().await;
    let running = bus
        .runtime()
        .consumer(handlers![mail])
        .start()
        .await
        .unwrap();
    order_many(&bus, 120, PublishOptions::new).await;
    let mut ann = Client::as_admin(bus.admin()).await;
    ann.sees("/messages?state=retrying&page=2", "120 retrying messages")
        .await;
    assert_two_pages(&mut ann, "/messages?state=retrying", 120).await;

    let page = ann.get("/messages?state=retrying").await;
    ann.change(&page, "Dead-letter all now", &[], "Dead-letter 120")
        .await;
    let causes = ann.sees("/dead-letters", "120 dead letters, ").await;
    for page in [
        causes.has("120 dead letters, 1 cause"),
        &ann.get("/dead-letter-list?text=mailbox").await,
    ] {
        ann.submit(page.form("Replay all"), &[])
            .await
            .has("Replay 120 dead letters?");
    }
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn open_sagas_have_a_next_page() {
    use crate::consume::sagas::tally::{opened, publish, tallies};
    let (bus, _db) = empty_service().await;
    let running = bus.runtime().consumer(tallies()).start().await.unwrap();
    for number in 0..101 {
        publish(&bus, &opened(&format!("key-{number}"))).await;
    }
    let mut ann = Client::as_admin(bus.admin()).await;
    ann.sees("/sagas", "Next page").await;
    assert_eq!(
        ann.get("/sagas?page=2")
            .await
            .html
            .matches("/saga?name=")
            .count(),
        1
    );
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_search_finds_what_the_pages_show() {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    let (relay, consumer) = (
        shop.relay(),
        shop.consumer(&Script::always_ship(), shipping()),
    );
    let handled = shop.order_for(1, Some("ann ")).await;
    shop.await_effects([1]).await;
    let timer = order_with(
        &shop,
        2,
        "bob",
        PublishOptions::new()
            .delay(Duration::from_hours(1))
            .name("renew-7"),
    )
    .await;

    let mut ann = Client::signed_in(&shop).await;
    ann.get("/message?id=ann+").await.has(&handled.to_string());
    ann.get(&format!("/message?id={}", &handled.to_string()[28..]))
        .await
        .has("is handled in shipping");
    ann.get("/message?id=renew-7")
        .await
        .has("is scheduled in the outbox");
    let admin = shop.bus.admin().broker(shop.broker.clone());
    admin
        .run(Action::Cancel(MessageRef::from(timer).into()), "ann", "")
        .await
        .unwrap();
    for text in ["renew-7", "bob", "+bob+"] {
        ann.get(&format!("/message?id={text}"))
            .await
            .has("cancelled in the outbox")
            .has(&timer.to_string()[28..]);
    }
    ann.get("/discarded?text=renew").await.has("renew-7");
    relay.stop().await;
    consumer.stop().await;
}

#[tokio::test]
async fn a_wrong_address_gets_a_page_and_a_shared_token_is_refused() {
    let shared = Access::token("ann", TOKEN, Role::Admin).unwrap().and_token(
        "bob",
        &format!("{TOKEN}\n"),
        Role::Viewer,
    );
    assert!(matches!(shared, Err(AccessError::SharedToken)));

    let (bus, _db) = empty_service().await;
    let mut ann = Client::as_admin(bus.admin()).await;
    for page in [
        "/nothing",
        "/plan",
        "/message",
        "/message?id=%00",
        "/consumer",
        "/saga",
        "/replay?id=x",
        "/replay?id=7",
        "/audit-log?before=x",
        "/messages?state=sleeping",
        "/messages?state=handled",
        "/messages?state=waiting&page=0",
        "/dead-letters?minutes=ten",
        "/dead-letter-list?after=1",
    ] {
        let answer = ann.get(page).await;
        assert!(
            answer.has("<h1>").status.is_client_error(),
            "{page}: {}",
            answer.status
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_does_not_wait_for_a_database_that_is_down() {
    /// The pool gives up after 30 seconds.
    const SOONER: Duration = Duration::from_secs(25);
    let db = Database::Postgres.fresh().await;
    let proxy = Proxy::start(&db.url).await;
    let bus = Bus::new(
        "shop",
        sea_orm::Database::connect(proxy.through(&db.url))
            .await
            .unwrap(),
    );
    bus.migrate().await.unwrap();
    let mut ann = Client::as_admin(bus.admin()).await;
    let pause = ann.get("/processes").await.form("Pause the relay");
    let confirm = ann.submit(pause, &[]).await.form("Pause");
    proxy.cut().await;

    let began = Instant::now();
    let mut other = ann.clone();
    let (page, change) = tokio::join!(
        ann.get("/dead-letters"),
        other.submit(confirm, &[("reason", "my reason")])
    );
    assert!(began.elapsed() < SOONER, "{:?}", began.elapsed());
    assert_eq!(
        [page.status, change.has("my reason").status],
        [StatusCode::SERVICE_UNAVAILABLE; 2]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handled_message_does_not_hide_that_of_another_tenant_with_its_id() {
    let (bus, _db) = empty_service().await;
    let id = Uuid::now_v7();
    let order_of = async |tenant: &str| {
        order_many(&bus, 1, || {
            PublishOptions::new().id(id).header("tenant", tenant)
        })
        .await
    };
    let running = bus
        .runtime()
        .consumer(handlers![accept])
        .start()
        .await
        .unwrap();
    order_of("first").await;
    eventually("the first order", DEADLINE, async || {
        bus.status(id).await.unwrap().of("orders").state == MessageState::Handled
    })
    .await;
    running.stop().await.unwrap();
    order_of("second").await;

    let mut filter = MessageFilter::default();
    filter.tenant = Some("second".to_owned());
    assert_eq!(
        bus.admin()
            .messages(MessageState::Waiting, &filter)
            .await
            .unwrap()
            .len(),
        1
    );
    assert_eq!(
        bus.admin()
            .plan(Action::Cancel(filter.into()))
            .await
            .unwrap()
            .messages()
            .len(),
        1
    );
}

#[handler(consumer = "orders")]
async fn accept(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}
