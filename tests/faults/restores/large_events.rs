//! The checks for lost messages do not download a large event. The server would send it in base64, above `max_payload`.

use std::time::Duration;

use outbox::{
    Bus, HandlerError, IntegrationEvent, JetStream, RelayOptions, State, StreamSpec, handler,
    handlers,
};
use outbox_tests::{AnswerMeter, Database, NatsConfig, NatsServer, eventually, free_port};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};

use super::support::pass_two_watches;
use crate::support::shop::{Act, DEADLINE, Script, Shop, connect_to};

const LARGE: usize = 800_000;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.scans.taken")]
struct ScanTaken {
    number: i64,
    image: String,
}

#[handler(consumer = "archive")]
async fn archive(
    scan: ScanTaken,
    tx: &DatabaseTransaction,
    script: State<Script>,
) -> Result<(), HandlerError> {
    if script.start(scan.number) == Act::Fail {
        return Err(HandlerError::retry_after(
            "the archive is full",
            Duration::from_hours(1),
        ));
    }
    let insert = format!("INSERT INTO effects VALUES ({})", scan.number);
    tx.execute_unprepared(&insert).await?;
    Ok(())
}

async fn publish(shop: &Shop, number: i64, size: usize) {
    let image = "x".repeat(size);
    let tx = shop.bus.begin().await.unwrap();
    shop.bus
        .publish(&tx, &ScanTaken { number, image })
        .await
        .unwrap();
    tx.commit().await.unwrap();
    shop.await_empty("outbox_event").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_event_that_waits_for_a_retry_breaks_no_leaf_link() {
    let port = free_port();
    let with =
        |text: &str| NatsServer::start_with(NatsConfig::default().without_jetstream().extra(text));
    let hub = with(&format!(
        "jetstream {{ domain: hub, store_dir: store }}\nleafnodes {{ listen: \"127.0.0.1:{port}\" }}"
    ))
    .await;
    let leaf = with(&format!(
        "leafnodes {{ remotes: [{{ url: \"nats-leaf://127.0.0.1:{port}\" }}] }}"
    ))
    .await;
    let through_leaf = async_nats::jetstream::with_domain(leaf.nats().connect().await, "hub");
    eventually("the leaf link", DEADLINE, async || {
        through_leaf.query_account().await
    })
    .await;
    let url = leaf.nats().url();
    let connect = async || {
        let builder = JetStream::builder().domain("hub");
        let builder = builder.stream(StreamSpec::new("SHOP", ["shop.>"]));
        builder.connect(url).await.unwrap()
    };
    let shop = Shop::open_on(Database::Postgres.fresh().await, hub, connect().await).await;
    let script = Script::new(|number, _| if number == 1 { Act::Fail } else { Act::Ship });
    let start = async || {
        let bus = Bus::new("shop", shop.db.connection.clone());
        let runtime = bus.runtime().broker(connect().await).state(script.clone());
        runtime.consumer(handlers![archive]).start().await.unwrap()
    };
    let assert_link_stayed_open = || {
        let log = leaf.log();
        assert!(log.contains("Leafnode connection created"), "{log}");
        assert_eq!(
            log.matches("Leafnode connection closed").count(),
            0,
            "{log}"
        );
    };

    let running = start().await;
    publish(&shop, 1, LARGE).await;
    eventually("the first attempt", DEADLINE, async || {
        script.starts(1) == 1
    })
    .await;
    // The checks look at the last message: first those of this process, and then those of a start.
    pass_two_watches().await;
    assert_link_stayed_open();
    running.stop().await.unwrap();
    let running = start().await;
    for number in 2..=4 {
        publish(&shop, number, 10).await;
    }
    shop.await_effects(2..=4).await;
    Box::pin(shop.bus.admin().broker(shop.broker.clone()).overview()).await;
    running.stop().await.unwrap();
    assert_link_stayed_open();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_relay_does_not_download_a_large_event_again() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let meter = AnswerMeter::start(shop.nats.nats().url()).await;
    // The second relay checks the large event before it publishes the small one.
    for (number, size) in [(1, LARGE), (2, 10)] {
        let runtime = shop.bus.runtime().broker(connect_to(&meter.url).await);
        let keeping = RelayOptions::default().keep_confirmed(Duration::from_mins(5));
        let running = runtime.relay(keeping).start().await.unwrap();
        publish(&shop, number, size).await;
        running.stop().await.unwrap();
    }
    assert_eq!(shop.stream().await.len(), 2);
    let largest = meter.largest();
    assert!(
        (1..LARGE / 10).contains(&largest),
        "an answer of {largest} bytes"
    );
}
