//! Notes: events in a stream that drops its oldest messages. Each note has an effect, or its consumer reports a loss.

use std::time::Duration;

use async_nats::jetstream::stream::Config;
use outbox::{Context, HandlerError, IntegrationEvent, handler};
use outbox_core::store::RuntimeStore;
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{
    service::Service,
    shop::{insert, insert_for, numbers, service},
    world::World,
};
use crate::{Operate, Periods, eventually};

pub(super) const STREAM: &str = "NOTES";
pub(super) const CONSUMER: &str = "noting";

/// The stream keeps so many messages.
const LIMIT: i64 = 50;

#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "notes.made")]
pub(super) struct NoteMade {
    number: i64,
}

#[handler(consumer = "noting")]
pub(super) async fn note(
    made: NoteMade,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    Ok(insert_for(tx, "noted", &service(&cx), made.number).await?)
}

pub(super) fn stream() -> Config {
    Config {
        name: STREAM.to_owned(),
        subjects: vec!["notes.>".to_owned()],
        max_messages: LIMIT,
        ..Config::default()
    }
}

/// Accepts that the stream deletes unread messages.
pub(super) fn spec() -> outbox::StreamSpec {
    let spec = outbox::StreamSpec::new(STREAM, ["notes.>"]).setting("max_msgs", LIMIT.into());
    spec.setting("discard", "old".into())
}

/// Fills the stream, and then publishes slowly beyond its limit. So the backlog of the `paused` service never shrinks.
pub(super) async fn overflow(world: &World, paused: Service) {
    let observation = Periods::current().consumer_watch;
    for _ in 0..LIMIT - 5 {
        publish(world).await;
    }
    await_relay(world).await;
    sleep(observation).await;
    await_observation(world, paused).await;
    for _ in 0..20 {
        publish(world).await;
        sleep(observation / 20).await;
    }
}

/// Waits until the notes have left the outbox, for at most a minute.
///
/// After an earlier fault, the relay can lag. It would then publish more notes at once than the stream keeps. No
/// consumer can notice the loss of a message that comes and goes between two observations.
async fn await_relay(world: &World) {
    let subject = NoteMade::SUBJECT;
    let waiting = format!(
        "(SELECT subject FROM outbox_event UNION ALL SELECT subject FROM outbox_held) AS waiting WHERE subject = '{subject}'"
    );
    let deadline = Instant::now() + Duration::from_secs(60);
    while Instant::now() < deadline {
        if let Ok(0) = world.count(Service::Shop, "*", &waiting).await {
            return;
        }
        sleep(Duration::from_millis(200)).await;
    }
}

/// Waits until `service` has recorded a backlog of notes. On a busy machine, that takes longer than one period.
///
/// The wait has a limit, because the consumer can have handled all notes before it noticed its pause.
async fn await_observation(world: &World, service: Service) {
    let has_backlog = |checkpoint: &str| {
        let checkpoint: serde_json::Value = serde_json::from_str(checkpoint).unwrap_or_default();
        checkpoint["windows"][0]["pending"].as_u64() > Some(0)
    };
    let bus = world.bus_of(service);
    let deadline = Instant::now() + Duration::from_secs(30);
    while Instant::now() < deadline {
        let records = bus.store().losses().await.unwrap_or_default();
        let mut own = records.iter().filter(|record| record.consumer == CONSUMER);
        if own.any(|record| has_backlog(&record.checkpoint)) {
            return;
        }
        sleep(Duration::from_millis(200)).await;
    }
}

async fn publish(world: &World) {
    let bus = world.bus_of(Service::Shop);
    let number = fastrand::i64(0..);
    let publish = async || {
        let tx = bus.begin().await?;
        insert(&tx, "notes", number).await?;
        bus.publish(&tx, &NoteMade { number }).await?;
        tx.commit().await?;
        Ok::<_, outbox::BoxError>(())
    };
    eventually("a note", Duration::from_secs(60), publish).await;
}

/// Compares the effects with the reported losses. Then it acknowledges the losses and deletes the notes, for the next round.
pub(super) async fn check(world: &World, violations: &mut Vec<String>) {
    let made = numbers(&world.db.connection, "SELECT number FROM notes").await;
    let made = made.expect("read the notes");
    for &service in world.services() {
        let db = &world.db_of(service).connection;
        let sql = format!("SELECT number FROM noted WHERE service = '{service}'");
        let noted = numbers(db, &sql).await.expect("read the effects");
        let effects = |number| noted.iter().filter(|it| *it == number).count();
        if let Some(number) = made.iter().find(|it| effects(*it) > 1) {
            violations.push(format!("{service}: note {number} has several effects"));
        }
        let missing = made.iter().filter(|it| effects(*it) == 0).count();
        if missing > 0 && !acknowledge_loss(world, service).await {
            violations.push(format!(
                "{service}: {missing} notes are lost without a report"
            ));
        }
        let others = losses(world, service).await.into_iter();
        for consumer in others.filter(|it| it != CONSUMER) {
            violations.push(format!("{service}: `{consumer}` reports a false loss"));
        }
    }
    let deleted = world.db.connection.execute_unprepared("DELETE FROM notes");
    deleted.await.expect("delete the notes");
}

/// Waits for the report of a loss, and acknowledges it. `false` if there is none after two observations.
async fn acknowledge_loss(world: &World, service: Service) -> bool {
    let deadline = Instant::now() + Periods::current().consumer_watch * 2 + Duration::from_secs(5);
    while !losses(world, service).await.iter().any(|it| it == CONSUMER) {
        if Instant::now() > deadline {
            return false;
        }
        sleep(Duration::from_millis(200)).await;
    }
    let admin = world.admin(service).await.expect("connect to the broker");
    let action = outbox::admin::Action::AcknowledgeLoss(CONSUMER.to_owned());
    admin.act(action).await.expect("acknowledge the loss");
    true
}

/// The consumers that report a loss.
async fn losses(world: &World, service: Service) -> Vec<String> {
    let all = world.bus_of(service).store().losses().await;
    let all = all.expect("read the losses").into_iter();
    let reported = all.filter(|loss| loss.reason.is_some());
    reported.map(|loss| loss.consumer).collect()
}
