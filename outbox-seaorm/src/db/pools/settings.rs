//! The sizes and time-outs of the pools.

use std::time::Duration;

use crate::db::pool_role::PoolRole;

/// How many connections a store may open beside the user's pool, and how long it waits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PoolLimits {
    /// The size of the handlers' pool.
    pub(crate) consumers: u32,
    /// The size of the system's pool.
    pub(crate) system: u32,
    /// The longest wait for a free connection. With `None`, the time-out of the user's pool applies.
    pub(crate) acquire_timeout: Option<Duration>,
    pub(crate) statement_timeout: Duration,
    /// With `true`, the store opens no connections, and runs all statements on the user's pool.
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
