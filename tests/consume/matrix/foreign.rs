//! Messages of other systems have the guarantees of events.

use std::sync::Arc;

use outbox::{
    BatchContext, Consumer, Context, Envelope, HandlerError, Json, State, handler, handlers,
};
use sea_orm::DatabaseTransaction;

use crate::consume::{
    cell::{Cell, Mode, matrix},
    job_service::{Job, Probe, Step, jobs, work},
    world::World,
};

matrix!(sea_orm: plain_json_is_retried_replayed_and_handled_once);

fn number(message: &Envelope<Json<Job>>) -> i64 {
    message.payload.number
}

#[handler(consumer = "worker", subject = "shop.*.imported", id = number)]
async fn import(
    job: Json<Job>,
    tx: &DatabaseTransaction,
    probe: State<Arc<Probe>>,
    cx: Context,
) -> Result<(), HandlerError> {
    work(job.0, tx, probe, cx).await
}

#[handler(consumer = "worker", subject = "shop.*.imported", id = number)]
async fn import_in_batches(
    jobs: Vec<Envelope<Json<Job>>>,
    tx: &DatabaseTransaction,
    probe: State<Arc<Probe>>,
    cx: BatchContext,
) -> Result<(), HandlerError> {
    for job in jobs {
        let cx = cx.for_message(&job);
        work(job.payload.0, tx, probe.clone(), cx).await?;
    }
    Ok(())
}

#[handler(consumer = "worker", subject = "shop.*.imported", id = |message| message.payload.number)]
async fn import_without_transaction(
    job: Json<Job>,
    probe: State<Arc<Probe>>,
    cx: Context,
) -> Result<(), HandlerError> {
    work(job.0, cx.begin().await?, probe, cx.clone()).await
}

fn consumer(mode: Mode) -> Consumer {
    match mode {
        Mode::Plain => handlers![import],
        Mode::Ordered => handlers![import].ordered(),
        Mode::Shared => handlers![import].messages_per_transaction(8),
        Mode::Batch => handlers![import_in_batches],
        Mode::WithoutTransaction => handlers![import_without_transaction],
    }
}

async fn plain_json_is_retried_replayed_and_handled_once(cell: Cell) {
    let world = World::open(cell).await;
    world.declare("worker", "shop.*.imported").await;
    let jobs = jobs(6, |number| match number {
        2 | 3 => vec![Step::Reject],
        6 => vec![Step::Fail],
        _ => Vec::new(),
    });
    let send = async |jobs: &[Job]| {
        for job in jobs {
            // The subject is the ordering key, and Kafka can reorder records without a key. So the retried job has a separate
            // subject. Otherwise it could block a job that has to become a dead letter first.
            let tenant = if job.number == 6 { 2 } else { job.number % 2 };
            let subject = format!("shop.tenant-{tenant}.imported");
            world
                .send(&subject, &[], serde_json::to_vec(job).unwrap())
                .await;
        }
    };
    send(&jobs).await;
    world.send("shop.tenant-1.imported", &[], "<job/>").await;
    world
        .send("shop.tenant-1.exported", &[], "not for this consumer")
        .await;
    let running = world.start_skipping(consumer(cell.mode)).await;
    let has_failed =
        async || world.dead_letters().await.len() == 3 && world.probe.attempts(6).contains(&2);
    world
        .until("three dead letters and a retry", has_failed)
        .await;

    world.probe.repair();
    for letter in world.dead_letters().await {
        match (letter.reason.as_str(), letter.subject.as_str()) {
            ("rejected", "shop.tenant-0.imported") => world.replay(&letter).await,
            ("rejected", _) => world.discard(&letter).await,
            _ => assert!(letter.error.contains("not well-formed JSON"), "{letter:?}"),
        }
    }
    world.until_effects(5).await;
    // These are copies, also that of the discarded job.
    send(&jobs).await;
    // The `id` function is trusted, although the payloads differ, as they do with a new time stamp.
    let changed = |job: &Job| Job {
        key: None,
        ..job.clone()
    };
    send(&Vec::from_iter(jobs.iter().map(changed))).await;
    world
        .finish(running, [1, 2, 4, 5, 6], &["undecodable"])
        .await;
}
