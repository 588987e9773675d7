//! Tracks which statements of the engine are running. At most one statement of each kind runs at a time.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StatementKind {
    /// A read of the outbox, or a move to the held table. The two share one kind, so that they never overlap.
    ReadOrMove,
    /// The deletion of confirmed rows.
    Deletion,
    /// A search for held rows that can be requeued.
    Search,
    /// The renewal of the lease.
    Renewal,
    /// A query that checks whether the low watermark can rise. The low watermark is the `seq` up to which reads skip
    /// the outbox, because no new row can appear there.
    WatermarkProbe,
    /// The deletion of old events that `keep_confirmed` has kept.
    Pruning,
}

impl StatementKind {
    const fn bit(self) -> u8 {
        1 << self as u8
    }
}

/// The set of the kinds of statements that are running.
#[derive(Debug, Default)]
pub(super) struct RunningStatements(u8);

impl RunningStatements {
    pub(super) const fn contains(&self, kind: StatementKind) -> bool {
        self.0 & kind.bit() != 0
    }

    pub(super) const fn insert(&mut self, kind: StatementKind) {
        self.0 |= kind.bit();
    }

    pub(super) const fn remove(&mut self, kind: StatementKind) {
        self.0 &= !kind.bit();
    }
}
