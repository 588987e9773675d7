//! Every failure, driven on purpose.

mod auto_rollback;
mod broker_outages;
#[cfg(feature = "all")]
mod clocks;
mod connection_limit;
#[cfg(feature = "all")]
mod crash_points;
mod database_faults;
mod database_outages;
#[cfg(feature = "all")]
mod failover;
#[cfg(feature = "all")]
mod histories;
mod killed_processes;
mod named_tests;
#[cfg(feature = "all")]
mod pooler;
mod pooler_sessions;
#[cfg(feature = "all")]
mod rolling_deploy;
#[cfg(feature = "all")]
mod several_databases;
