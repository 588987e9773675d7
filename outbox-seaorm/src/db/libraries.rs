//! Refuses to work with versions of SeaORM and sqlx that fail the [probe](super::upstream::probe).

use outbox_core::error::{StoreError, StoreErrorKind};
use sea_orm::DatabaseConnection;

use super::{
    Db,
    error::{failed, refused},
    guard,
    upstream::probe::{Assumptions, probe},
};

/// The versions with which this release of outbox was tested.
const TESTED_SEA_ORM: &str = "2.0.4";
const TESTED_SQLX: &str = "0.9.1";

impl Db {
    /// Probes the libraries on a connection of `db`, unless an earlier probe has ended. A probe that cannot run, as in an
    /// outage, fails this call, and the next call repeats it.
    pub(crate) async fn check_libraries(
        &self,
        db: &DatabaseConnection,
        operation: &'static str,
    ) -> Result<(), StoreError> {
        let assumptions = match self.assumptions.get() {
            Some(known) => *known,
            None => {
                let probed = Box::pin(guard::uncancelled(probe(
                    db.clone(),
                    self.dialect().probe_queries(),
                )))
                .await;
                let probed = probed.map_err(|error| failed(operation, &error))?;
                *self.assumptions.get_or_init(|| probed)
            }
        };
        let Assumptions::Broken(behaviour) = assumptions else {
            return Ok(());
        };
        let message = format!(
            "with this program's versions of sea-orm and sqlx, {behaviour}, so outbox could lose a message. \
             `cargo tree --invert sqlx` shows those versions. Update outbox, or go back to the tested ones: \
             `cargo update sea-orm --precise {TESTED_SEA_ORM}` and `cargo update sqlx --precise {TESTED_SQLX}`"
        );
        Err(refused(StoreErrorKind::Configuration, operation, message))
    }
}
