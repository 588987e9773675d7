//! A confirmation is applied once, says what it will change, and loses nothing that was typed.

use std::time::Duration;

use axum::http::StatusCode;
use outbox::{
    HandlerError, PublishOptions, Schedule, State,
    admin::{Action, MessageFilter, MessageRef, MessageState},
    handler, handlers,
};
use outbox_tests::{Database, TestDatabase, eventually, on_every_database};
use uuid::Uuid;

use super::client::{Answer, Client};
use crate::support::shop::{Act, DEADLINE, OrderPlaced, Script, Shop, shipping};

/// Confirms `question` twice at the same time, and a third time afterwards. Returns the page that all three lead to.
async fn confirm_thrice(ann: &Client, asked: &Answer, question: &str) -> Answer {
    let confirm = async || {
        ann.clone()
            .submit(asked.form(question), &[])
            .await
            .location()
            .to_owned()
    };
    let (first, second) = tokio::join!(confirm(), confirm());
    assert_eq!([&second, &confirm().await], [&first; 2]);
    ann.clone().follow(&first).await
}

pub(super) async fn order_with(
    shop: &Shop,
    number: i64,
    customer: &str,
    options: PublishOptions,
) -> Uuid {
    let tx = shop.bus.begin().await.unwrap();
    let order = OrderPlaced {
        number,
        customer: Some(customer.to_owned()),
    };
    let id = shop.bus.publish_with(&tx, &order, options).await.unwrap();
    tx.commit().await.unwrap();
    id
}

on_every_database! {
    async fn a_repeated_confirmation_shows_the_result_of_the_first(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let script = Script::new(|number, before| if number < 9 && before == 0 { Act::Reject } else { Act::Ship });
        let yearly = Schedule::cron("yearly", "0 0 1 1 *");
        let runtime = shop.bus.runtime().broker(shop.broker.clone()).schedule(yearly, OrderPlaced { number: 9, customer: None });
        let relay = runtime.start().await.unwrap();
        let consumer = shop.consumer(&script, shipping());
        let mut ann = Client::signed_in(&shop).await;
        let ids = [shop.order(1).await, shop.order(2).await];
        shop.await_dead_letters(2).await;

        let mut twice = async |page: &str, button: &str, question: &str| {
            let page = ann.sees(page, button).await;
            let asked = ann.submit(page.form(button), &[]).await;
            confirm_thrice(&ann, &asked, question).await
        };
        twice(&format!("/message?id={}", ids[0]), "Discard", "Discard 1").await.has("1 dead letter discarded");
        twice(&format!("/message?id={}", ids[1]), "Replay to", "Replay 1").await.has("1 dead letter replayed");
        twice("/messages?state=scheduled", "Run now", "Run schedule yearly now").await.has("Schedule yearly runs now");
        shop.await_effects([2, 9]).await;
        consumer.stop().await;
        twice("/consumer?name=shipping", "Remove shipping", "Remove consumer").await.has("Consumer shipping is removed");

        let entries = shop.bus.admin().audit_log(None, 20).await.unwrap();
        let actions = Vec::from_iter(entries.iter().map(|entry| &*entry.action));
        assert_eq!(actions, ["remove", "reschedule", "replay", "discard"]);
        relay.stop().await.unwrap();
    }
}

/// Each edited order is rejected again, so the letter keeps its id.
#[tokio::test(flavor = "multi_thread")]
async fn an_edit_overwrites_no_other_edit_and_keeps_its_text() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let script = Script::new(|_, _| Act::Reject);
    let (relay, consumer) = (shop.relay(), shop.consumer(&script, shipping()));
    let mut ann = Client::signed_in(&shop).await;
    let id = shop.order(1).await;
    let open = ann
        .sees(&format!("/message?id={id}"), "Open and edit")
        .await
        .form("Open and edit");
    let edit = ann.submit(open, &[]).await.form("Edit and replay");
    let payload = |number| format!(r#"{{"number":{number},"customer":null}}"#);
    let in_editor = |number| format!(">\n{}</textarea>", payload(number).replace('"', "&quot;"));

    // Two further operators have opened the letter, and one of them has already got the question.
    let asked = ann.submit(edit.clone(), &[("payload", &payload(3))]).await;
    ann.submit(asked.form("Change the text"), &[])
        .await
        .has(&in_editor(3));
    let first = ann.submit(edit.clone(), &[("payload", &payload(2))]).await;
    ann.submit(first.form("Edit and replay 1"), &[])
        .await
        .location();
    eventually("the second failure", DEADLINE, async || {
        shop.dead_letters()
            .await
            .iter()
            .any(|letter| letter.replays == 1)
    })
    .await;

    let late = ann
        .submit(asked.form("Edit and replay 1"), &[("reason", "a typo")])
        .await;
    late.has("since you opened it")
        .has(&in_editor(3))
        .has("&quot;number&quot;:2")
        .has("a typo");
    let later = ann.submit(edit.clone(), &[("payload", &payload(4))]).await;
    later.has("since you opened it").has(&in_editor(4));
    assert_eq!([3, 4].map(|number| script.starts(number)), [0; 2]);

    let again = later.form("Edit and replay");
    ann.submit(again.clone(), &[("payload", "{oops")])
        .await
        .has("is not JSON")
        .has(">\n{oops</textarea>");
    let mut signed_out = Client {
        cookie: String::new(),
        ..ann.clone()
    };
    let refused = signed_out
        .submit(again.clone(), &[("payload", "{my work}")])
        .await;
    assert_eq!(refused.has("{my work}").status, StatusCode::UNAUTHORIZED);

    let asked = ann.submit(again, &[("payload", &payload(4))]).await;
    ann.submit(
        asked
            .has("ann has edited this message")
            .form("Edit and replay 1"),
        &[],
    )
    .await
    .location();
    eventually("the third call", DEADLINE, async || script.starts(4) == 1).await;
    relay.stop().await;
    consumer.stop().await;
}

