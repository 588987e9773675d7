//! The roles of outbox's two pools. The pools and the dialects both need them.

/// The kind of work that a pool serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PoolRole {
    /// The transactions of handlers.
    Handlers,
    /// Outbox's own statements: the relay, the queues, the attempt log, probes and pruning.
    System,
}

impl PoolRole {
    /// Returns the word that stands for the role in PostgreSQL's `application_name`.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Handlers => "handlers",
            Self::System => "system",
        }
    }
}
