//! Exchanges and queues that others have created.

use lapin::{
    options::QueueDeclareOptions,
    types::{AMQPValue, FieldTable},
};
use outbox::{
    RabbitMq,
    admin::{Action, Component},
};
use outbox_tests::{Log, Operate, RabbitMqServer, WorkDir, eventually, shared_rabbitmq};
use serde_json::{Value, json};
use tracing_subscriber::filter::LevelFilter;

use super::support::{
    PLACED, SOON, Service, await_health, await_problem, exchange, foreign_channel, mails, refusal,
};

/// Replaces the queue of `shop.mails` by a quorum queue with this delivery limit.
async fn replace_queue(exchange: &str, limit: i32) {
    let (operator, queue) = (foreign_channel().await, || {
        format!("{exchange}.shop.mails").into()
    });
    operator
        .queue_delete(queue(), Default::default())
        .await
        .unwrap();
    let mut arguments = FieldTable::default();
    arguments.insert(
        "x-queue-type".into(),
        AMQPValue::LongString("quorum".into()),
    );
    arguments.insert("x-single-active-consumer".into(), true.into());
    arguments.insert("x-delivery-limit".into(), AMQPValue::LongInt(limit));
    operator
        .queue_declare(queue(), QueueDeclareOptions::durable(), arguments)
        .await
        .unwrap();
    operator
        .queue_bind(
            queue(),
            exchange.into(),
            PLACED.into(),
            Default::default(),
            FieldTable::default(),
        )
        .await
        .unwrap();
}

/// One test, because the start of a server is expensive.
#[tokio::test]
async fn the_definitions_of_the_guide_need_no_permission_to_configure() {
    let (log, _guard) = Log::of_this_thread(LevelFilter::INFO);
    let guide = include_str!("../../../docs/brokers/rabbitmq.md");
    let mut definitions: Value = serde_json::from_str(
        guide
            .split("```json")
            .nth(1)
            .unwrap()
            .split("```")
            .next()
            .unwrap(),
    )
    .unwrap();
    // Operators add their own settings. This queue takes five messages.
    definitions["exchanges"][0]["arguments"] = json!({ "alternate-exchange": "unrouted" });
    let (mut queue, mut binding) = (
        definitions["queues"][0].clone(),
        definitions["bindings"][0].clone(),
    );
    (queue["name"], binding["destination"]) =
        ("events.shop.classic".into(), "events.shop.classic".into());
    queue["arguments"] = json!({ "x-queue-type": "classic", "x-dead-letter-exchange": "dead", "x-max-length": 5, "x-overflow": "reject-publish" });
    definitions["queues"].as_array_mut().unwrap().push(queue);
    definitions["bindings"]
        .as_array_mut()
        .unwrap()
        .push(binding);
    let folder = WorkDir::new("definitions");
    let file = folder.path().join("shop.json");
    std::fs::write(&file, definitions.to_string()).unwrap();
    let server = Box::pin(RabbitMqServer::start_with(
        "default_user = shop\ndefault_pass = tulip",
    ))
    .await;
    server.control(&["await_startup"]).await;
    server
        .control(&["import_definitions", file.to_str().unwrap()])
        .await;
    eventually("the import", SOON, async || {
        server
            .control(&["list_bindings"])
            .await
            .matches(PLACED)
            .count()
            == 2
    })
    .await;

    let url = server.url().replace("//", "//shop:tulip@");
    let builder = RabbitMq::builder()
        .existing_topology()
        .queue("depot.mails", "events.shop.classic");
    for (refused, reason) in [
        (RabbitMq::builder(), "existing_topology()"),
        (builder.clone().exchange("other"), "exchange 'other'"),
        (builder.clone().queue("mails", "a"), "{service}"),
    ] {
        let error = eventually(reason, SOON, async || {
            refused.clone().connect(&url).await.err()
        })
        .await;
        assert!(error.to_string().contains(reason), "{error}");
    }
    let broker = builder.connect(&url).await.unwrap();
    let (shop, depot) = (
        Service::new("shop", &broker).await,
        Service::new("depot", &broker).await,
    );
    // The database records a consumer before the broker refuses it. `mails` would look like its new name.
    let misnamed = Service::new("shop", &broker).await;
    assert!(
        refusal(&misnamed, mails().named("unknown"))
            .await
            .contains("no queue 'events.shop.unknown'")
    );
    let first = shop.start(mails()).await;
    shop.place(0..40).await;
    // One full queue stops the subject for all consumers.
    await_problem(&first, "has refused the event").await;
    let second = depot.start(mails().ordered()).await;
    shop.await_mails(0..40).await;
    depot.await_mails(0..40).await;
    for running in [first, second] {
        await_health(&running).await;
        running.stop().await.unwrap();
    }
    assert!(log.lines().iter().any(|it| {
        ["cannot check", "delivery limit", "owner", PLACED]
            .iter()
            .all(|word| it.contains(word))
    }));
}

#[tokio::test]
async fn a_queue_that_was_replaced_by_an_unsafe_one_is_not_read() {
    let (broker, exchange) = exchange().await;
    let shop = Service::new("shop", &broker).await;
    let running = shop.start(mails()).await;
    shop.place(0..1).await;
    shop.await_mails(0..1).await;
    let consumer = || Component::Consumer("mails".to_owned());
    shop.bus
        .admin()
        .act(Action::Pause(consumer()))
        .await
        .unwrap();
    await_problem(&running, "is paused").await;
    replace_queue(&exchange, 20).await;
    shop.place(1..5).await;
    shop.bus
        .admin()
        .act(Action::Resume(consumer()))
        .await
        .unwrap();
    await_problem(&running, "x-delivery-limit").await;
    running.stop().await.unwrap();
    assert!(refusal(&shop, mails()).await.contains("x-delivery-limit"));
    assert_eq!(shop.mailed().await, [0]);
}

#[tokio::test]
async fn failing_inserts_use_up_no_deliveries() {
    let (_, exchange) = exchange().await;
    replace_queue(&exchange, 1).await;
    let broker = RabbitMq::builder()
        .exchange(exchange)
        .existing_topology()
        .connect(shared_rabbitmq().await.url())
        .await
        .unwrap();
    let shop = Service::new("shop", &broker).await;
    let running = shop.start(mails()).await;
    shop.column::<i64>("CREATE SEQUENCE tries").await;
    shop.column::<i64>(
        "ALTER TABLE outbox_queue_message ADD CONSTRAINT closed CHECK (nextval('tries') < 0)",
    )
    .await;
    shop.place(0..50).await;
    await_problem(&running, "23514").await;
    eventually("six tries", SOON, async || {
        shop.column::<i64>("SELECT last_value FROM tries").await[0] >= 6
    })
    .await;
    shop.column::<i64>("ALTER TABLE outbox_queue_message DROP CONSTRAINT closed")
        .await;
    shop.await_mails(0..50).await;
    await_health(&running).await;
    running.stop().await.unwrap();
}