/// It takes no transaction, so its start is recorded.
#[handler(consumer = "shipping", timeout = Duration::from_hours(1))]
async fn hang_at_the_first(order: OrderPlaced, script: State<Script>) -> Result<(), HandlerError> {
    if script.start(order.number) == Act::Hang {
        std::future::pending::<()>().await;
    }
    Ok(())
}

/// Tenant `a` has a running, a scheduled and three waiting orders with the key. Tenant `b` has a waiting one.
#[tokio::test(flavor = "multi_thread")]
async fn the_page_of_a_key_cancels_only_the_listed_messages() {
    let shop = Shop::open(Database::Postgres.fresh().await).await;
    // No heartbeat lists the running order.
    outbox_tests::set_periods(|periods| periods.early_heartbeat = Duration::from_secs(20));
    let script = Script::new(|number, _| if number == 1 { Act::Hang } else { Act::Ship });
    let (relay, consumer) = (
        shop.relay(),
        shop.consumer(&script, handlers![hang_at_the_first].concurrency(1)),
    );
    let of = |tenant| PublishOptions::new().header("tenant", tenant);
    let running = order_with(&shop, 1, "7", of("a")).await;
    eventually("the first call", DEADLINE, async || script.starts(1) == 1).await;

    let admin = shop.bus.admin().broker(shop.broker.clone());
    let plan = admin
        .plan(Action::Cancel(MessageRef::from(running).into()))
        .await
        .unwrap();
    assert_eq!(plan.messages()[0].state, MessageState::Running);
    assert!(
        plan.warnings().concat().contains("cannot be restored"),
        "{plan:?}"
    );

    let scheduled = order_with(&shop, 2, "7", of("a").delay(Duration::from_hours(1))).await;
    for number in 3..=5 {
        order_with(&shop, number, "7", of("a")).await;
    }
    let other = order_with(&shop, 6, "7", of("b")).await;
    shop.await_empty("outbox_event").await;

    let mut ann = Client::signed_in(&shop).await;
    let page = ann.get("/message?id=7&state=waiting").await;
    let asked = ann
        .submit(
            page.has("4 waiting messages")
                .form("Cancel all waiting messages of a"),
            &[],
        )
        .await;
    asked
        .has("waiting messages with key 7 of tenant a")
        .has(r#"<td>waiting</td><td class="text">a</td><td class="number">3</td>"#);
    let applied = ann.submit(asked.form("Cancel 3 messages"), &[]).await;
    ann.follow(applied.location())
        .await
        .has("3 messages cancelled")
        .lacks("cannot be restored");

    for (id, state) in [
        (running, MessageState::Running),
        (scheduled, MessageState::Scheduled),
        (other, MessageState::Waiting),
    ] {
        assert_eq!(admin.history(&id.into()).await.unwrap().state(), state);
    }
    let outcome = admin.apply(&plan, "ann", "").await.unwrap();
    assert!(
        outcome.summary.ends_with("1 message cannot be restored"),
        "{outcome:?}"
    );
    assert_eq!(
        admin
            .discarded(&MessageFilter::default())
            .await
            .unwrap()
            .len(),
        3
    );
    relay.stop().await;
    consumer.stop().await;
}

/// The first of the ticked messages is handled while the operator reads the question.
#[tokio::test(flavor = "multi_thread")]
async fn an_action_on_retrying_messages_continues_with_those_that_remain() {
    #[handler(consumer = "shipping", backoff = outbox::Backoff::fixed(Duration::from_hours(1)))]
    async fn fail_once(order: OrderPlaced, script: State<Script>) -> Result<(), HandlerError> {
        match script.start(order.number) {
            Act::Fail => Err(HandlerError::retry("the bank is closed")),
            _ => Ok(()),
        }
    }
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let script = Script::new(|_, before| if before == 0 { Act::Fail } else { Act::Ship });
    let (relay, consumer) = (shop.relay(), shop.consumer(&script, handlers![fail_once]));
    let first = shop.order(1).await;
    shop.order(2).await;
    let mut ann = Client::signed_in(&shop).await;
    let list = ann
        .sees("/messages?state=retrying", "2 retrying messages")
        .await;
    let asked = ann.submit(list.form("Dead-letter all now"), &[]).await;

    let admin = shop.bus.admin().broker(shop.broker.clone());
    admin
        .run(Action::RetryNow(MessageRef::from(first).into()), "bob", "")
        .await
        .unwrap();
    ann.sees(&format!("/message?id={first}"), "had failed 1 time")
        .await
        .has("the bank is closed");
    let applied = ann.submit(asked.form("Dead-letter 2 messages"), &[]).await;
    ann.follow(applied.location())
        .await
        .has("1 message sent to the dead letters, 1 not found");
    relay.stop().await;
    consumer.stop().await;
}
