//! Some events number the changes of an entity. This module lets a handler apply each change once, and in order.

use std::fmt::Display;

use super::{Context, error::MissingVersions};
use crate::{
    error::StoreError,
    message::row::MAX_KEY,
    store::{InboxStore, PublishTx},
};

/// The error of [`Context::is_next`] and [`Context::is_newer`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum VersionError {
    /// An earlier version is missing.
    #[error("an earlier version is missing")]
    Missing(#[source] MissingVersions),
    /// The entity's name is empty or too long.
    #[error("the name of an entity must have 1 to 255 bytes, but this one has {length}")]
    Entity {
        /// The length of the name in bytes.
        length: usize,
    },
    /// The database returned an error.
    #[error("the version of an entity could not be read or written")]
    Store(#[from] StoreError),
}

/// What happens to a version that is more than one above the last applied version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum VersionGaps {
    Accept,
    Refuse,
}

impl Context {
    /// Returns whether `version` is the next version of an entity that this consumer has to apply. Use this for events
    /// that number the changes of an entity: 1, 2, 3, and so on.
    ///
    /// - `true`: apply the event. The version is recorded in the handler's transaction `tx`.
    /// - `false`: this version or a later one has been applied. Ignore the event.
    ///
    /// ```
    /// # use outbox_core::{BoxError, Context, OpenTx, store::InboxStore};
    /// # struct PriceChanged { product_id: u64, version: u64 }
    /// # async fn change_price<S: InboxStore>(event: PriceChanged, tx: &impl OpenTx<S>, cx: Context) -> Result<(), BoxError> {
    /// if cx.is_next(tx, event.product_id, event.version).await? {
    ///     // UPDATE products SET price = ..
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// In unit tests, each version is the next one.
    ///
    /// # Errors
    ///
    /// [`VersionError::Missing`] if an earlier version has not been applied. Return this error from the handler: the
    /// message then waits without using an attempt, for up to the handler's `max_wait`. A consumer that cannot get
    /// version 1, because it started later, must first apply an event with the whole state of the entity: see
    /// [`is_newer`](Self::is_newer).
    pub fn is_next<'a, S: InboxStore>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        entity: impl Display,
        version: u64,
    ) -> impl Future<Output = Result<bool, VersionError>> + Send + 'a {
        self.apply(tx, entity_name(&entity), version, VersionGaps::Refuse)
    }

    /// Returns whether `version` is newer than all versions of an entity that this consumer has applied. Use this for
    /// events with the whole state of an entity, of which only the newest counts.
    ///
    /// It works like [`is_next`](Self::is_next), but accepts gaps between versions. Both can be used for the same entity.
    ///
    /// # Errors
    ///
    /// [`VersionError`] if the name of the entity is empty or too long, or if the database returns an error.
    pub fn is_newer<'a, S: InboxStore>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        entity: impl Display,
        version: u64,
    ) -> impl Future<Output = Result<bool, VersionError>> + Send + 'a {
        self.apply(tx, entity_name(&entity), version, VersionGaps::Accept)
    }

    /// Records `version` as applied, and returns `true`. Returns `false` if this version or a later one was applied
    /// before.
    fn apply<'a, S: InboxStore>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        entity: Result<String, VersionError>,
        version: u64,
        gaps: VersionGaps,
    ) -> impl Future<Output = Result<bool, VersionError>> + Send + 'a {
        let store = self.store::<S>();
        let tx = tx.into_bus_tx();
        async move {
            let entity = entity?;
            let Some(store) = store? else {
                // The context of a unit test has no store, and accepts each version.
                return Ok(true);
            };
            let writer = tx?.writer;
            let consumer = self.consumer();
            let applied = store.version(writer.clone(), consumer, &entity).await?;
            if version <= applied {
                return Ok(false);
            }
            if version > applied + 1 && gaps == VersionGaps::Refuse {
                return Err(VersionError::Missing(MissingVersions { version, applied }));
            }
            store
                .set_version(writer, consumer, &entity, applied, version)
                .await?;
            Ok(true)
        }
    }
}

/// Returns the name of an entity as text, if its length fits the store's column.
fn entity_name(entity: &impl Display) -> Result<String, VersionError> {
    let name = entity.to_string();
    if name.is_empty() || name.len() > MAX_KEY {
        return Err(VersionError::Entity { length: name.len() });
    }
    Ok(name)
}
