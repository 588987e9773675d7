//! A long job saves a checkpoint with each chunk of its work, and continues there in its next attempt.

use std::{any::type_name, collections::BTreeMap, time::Duration};

use futures_util::future::BoxFuture;
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::sleep;

use super::{
    Context,
    job::{ClaimedCheckpoint, Ending, JobControl, UsedCheckpoint},
};
use crate::{
    error::{BoxError, StoreError, StoreErrorKind},
    message::round_trip::find_loss,
    store::{CallerKind, CheckpointCounts, InboxStore, Interruption, PublishTx},
};

const READ: &str = "read the job's checkpoint";
const SAVE: &str = "save the job's checkpoint";
/// The largest checkpoint, in bytes of JSON.
const MAX_SIZE: usize = 64 << 10;
/// A save after the last chunk waits this long for the executor, which ends the call when it has seen that chunk's commit. If
/// the call is still running then, both saves belong to one chunk.
const UNTIL_COMMIT_IS_SEEN: Duration = Duration::from_secs(1);

impl Context {
    /// Returns the last checkpoint that an attempt at this message has committed, or `None` if there is none.
    ///
    /// Call this before the first chunk, and outside a transaction. From then on, earlier attempts can save no checkpoint.
    /// The guide's page "Long jobs" has an example. With [`Context::test`], the result is `None`.
    ///
    /// # Errors
    ///
    /// - [`Configuration`](StoreErrorKind::Configuration): the handler takes a transaction or a batch, or its consumer has
    ///   no inbox, or the stored JSON is no `T`.
    /// - [`Busy`](StoreErrorKind::Busy): the message is cancelled, or another process has handled it. The call then ends.
    pub async fn checkpoint<T: Serialize + DeserializeOwned>(
        &self,
    ) -> Result<Option<T>, StoreError> {
        let Some(job) = self.job() else {
            return Ok(None);
        };
        let Some(claim_checkpoint) = job.claim_checkpoint.get() else {
            let why = "only a handler of single messages can have a checkpoint, and only with an inbox and without the \
                       argument `tx`: begin a transaction for each chunk";
            return Err(misuse(READ, why));
        };
        let ClaimedCheckpoint { claim, value } = claim_checkpoint().await?;
        let found = value.map_err(|reason| interrupt(job, READ, reason))?;
        {
            let mut used = job.checkpoint.lock();
            let used = used.get_or_insert_with(|| UsedCheckpoint {
                claim: claim.clone(),
                first_number: found.number,
                readers: BTreeMap::new(),
                has_advanced: false,
                ending: Ending::No,
            });
            used.claim = claim;
            used.readers.insert(type_name::<T>(), |json| {
                let read = serde_json::from_slice::<T>(json)
                    .map_err(|_| "save a value of that type".to_owned())?;
                let rewritten = serde_json::to_vec(&read).ok();
                find_loss(&read, json, rewritten.as_deref()).map_or(Ok(()), Err)
            });
        }
        job.begin_rule.note_caller(CallerKind::LongJob);
        job.begin_rule.note_checkpoint(CheckpointCounts {
            saves: found.saves,
            number: found.number,
        });
        job.checkpoint_changed.notify_one();
        let decoded = found
            .value
            .map(|json| serde_json::from_slice(&json))
            .transpose();
        // The error of serde can quote the checkpoint, which is as confidential as a payload.
        decoded.map_err(|_| {
            let why = format!(
                "the saved checkpoint cannot be read as `{}`: deploy a build that can read it, or roll back. The job then \
                 continues at its checkpoint",
                type_name::<T>()
            );
            StoreError::new(StoreErrorKind::Configuration, READ, why)
        })
    }

