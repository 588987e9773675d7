//! The tables: their names and columns, migrations, and the id of the installation.

mod comments;
mod definitions;
mod inspect;
mod installation;
pub(crate) mod migrate;
mod steps;
mod upgrades;

pub use steps::migration_sql;
#[cfg(feature = "testing")]
pub use upgrades::{Change, Upgrade};
