//! Messages that are neither handled nor dead.

use std::time::Duration;

use outbox::{Backoff, HandlerError, PublishOptions, State, handler, handlers};
use outbox_tests::{Database, TestDatabase, on_every_database};

use super::{Cli, column};
use crate::support::shop::{Act, OrderPlaced, Script, Shop};

/// Only an operator ends this delay within a test.
#[handler(consumer = "shipping", max_attempts = 20, backoff = Backoff::fixed(Duration::from_secs(3600)))]
async fn ship_much_later(order: OrderPlaced, script: State<Script>) -> Result<(), HandlerError> {
    match script.start(order.number) {
        Act::Ship => Ok(()),
        _ => Err(HandlerError::retry("the carrier is closed")),
    }
}

/// Of three messages that wait for a retry, one is retried now, and two become dead letters.
#[tokio::test(flavor = "multi_thread")]
async fn retrying_messages_are_listed_retried_and_dead_lettered() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let cli = Cli::new(&shop.db.url).with("NATS_URL", shop.nats.nats().url());
    let script = Script::new(|_, before| if before == 0 { Act::Fail } else { Act::Ship });
    let (relay, consumer) = (
        shop.relay(),
        shop.consumer(&script, handlers![ship_much_later]),
    );
    let first = shop.order_for(1, Some("ann")).await;
    shop.order(2).await;
    shop.order(3).await;
    shop.await_published(1..=3).await;
    let retrying = cli.await_list("messages retrying", 3).await;
    let id = format!("shipping:{first}");
    assert!(column(&retrying, "id").contains(&id), "{retrying:?}");
    for command in [
        "messages retrying",
        "consumers shipping",
        &format!("show {id}"),
    ] {
        cli.says(command, 0, "1 of 20").await;
    }
    cli.says("consumers shipping", 0, "retries 3 messages")
        .await;
    assert_eq!(column(&cli.json("processes", 0).await, "live"), ["true"; 2]);
    for command in [
        "pause shiping",
        "consumers shiping",
        "retry --consumer shiping",
    ] {
        cli.says(command, 1, "did you mean `shipping`?").await;
    }

    cli.says(&format!("retry {id}"), 0, "1 message").await;
    cli.await_list("messages retrying", 2).await;
    cli.says(&format!("trace {id}"), 0, "handled by consumer `shipping`")
        .await;
    cli.says(
        "dead-letter --contains closed",
        1,
        "Dead-letter 2 messages?",
    )
    .await;
    cli.says("dead-letter --contains closed --yes", 0, "2 messages")
        .await;
    shop.await_dead_letters(2).await;
    assert_eq!([1, 2, 3].map(|number| script.starts(number)), [2, 1, 1]);
    relay.stop().await;
    consumer.stop().await;
}

on_every_database! {
    /// One delayed event goes out at once, and the other one never.
    async fn scheduled_events_are_moved_and_cancelled(db: TestDatabase) {
        let shop = Shop::open(db).await;
        for number in 1..=2 {
            let tx = shop.bus.begin().await.unwrap();
            let event = OrderPlaced { number, customer: None };
            let delayed = PublishOptions::new().delay(Duration::from_secs(7200));
            shop.bus.publish_with(&tx, &event, delayed).await.unwrap();
            tx.commit().await.unwrap();
        }
        // No runtime has started, so the database does not know the service yet.
        let cli = Cli::new(&shop.db.url);
        cli.says("messages scheduled", 1, "--service").await;
        let cli = cli.with("OUTBOX_SERVICE", "shop");
        let scheduled = cli.json("messages scheduled", 0).await;
        cli.says(&format!("reschedule {} --in 0s", scheduled[0]["id"]), 0, "1 scheduled event published").await;
        let cancel = format!("cancel {}", scheduled[1]["message_id"]);
        cli.says(&cancel, 0, "1 scheduled event cancelled").await;
        cli.says(&cancel, 1, "not found").await;
        let relay = shop.relay();
        shop.await_published([1]).await;
        shop.await_empty("outbox_held").await;
        relay.stop().await;
    }

    /// Without a relay nothing is published, and `check` says so.
    async fn a_missing_relay_is_found(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let cli = Cli::new(&shop.db.url);
        let id = shop.order(1).await;
        assert_eq!(cli.json("check", 3).await[0]["code"], "unknown");
        assert_eq!(cli.run("--json check --service shop").await.objects()[0]["code"], "no-process");
        cli.says(&format!("trace {id} --service shop"), 0, "written to the outbox, and waits to be published").await;
        cli.says(&format!("trace {} --service shop", uuid::Uuid::nil()), 1, "was not found: all messages").await;
    }
}

#[cfg(feature = "all")]
#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_is_listed_and_run_now() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let yearly = outbox::Schedule::cron("yearly", "0 3 29 2 *");
    let event = OrderPlaced {
        number: 1,
        customer: None,
    };
    let runtime = shop.bus.runtime().without_relay().schedule(yearly, event);
    let running = runtime.start().await.unwrap();
    let cli = Cli::new(&shop.db.url);
    let before = cli.await_list("schedules list", 1).await.remove(0);
    assert!(before["last_run_at"].is_null(), "{before}");

    cli.says("schedules run yaerly", 1, "no schedule `yaerly`")
        .await;
    cli.says("schedules run yearly --yes", 0, "extra run").await;
    let relay = shop.relay();
    shop.await_published([1]).await;
    let after = cli.json("schedules list", 0).await.remove(0);
    assert!(after["last_run_at"].is_string(), "{after}");
    assert!(
        after["next_run_at"].to_string().contains("-02-29T"),
        "{after}"
    );
    relay.stop().await;
    running.stop().await.unwrap();
}
