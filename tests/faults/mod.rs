//! Every failure, driven on purpose.

mod auto_rollback;
mod broker_outages;
mod clocks;
mod crash_points;
mod database_faults;
mod database_outages;
mod failover;
mod histories;
mod killed_processes;
mod named_tests;
mod pooler;
mod pooler_sessions;
mod rolling_deploy;
