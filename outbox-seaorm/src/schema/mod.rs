//! Defines the tables, creates and upgrades them, and reads the id of the installation.

pub(crate) mod catalog;
mod comments;
mod definitions;
mod early;
mod inspect;
mod installation;
pub(crate) mod migrate;
mod steps;
mod upgrades;

pub use steps::migration_sql;
#[cfg(feature = "testing")]
pub(crate) use upgrades::UPGRADES;
#[cfg(feature = "testing")]
pub use upgrades::{Change, Upgrade};