    /// Saves `value` as this message's checkpoint, in the transaction `tx` of one chunk. Its JSON can have 64 KiB.
    ///
    /// `number` says how far the job has come, such as the count of imported lines. The job has *advanced* if it commits a higher
    /// number than ever before. That forgives its earlier failures and crashes, and the attempt does not count if it fails later.
    ///
    /// The checkpoint commits with the chunk, so no chunk commits twice. While the runtime stops, the handler ends after that
    /// commit, and another process continues the job. With [`Context::test`], this saves nothing.
    ///
    /// # Errors
    ///
    /// - [`Busy`](StoreErrorKind::Busy): the message is cancelled, or another attempt has taken it over. outbox has then
    ///   rolled `tx` back, and the call ends.
    /// - [`Configuration`](StoreErrorKind::Configuration): the handler has not called [`checkpoint`](Self::checkpoint),
    ///   has begun the inbox's transaction, `number` exceeds `i64::MAX`, or `value` is too large. Or `checkpoint` could not read
    ///   `value` back, for example because it has a NaN. Do not commit `tx`.
    pub fn save_checkpoint<'a, S: InboxStore>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        number: u64,
        value: &impl Serialize,
    ) -> BoxFuture<'a, Result<(), StoreError>> {
        let json = encode(value);
        let tx = tx.into_bus_tx();
        Box::pin(async move {
            let json = json?;
            let number = i64::try_from(number).map_err(|_| {
                misuse(
                    SAVE,
                    "its number exceeds `i64::MAX`: pass a count of the finished work",
                )
            })?;
            let Some((store, job)) = self.store::<S>()?.zip(self.job()) else {
                return Ok(());
            };
            let Some(used) = job.used_checkpoint() else {
                return Err(misuse(
                    SAVE,
                    "call `cx.checkpoint()` before the first chunk",
                ));
            };
            if self.has_open_transaction() {
                let why = "the transaction of `cx.begin()` is open, and commits only at the end: begin a separate \
                           transaction for each chunk, and call `cx.begin()` after the last one";
                return Err(misuse(SAVE, why));
            }
            check_readable(&used, &json)?;
            let tx = tx?;
            if let Ending::AtCommit {
                is_latest: true, ..
            } = used.ending
            {
                sleep(UNTIL_COMMIT_IS_SEEN).await;
            }
            let written =
                tx.watch(store.write_checkpoint(tx.writer.clone(), &used.claim, number, &json));
            let saves = written
                .await?
                .map_err(|reason| interrupt(job, SAVE, reason))?;
            let saved = CheckpointCounts {
                saves,
                number: Some(number),
            };
            match tx.unit {
                Some(unit) => unit.chunk.iter().for_each(|chunk| chunk.note_save(saved)),
                None => job.begin_rule.note_unwatched_save(saved),
            }
            job.record_save(number, saves);
            Ok(())
        })
    }
}

fn encode(value: &impl Serialize) -> Result<Vec<u8>, StoreError> {
    let json = serde_json::to_vec(value).map_err(|error| misuse(SAVE, error))?;
    if let Some(loss) = find_loss(value, &json, None) {
        return Err(misuse(
            SAVE,
            format!("`cx.checkpoint()` could not read it back: {loss}"),
        ));
    }
    if json.len() > MAX_SIZE {
        let why = format!(
            "it has {} bytes, and can have {MAX_SIZE}: keep large data in your own table",
            json.len()
        );
        return Err(misuse(SAVE, why));
    }
    Ok(json)
}

/// Refuses a checkpoint at which the next attempt could not continue.
fn check_readable(used: &UsedCheckpoint, json: &[u8]) -> Result<(), StoreError> {
    let Some(reasons) = used
        .readers
        .values()
        .map(|reads| reads(json).err())
        .collect::<Option<Vec<_>>>()
    else {
        return Ok(());
    };
    let why = format!(
        "`cx.checkpoint()` could not read it back as `{}`: {}",
        Vec::from_iter(used.readers.keys().copied()).join("` or `"),
        reasons.into_iter().next().unwrap_or_default()
    );
    Err(misuse(SAVE, why))
}

fn misuse(operation: &'static str, why: impl Into<BoxError>) -> StoreError {
    StoreError::new(StoreErrorKind::Configuration, operation, why)
}

/// Ends the call, so that a handler which ignores the returned error does not succeed.
fn interrupt(job: &JobControl, operation: &'static str, reason: Interruption) -> StoreError {
    job.interrupt(reason);
    StoreError::new(StoreErrorKind::Busy, operation, reason)
}
