//! An import is a job with checkpoints. The worker cancels each second import, in turn as the application and as an operator.
//!
//! When the status of an import says "cancelled", the worker records the number of its chunks. That number must not grow.

use std::time::Duration;

use outbox::{
    Backoff, Bus, Consumer, Context, HandlerError, IntegrationEvent, PublishOptions, State,
    admin::{Action, Admin, MessageRef},
    handler, handlers,
    job::MessageState as Status,
};
use outbox_core::BoxError;
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction, TransactionTrait};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use uuid::Uuid;

use super::{
    consumers::{ACK_WAIT, MessageState, RETRY_DELAY},
    plan::BURST,
};
use crate::history::shop::numbers;

/// The queries in `results` have this number, too.
const CHUNKS: i64 = 6;
/// An import takes longer than the worker's pace, so that cancellations meet running imports.
const CHUNK_WORK: Duration = Duration::from_millis(400);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.jobs.import")]
struct ImportRequested {
    number: i64,
}

pub(crate) fn consumer() -> Consumer {
    let consumer = handlers![import].ack_wait(ACK_WAIT);
    consumer.options(|options| options.backoff(Backoff::fixed(RETRY_DELAY)))
}

#[handler(consumer = "importing")]
async fn import(
    request: ImportRequested,
    state: State<MessageState>,
    cx: Context,
) -> Result<(), HandlerError> {
    let imported = import_chunks(request.number, &state.db, &cx).await;
    imported.map_err(HandlerError::unavailable)
}

async fn import_chunks(number: i64, db: &DatabaseConnection, cx: &Context) -> Result<(), BoxError> {
    let finished: i64 = cx.checkpoint().await?.unwrap_or(0);
    for chunk in finished + 1..=CHUNKS {
        sleep(CHUNK_WORK).await;
        let tx = db.begin().await?;
        let insert = format!("INSERT INTO chunks (number, chunk) VALUES ({number}, {chunk})");
        tx.execute_unprepared(&insert).await?;
        cx.save_checkpoint(&tx, chunk.unsigned_abs(), &chunk)
            .await?;
        tx.commit().await?;
    }
    Ok(())
}

fn id(number: i64) -> Uuid {
    Uuid::new_v5(&Uuid::NAMESPACE_OID, format!("import {number}").as_bytes())
}

/// Publishes the import of the burst that has the job `number`.
pub(super) async fn publish(
    bus: &Bus,
    tx: &DatabaseTransaction,
    number: i64,
) -> Result<(), BoxError> {
    let options = PublishOptions::new().id(id(number));
    bus.publish_with(tx, &ImportRequested { number }, options)
        .await?;
    let state = if number / BURST % 2 == 0 {
        "wanted"
    } else {
        "unwanted"
    };
    let insert = format!("INSERT INTO imports (number, state) VALUES ({number}, '{state}')");
    tx.execute_unprepared(&insert).await?;
    Ok(())
}

/// Requests the cancellation of the unwanted imports, and records the results of earlier requests.
pub(super) async fn cancel_unwanted(
    admin: &Admin,
    db: &DatabaseConnection,
) -> Result<(), BoxError> {
    let bus = admin.bus();
    for number in numbers(db, "SELECT number FROM imports WHERE state = 'unwanted'").await? {
        let update = format!("UPDATE imports SET state = 'requested' WHERE number = {number}");
        if number / BURST % 4 == 1 {
            let cancel = Action::Cancel(MessageRef::from(id(number)).into());
            admin.run(cancel, "worker", "").await?;
            db.execute_unprepared(&update).await?;
            continue;
        }
        let tx = db.begin().await?;
        tx.execute_unprepared(&update).await?;
        let _ = bus.cancel(&tx, id(number)).await?;
        tx.commit().await?;
    }
    for number in numbers(db, "SELECT number FROM imports WHERE state = 'requested'").await? {
        let state = match bus.status(id(number)).await?.of("importing").state {
            Status::Cancelled => "cancelled",
            Status::Handled => "too-late",
            _ => continue,
        };
        let count = format!("SELECT COUNT(*) AS number FROM chunks WHERE number = {number}");
        let chunks = numbers(db, &count).await?[0];
        let update = format!(
            "UPDATE imports SET state = '{state}', last_chunk = {chunks} WHERE number = {number}"
        );
        db.execute_unprepared(&update).await?;
    }
    Ok(())
}
