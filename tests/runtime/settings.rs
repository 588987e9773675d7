//! The start refuses settings that cannot apply, and logs what runs.

use std::time::Duration;

use outbox::{
    Bus, HandlerError, RelayOptions, Replace, Schedule, SeaOrm, handler, handlers, relay::Relay,
};
use outbox_tests::{Database, Log, chain};
use tracing::level_filters::LevelFilter;

use crate::support::shop::{OrderPlaced, Script, ship};

const DAY: Duration = Duration::from_hours(24);

#[handler(consumer = "mails")]
async fn mail(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "mails")]
async fn mail_all(_: Vec<OrderPlaced>) -> Result<(), HandlerError> {
    Ok(())
}

fn order(customer: Option<&str>) -> OrderPlaced {
    OrderPlaced {
        number: 1,
        customer: customer.map(str::to_owned),
    }
}

#[tokio::test]
#[rustfmt::skip]
async fn a_setting_that_cannot_apply_is_refused() {
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    let with = |consumer| bus.runtime().state(Script::always_ship()).consumer(consumer);
    let (local, relay) = (|| handlers![mail].on_every_instance(), RelayOptions::default);
    let routes = Bus::builder("shop", db.connection.clone()).route("shop.>", ["default"]).route("shop.a", ["default"]);
    for (setting, runtime) in [
        ("concurrency", with(handlers![mail].concurrency(0))),
        ("batch_size", with(handlers![mail_all].batch_size(0))),
        ("linger", with(handlers![mail_all].linger(DAY))),
        ("ack_wait", with(handlers![mail].ack_wait(Duration::ZERO))),
        ("messages_per_transaction", with(handlers![ship].messages_per_transaction(51))),
        ("rate_limit", with(handlers![mail].rate_limit(0, DAY))),
        ("rate_limit", with(handlers![ship].rate_limit(1, DAY).messages_per_transaction(2))),
        ("rate_limit", with(local().rate_limit(1, DAY))),
        ("global_concurrency", with(handlers![mail].global_concurrency(0))),
        ("global_concurrency", with(handlers![mail_all].global_concurrency(1))),
        ("global_concurrency", with(local().global_concurrency(1))),
        ("concurrency_per_key", with(handlers![mail].concurrency_per_key(2).ordered())),
        ("concurrency_per_key", with(handlers![ship].concurrency_per_key(2).messages_per_transaction(2))),
        ("concurrency_per_tenant", with(handlers![mail].concurrency_per_tenant(2).latest_per_key(Replace::AnyPayload))),
        ("latest_per_key", with(handlers![mail].latest_per_key(Replace::AnyPayload).without_inbox())),
        ("latest_per_key", with(local().latest_per_key(Replace::AnyPayload))),
        ("unsupported_retry_delay", with(local().unsupported_retry_delay(DAY))),
        ("max_wait", with(local().options(|it| it.max_wait(2 * DAY)))),
        ("max_attempts", with(handlers![mail].options(|it| it.max_attempts(0)))),
        ("timeout", with(handlers![mail].options(|it| it.timeout(Duration::MAX)))),
        ("$SYS.>", Bus::builder("shop", db.connection.clone()).route("$SYS.>", ["default"]).build().runtime()),
        ("stop_timeout", bus.runtime().stop_timeout(Duration::MAX)),
        ("lease_duration", bus.runtime().relay(relay().lease_duration(Duration::ZERO))),
        ("idle_poll", bus.runtime().relay(relay().idle_poll(DAY))),
        ("shop.a", routes.build().runtime()),
    ] {
        let error = chain(&runtime.start().await.unwrap_err());
        assert!(error.contains(&format!("`{setting}`")), "{setting}: {error}");
    }
    let store = || SeaOrm::builder(db.connection.clone());
    for (setting, store) in [
        ("max_connections", store().max_connections(2)),
        ("max_connections", store().max_connections(20).share_connections()),
        ("statement_timeout", store().statement_timeout(DAY)),
    ] {
        assert!(chain(&store.build().unwrap_err()).contains(setting));
    }
}

#[tokio::test]
async fn the_start_logs_what_runs() {
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let runtime = || bus.runtime().consumer(handlers![mail]);
    runtime().start().await.unwrap().stop().await.unwrap();
    let tx = bus.begin().await.unwrap();
    bus.publish_all(&tx, &[order(None), order(None)])
        .await
        .unwrap();
    tx.commit().await.unwrap();
    Relay::new(bus.clone(), bus.broker())
        .dispatch_batch()
        .await
        .unwrap();

    let (log, _guard) = Log::of_this_thread(LevelFilter::INFO);
    let yearly = Schedule::cron("yearly", "0 3 1 1 *");
    runtime()
        .schedule(yearly, order(None))
        .start()
        .await
        .unwrap()
        .stop()
        .await
        .unwrap();
    let log = log.lines().join("\n").replace('"', "");
    for part in [
        "service=shop broker=",
        "consumer=mails subjects=shop.orders.placed waiting=2",
        "schedule=yearly next_period=",
        "-01-01T03:00:00Z",
    ] {
        assert!(log.contains(part), "{log}");
    }
}
