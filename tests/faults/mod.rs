//! Every failure, driven on purpose.

#[cfg(feature = "all")]
mod auto_rollback;
mod broker_outages;
#[cfg(feature = "all")]
mod clocks;
#[cfg(feature = "all")]
mod connection_limit;
#[cfg(feature = "all")]
mod crash_points;
#[cfg(feature = "all")]
mod database_faults;
mod database_outages;
#[cfg(feature = "all")]
mod failover;
#[cfg(feature = "all")]
mod histories;
mod killed_processes;
#[cfg(feature = "all")]
mod named_tests;
#[cfg(feature = "all")]
mod pooler;
#[cfg(feature = "all")]
mod pooler_sessions;
#[cfg(feature = "all")]
mod restores;
#[cfg(feature = "all")]
mod rolling_deploy;
#[cfg(feature = "all")]
mod several_databases;
