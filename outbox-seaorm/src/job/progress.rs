//! Reads the checkpoints of jobs for operators.

use std::{collections::BTreeMap, time::SystemTime};

use outbox_core::{error::StoreError, serde_time};
use serde::Serialize;
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        id_pages::MAX_IDS,
        index_scan::unindexed,
    },
    inbox::checkpoint::CHECKPOINT,
};

const READ: &str = "read the progress of jobs";

/// How far a job with [checkpoints](outbox_core::Context::save_checkpoint) has come.
///
/// The checkpoint's value is as confidential as a payload, so only [`Admin::open`](crate::admin::Admin::open) returns it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct JobProgress {
    /// The number of checkpoints that all attempts have committed.
    pub checkpoints: u64,
    /// The time of the last checkpoint, by the database's clock.
    #[serde(with = "serde_time")]
    pub saved_at: SystemTime,
}

/// Returns the progress of those of the messages `ids` that have a checkpoint, by message and consumer.
pub(crate) async fn read(
    store: &SeaOrm,
    ids: &[Uuid],
) -> Result<BTreeMap<(Uuid, String), JobProgress>, StoreError> {
    let saved_at = store.micros("changed_at");
    let mut found = BTreeMap::new();
    for page in ids.chunks(MAX_IDS) {
        let select = sql!(
            "SELECT message_id, consumer, saves, {saved_at} AS saved FROM {checkpoints(store, page)}"
        );
        let rows = store.fetch(READ, store.statement(select), |row| {
            let progress = JobProgress {
                checkpoints: row.get("saves")?,
                saved_at: row.get("saved")?,
            };
            Ok((
                (
                    row.get("message_id")?,
                    consumer(store, row.get("consumer")?),
                ),
                progress,
            ))
        });
        found.extend(rows.await?);
    }
    Ok(found)
}

/// Returns the JSON of the checkpoints of the message `id`, by consumer.
pub(crate) async fn values(
    store: &SeaOrm,
    id: Uuid,
) -> Result<BTreeMap<String, String>, StoreError> {
    let select = sql!("SELECT consumer, progress FROM {checkpoints(store, &[id])}");
    let rows = store.fetch(READ, store.statement(select), |row| {
        let json: Vec<u8> = row.get("progress")?;
        Ok((
            consumer(store, row.get("consumer")?),
            String::from_utf8_lossy_owned(json),
        ))
    });
    Ok(rows.await?.into_iter().collect())
}

/// Returns the SQL after `FROM` for the service's saved checkpoints of the messages `ids`.
fn checkpoints(store: &SeaOrm, ids: &[Uuid]) -> Fragment {
    let is_own = store.service.owns("service");
    let is_saved = unindexed(&sql!("{is_own} AND kind = '{CHECKPOINT}' AND saves > 0"));
    sql!("{store.tables().job} WHERE message_id IN ({Fragment::list(padded(ids))}) AND {is_saved}")
}

fn consumer(store: &SeaOrm, qualified: String) -> String {
    store
        .service
        .unqualify(&qualified)
        .map(str::to_owned)
        .unwrap_or(qualified)
}
