//! CloudEvents of other publishers: their attributes, their keys, and the functions of their handlers.

use std::{sync::Arc, time::Duration};

use outbox::{Bytes, Context, Envelope, HandlerError, Json, State, handler, handlers};
use outbox_tests::Database;
use sea_orm::DatabaseTransaction;
use serde_json::json;

use crate::consume::{
    cell::{Broker, Cell, Mode},
    job_service::{Job, Probe, Step, jobs, work},
    world::World,
};

/// Makes one test per broker. These consumers have only one mode.
macro_rules! on_brokers {
    ($name:ident: $($module:ident $broker:ident $(if $feature:literal)?),+) => {
        mod $name {
            use super::*;
            $(
                $(#[cfg(feature = $feature)])?
                #[tokio::test(flavor = "multi_thread")]
                async fn $module() {
                    let cell = Cell { library: crate::consume::cell::Library::SeaOrm, broker: Broker::$broker, mode: Mode::Ordered, database: Database::Postgres };
                    Box::pin(super::$name(World::open(cell).await)).await;
                }
            )+
        }
    };
}

// Kafka does not keep the order of records without a key.
on_brokers!(the_functions_of_a_handler_apply: database Database, jetstream JetStream, rabbitmq RabbitMq if "rabbitmq");
on_brokers!(two_spellings_are_one_key: database Database, jetstream JetStream, kafka Kafka if "kafka");
on_brokers!(a_handler_reads_each_attribute: database Database, jetstream JetStream, rabbitmq RabbitMq if "rabbitmq", kafka Kafka if "kafka");

const SUBJECT: &str = "shop.jobs.added";

/// Without an order, the first job would end last.
fn first_is_slow() -> Vec<Job> {
    jobs(5, |number| {
        Vec::from_iter((number == 1).then_some(Step::Sleep(Duration::from_millis(500))))
    })
}

/// The payload begins with a byte order mark.
async fn send(world: &World, job: &Job, key: Option<&str>) {
    let id = uuid::Uuid::new_v4().to_string();
    let mut headers = vec![
        ("ce-specversion", "1.0"),
        ("ce-source", "crm"),
        ("ce-type", SUBJECT),
        ("ce-id", &id),
    ];
    headers.extend(key.map(|key| ("ce-partitionkey", key)));
    world
        .send(SUBJECT, &headers, format!("\u{feff}{}", json!(job)))
        .await;
}

fn assert_one_at_a_time(world: &World) {
    assert_eq!(
        world
            .probe
            .most_at_once
            .load(std::sync::atomic::Ordering::SeqCst),
        1
    );
}

#[handler(consumer = "worker", subject = "shop.jobs.added", id = |it| it.payload.number, key = |_| "row")]
async fn import(
    job: Json<Job>,
    tx: &DatabaseTransaction,
    probe: State<Arc<Probe>>,
    cx: Context,
) -> Result<(), HandlerError> {
    assert_eq!(cx.key(), Some("row"));
    work(job.0, tx, probe, cx).await
}

async fn the_functions_of_a_handler_apply(world: World) {
    let mut jobs = first_is_slow();
    jobs[4].steps.push(Step::Reject);
    for job in &jobs {
        send(&world, job, None).await;
    }
    let running = world.start_consumer(handlers![import].ordered()).await;
    world.discard(&world.until_dead().await).await;
    world.probe.repair();
    // These are copies, although each has a new `ce-id`.
    for job in &jobs {
        send(&world, job, None).await;
    }
    world.finish(running, 1..=4, &[]).await;
    assert!(world.effects().await.is_sorted());
    assert_one_at_a_time(&world);
}

async fn two_spellings_are_one_key(world: World) {
    for (job, key) in first_is_slow()
        .iter()
        .zip(["Zo%C3%AB", "Zoë", "Zo%c3%ab", "\"Zoë\"", "%5Aoë"])
    {
        send(&world, job, Some(key)).await;
    }
    world.finish(world.start().await, 1..=5, &[]).await;
    assert_one_at_a_time(&world);
}

#[handler(consumer = "worker", subject = "shop.jobs.added")]
async fn describe(message: Envelope<Bytes>, cx: Context) -> Result<(), HandlerError> {
    assert_eq!(message.attributes().count(), 9);
    let names = [
        "id",
        "subject",
        "comexampleextension1",
        "comexampleothervalue",
        "datacontenttype",
    ];
    Err(HandlerError::reject(
        names.map(|name| cx.attribute(name).unwrap()).join("|"),
    ))
}

/// The main example of the specification.
async fn a_handler_reads_each_attribute(world: World) {
    let event = json!({
        "specversion": "1.0", "type": "com.github.pull_request.opened", "source": "https://github.com/cloudevents/spec/pull",
        "subject": "123", "id": "A234-1234-1234", "time": "2018-04-05T17:31:00Z", "comexampleextension1": "a value",
        "comexampleothervalue": 5, "datacontenttype": "text/xml", "data": "<much wow=\"xml\"/>"
    });
    world.send(SUBJECT, &[], format!("\u{feff}{event}")).await;
    let running = world.start_consumer(handlers![describe]).await;
    let error = world.until_dead().await.error;
    assert!(
        error.ends_with("A234-1234-1234|123|a value|5|text/xml"),
        "{error}"
    );
    running.stop().await.unwrap();
}
