//! The id by which a broker recognises these tables.

use outbox_core::{
    broker::Owner,
    error::{StoreError, StoreErrorKind},
};
use uuid::Uuid;

use crate::{SeaOrm, db::error::refused};

const READ: &str = "read the id of the installation";

impl SeaOrm {
    /// The owner of this service's consumers. `None` for a store outside a bus.
    pub(crate) async fn owner(&self) -> Result<Option<Owner>, StoreError> {
        let Some(service) = self.service.name() else {
            return Ok(None);
        };
        let known = self.inner.installation.get_or_try_init(|| read(self));
        let (installation, database) = known.await?.clone();
        Ok(Some(Owner::new(service.to_owned(), installation, database)))
    }
}

/// The id includes the database's name. So a copy under another name, as from a template, is another installation.
async fn read(store: &SeaOrm) -> Result<(Uuid, String), StoreError> {
    let tables = store.tables();
    let sql = format!(
        "SELECT id, {} AS place FROM {}",
        store.dialect().database_name(tables),
        tables.installation
    );
    let found = store.fetch_one(READ, store.sql(&sql, vec![]), |row| {
        Ok((row.get("id")?, row.get::<String>("place")?))
    });
    let (id, place) = found.await?.ok_or_else(|| {
        let message = format!(
            "the table {} is empty: call `bus.migrate()`",
            tables.installation
        );
        refused(StoreErrorKind::Schema, READ, message)
    })?;
    // The folder of a SQLite file differs between a container and its host.
    let name = place.rsplit(['/', '\\']).next().unwrap_or_default();
    Ok((Uuid::new_v5(&id, name.as_bytes()), name.to_owned()))
}
