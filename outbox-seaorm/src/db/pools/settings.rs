//! The sizes and time-outs of the pools.

use std::time::Duration;

/// How many separate connections a store may open, and how long it waits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PoolLimits {
    pub(crate) consumers: u32,
    pub(crate) system: u32,
    pub(crate) acquire_timeout: Option<Duration>,
    pub(crate) statement_timeout: Duration,
    pub(crate) shared: bool,
}

impl Default for PoolLimits {
    fn default() -> Self {
        Self {
            consumers: 10,
            system: 3,
            acquire_timeout: None,
            statement_timeout: Duration::from_secs(30),
            shared: false,
        }
    }
}

impl PoolLimits {
    pub(super) const fn size(&self, role: PoolRole) -> u32 {
        match role {
            PoolRole::Handlers => self.consumers,
            PoolRole::System => self.system,
        }
    }
}

/// What a pool is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PoolRole {
    Handlers,
    /// The relay, the attempt log, probes and pruning.
    System,
}

impl PoolRole {
    /// The word in PostgreSQL's `application_name`.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Handlers => "handlers",
            Self::System => "system",
        }
    }
}
