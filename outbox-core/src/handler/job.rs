//! This module has the state of one call that concerns cancellations and checkpoints. The executor, the inbox and the
//! handler's `Context` share it.

use std::{fmt, sync::OnceLock};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::timer::Timer;
use crate::{
    error::StoreError,
    store::{CheckpointClaim, Interruption},
};

/// Claims the checkpoint, as `InboxStore::claim_checkpoint` does. The function hides the type of the store.
pub(crate) type ClaimCheckpoint =
    Box<dyn Fn() -> BoxFuture<'static, Result<ClaimedCheckpoint, StoreError>> + Send + Sync>;

/// The result of a [`ClaimCheckpoint`].
pub(crate) struct ClaimedCheckpoint {
    pub(crate) claim: CheckpointClaim,
    pub(crate) value: Result<Option<Vec<u8>>, Interruption>,
}

/// A checkpoint that the handler has read.
#[derive(Clone)]
pub(crate) struct UsedCheckpoint {
    pub(crate) claim: CheckpointClaim,
    /// The value at which this attempt has begun.
    pub(crate) first_value: Option<Vec<u8>>,
}

pub(crate) struct JobControl {
    pub(super) timer: Timer,
    interruption: OnceLock<Interruption>,
    /// The cell stays empty if the handler cannot have a checkpoint.
    pub(super) claim_checkpoint: OnceLock<ClaimCheckpoint>,
    pub(super) checkpoint: Mutex<Option<UsedCheckpoint>>,
}

impl JobControl {
    pub(crate) fn new(timer: Timer) -> Self {
        Self {
            timer,
            interruption: OnceLock::new(),
            claim_checkpoint: OnceLock::new(),
            checkpoint: Mutex::default(),
        }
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
