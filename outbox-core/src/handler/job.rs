//! This module has the state of one call that concerns cancellations, stops and checkpoints. The executor, the inbox and the
//! handler's `Context` share it.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, OnceLock},
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::timer::Timer;
use crate::{
    error::StoreError,
    store::{BeginRule, CheckpointClaim, Interruption, SavedCheckpoint},
};

/// Claims the checkpoint, as `InboxStore::claim_checkpoint` does. The function hides the type of the store.
pub(crate) type ClaimCheckpoint =
    Box<dyn Fn() -> BoxFuture<'static, Result<ClaimedCheckpoint, StoreError>> + Send + Sync>;

/// The result of a [`ClaimCheckpoint`].
pub(crate) struct ClaimedCheckpoint {
    pub(crate) claim: CheckpointClaim,
    pub(crate) value: Result<SavedCheckpoint, Interruption>,
}

type CheckpointReader = fn(&[u8]) -> Result<(), String>;

/// A checkpoint that the handler has read.
#[derive(Clone)]
pub(crate) struct UsedCheckpoint {
    pub(crate) claim: CheckpointClaim,
    /// The checkpoint's number when this attempt has begun.
    pub(crate) first_number: Option<i64>,
    /// The types as which the handler has read the checkpoint, by name. Each function says why its type cannot read a JSON.
    pub(super) readers: BTreeMap<&'static str, CheckpointReader>,
    /// This attempt has saved a higher number than `first_number`. The chunk need not have committed.
    pub(crate) has_advanced: bool,
    pub(crate) ending: Ending,
}

/// Whether a job with a checkpoint ends before its work is done, to continue in another attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    No,
    AtNextSave,
    /// The last chunk is saved. It has committed when the checkpoint has this many saves.
    AtCommit {
        saves: u64,
        /// The handler has not saved again since.
        is_latest: bool,
    },
}

pub(crate) struct JobControl {
    pub(super) timer: Timer,
    /// The token that is cancelled when the runtime stops.
    pub(super) stop: CancellationToken,
    interruption: OnceLock<Interruption>,
    /// The cell stays empty if the handler cannot have a checkpoint.
    pub(super) claim_checkpoint: OnceLock<ClaimCheckpoint>,
    pub(super) checkpoint: Mutex<Option<UsedCheckpoint>>,
    /// The signal to the executor that the handler has read or saved its checkpoint.
    pub(crate) checkpoint_changed: Notify,
    pub(crate) begin_rule: Arc<BeginRule>,
}

impl JobControl {
    pub(crate) fn new(timer: Timer, stop: CancellationToken) -> Self {
        Self {
            timer,
            stop,
            interruption: OnceLock::new(),
            claim_checkpoint: OnceLock::new(),
            checkpoint: Mutex::default(),
            checkpoint_changed: Notify::new(),
            begin_rule: Arc::default(),
        }
    }

    /// Returns whether the runtime stops. A handler that has learnt this may return early, so its result is dropped. The
    /// call continues, so that the handler can still commit a chunk.
    pub(super) fn tell_of_stop(&self) -> bool {
        let stops = self.stop.is_cancelled();
        if stops {
            self.interruption.get_or_init(|| Interruption::Stopped);
        }
        stops
    }

    /// Lets the job's next chunk be the last one of this attempt.
    pub(crate) fn end_at_next_save(&self) {
        if let Some(used) = &mut *self.checkpoint.lock()
            && used.ending == Ending::No
        {
            used.ending = Ending::AtNextSave;
        }
    }

    /// Records a save with `number`, after which the checkpoint has `saves` saves.
    pub(super) fn record_save(&self, number: i64, saves: u64) {
        if self.stop.is_cancelled() {
            self.end_at_next_save();
        }
        if let Some(used) = &mut *self.checkpoint.lock() {
            used.has_advanced |= Some(number) > used.first_number;
            used.ending = match used.ending {
                Ending::No => Ending::No,
                Ending::AtNextSave => Ending::AtCommit {
                    saves,
                    is_latest: true,
                },
                Ending::AtCommit { saves, .. } => Ending::AtCommit {
                    saves,
                    is_latest: false,
                },
            };
        }
        self.checkpoint_changed.notify_one();
    }

    /// Ends the call as its time-out would. The first reason counts.
    pub(crate) fn interrupt(&self, reason: Interruption) {
        self.interruption.get_or_init(|| reason);
        self.timer.end();
    }

    pub(crate) fn interruption(&self) -> Option<Interruption> {
        self.interruption.get().copied()
    }

    pub(crate) fn offer_checkpoint(&self, claim: ClaimCheckpoint) {
        // A retry layer can call the inbox again, with the same message.
        let _ = self.claim_checkpoint.set(claim);
    }

    pub(crate) fn used_checkpoint(&self) -> Option<UsedCheckpoint> {
        self.checkpoint.lock().clone()
    }
}

impl fmt::Debug for JobControl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobControl").finish_non_exhaustive()
    }
}
