//! Faults that a test can cause.

use std::{
    collections::HashSet,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
};

/// The faults of a store and of its broker.
#[derive(Debug, Default)]
pub struct Faults {
    /// The first acknowledgement of each message is lost, so that it is delivered twice.
    pub lose_acknowledgements: AtomicBool,
    /// Messages change places.
    pub reorder: AtomicBool,
    /// The broker takes no events.
    pub disconnected: AtomicBool,
    /// The commit with this number fails, counted from now on. 0 if none does.
    pub failing_commit: AtomicU32,
    lost: Mutex<HashSet<(Arc<str>, i64)>>,
}

impl Faults {
    pub(crate) fn loses_acknowledgement(&self, queue: &Arc<str>, seq: i64) -> bool {
        let mut lost = self.lost.lock().unwrap_or_else(PoisonError::into_inner);
        self.lose_acknowledgements.load(Ordering::Relaxed) && lost.insert((Arc::clone(queue), seq))
    }

    pub(crate) fn fails_commit(&self) -> bool {
        let counted = |left: u32| left.checked_sub(1);
        let (set, fetch) = (Ordering::Relaxed, Ordering::Relaxed);
        self.failing_commit.fetch_update(set, fetch, counted) == Ok(1)
    }
}
