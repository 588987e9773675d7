//! The tables: their names and columns, migrations, and the id of the installation.

mod comments;
mod definitions;
mod inspect;
mod installation;
pub(crate) mod migrate;
mod steps;

#[cfg(feature = "testing")]
pub use steps::Upgrade;
pub use steps::migration_sql;
