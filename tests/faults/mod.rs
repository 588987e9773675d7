//! Every failure, driven on purpose.

mod auto_rollback;
mod clocks;
mod crash_points;
mod histories;
mod named_tests;
mod pooler;
