//! Reads the id of the *installation*, which is one set of outbox's tables. A broker records this id with each
//! consumer, so that two databases do not read the same consumer.

use outbox_core::{
    broker::Owner,
    error::{StoreError, StoreErrorKind},
    store::Installation,
};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{dialect::sql, error::refused},
};

const READ: &str = "read the id of the installation";

impl SeaOrm {
    /// Returns the owner that a broker records for this service's consumers. `None` if the store has no service,
    /// because it does not belong to a bus.
    pub(crate) async fn owner(&self) -> Result<Option<Owner>, StoreError> {
        let Some(service) = self.service.name() else {
            return Ok(None);
        };
        let Installation { id, database } = self.read_installation().await?;
        Ok(Some(Owner::new(service.to_owned(), id, database)))
    }

    pub(crate) async fn read_installation(&self) -> Result<Installation, StoreError> {
        self.inner
            .installation
            .get_or_try_init(|| read(self))
            .await
            .cloned()
    }
}

/// Reads the stored id, and hashes it with the database's name. A copy of the database has the same stored id. With the
/// hash, a copy under another name still counts as another installation.
async fn read(store: &SeaOrm) -> Result<Installation, StoreError> {
    let tables = store.tables();
    let sql = sql!(
        "SELECT id, {store.dialect().database_name(tables)} AS database_name FROM {tables.installation}"
    );
    let found = store.fetch_one(READ, store.statement(sql), |row| {
        Ok((row.get("id")?, row.get::<String>("database_name")?))
    });
    let (id, database_name) = found.await?.ok_or_else(|| {
        let message = format!(
            "the table {} is empty: call `bus.migrate()`",
            tables.installation
        );
        refused(StoreErrorKind::Schema, READ, message)
    })?;
    // Only the name of a SQLite file counts, because its folder differs between a container and the container's host.
    let name = database_name.rsplit(['/', '\\']).next().unwrap_or_default();
    Ok(Installation {
        id: Uuid::new_v5(&id, name.as_bytes()),
        database: name.to_owned(),
    })
}
