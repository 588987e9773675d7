//! Some events number the changes of an entity. This module lets a handler apply each change once, and in order.

use super::{
    Context,
    entity::{Applied, Entity, EntityRows, VersionScope},
    error::{MissingVersions, Rejection, VersionWithoutKind},
};
use crate::{
    error::StoreError,
    store::{InboxStore, KindVersion, PublishTx, VersionRow, VersionTarget},
    tenant,
};

/// The highest version that the databases can store.
const MAX_VERSION: u64 = i64::MAX.cast_unsigned();

/// The error of [`Context::is_next`] and [`Context::is_newer`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum VersionError {
    /// An earlier version is missing.
    #[error("an earlier version is missing")]
    Missing(#[source] MissingVersions),
    /// The entity's id has a stored version without a kind. See [`Consumer::inherit_versions`](crate::Consumer::inherit_versions).
    #[error("the entity's last version is not known")]
    WithoutKind(#[source] VersionWithoutKind),
    /// Another tenant has an entity with this kind and id. The error rejects the message.
    #[error("the entity belongs to another tenant")]
    OtherTenant(#[source] Rejection),
    /// The kind or the id of the [`Entity`] is not valid.
    #[error("the entity is not valid: {why}")]
    Entity {
        /// What is wrong.
        why: String,
    },
    /// The version is 0, or above `i64::MAX`. It could not be told from a version that has been applied.
    #[error(
        "the version of an entity must be from 1 to {MAX_VERSION}; if your versions begin at 0, add 1 to each"
    )]
    OutOfRange,
    /// The consumer runs [on every instance](crate::Consumer::on_every_instance).
    #[error(
        "a consumer on every instance cannot store versions, because one instance would make the others ignore the event: \
         keep the version beside the instance's own state"
    )]
    EveryInstance,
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
    /// that number the changes of an entity: 1, 2, 3, and so on. An [`Entity`] is a kind and an id.
    ///
    /// - `true`: apply the event. The version is recorded in the handler's transaction `tx`.
    /// - `false`: this version or a later one has been applied. Ignore the event.
    ///
    /// ```
    /// # use outbox_core::{BoxError, Context, OpenTx, store::InboxStore};
    /// # struct PriceChanged { product_id: u64, version: u64 }
    /// # async fn change_price<S: InboxStore>(event: PriceChanged, tx: &impl OpenTx<S>, cx: Context) -> Result<(), BoxError> {
    /// if cx.is_next(tx, ("product", event.product_id), event.version).await? {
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
        entity: impl Entity,
        version: u64,
    ) -> impl Future<Output = Result<bool, VersionError>> + Send + 'a {
        self.apply(tx, EntityRows::of(entity), version, VersionGaps::Refuse)
    }

    /// Returns whether `version` is newer than all versions of an entity that this consumer has applied. Use this for
    /// events with the whole state of an entity, of which only the newest counts.
    ///
    /// It works like [`is_next`](Self::is_next), but accepts gaps between versions. Both can be used for the same entity.
    ///
    /// # Errors
    ///
    /// [`VersionError`] if the entity or the version is not valid, or if the database returns an error.
    pub fn is_newer<'a, S: InboxStore>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        entity: impl Entity,
        version: u64,
    ) -> impl Future<Output = Result<bool, VersionError>> + Send + 'a {
        self.apply(tx, EntityRows::of(entity), version, VersionGaps::Accept)
    }

    /// Records `version` as applied, and returns `true`. Returns `false` if this version or a later one was applied
    /// before.
    fn apply<'a, S: InboxStore>(
        &'a self,
        tx: impl PublishTx<'a, S>,
        entity: Result<EntityRows, String>,
        version: u64,
        gaps: VersionGaps,
    ) -> impl Future<Output = Result<bool, VersionError>> + Send + 'a {
        let store = self.store::<S>();
        let tx = tx.into_bus_tx();
        async move {
            let entity = entity.map_err(|why| VersionError::Entity { why })?;
            if !(1..=MAX_VERSION).contains(&version) {
                return Err(VersionError::OutOfRange);
            }
            let VersionScope::Consumer { heir } = self.version_scope() else {
                return Err(VersionError::EveryInstance);
            };
            let Some(store) = store? else {
                // The context of a unit test has no store, and accepts each version.
                return Ok(true);
            };
            let writer = tx?.writer;
            let consumer = self.inbox();
            let kind = entity.kind.to_owned();
            let stored = store
                .versions(writer.clone(), consumer, entity.names())
                .await?;
            let tenant = self.provenance().tenant().as_deref().map(tenant::id);
            let found = entity.applied(&stored, heir);
            let Applied {
                version: applied,
                target,
            } = found.map_err(VersionError::WithoutKind)?;
            let is_own_row = |row: &&VersionRow| matches!(&target, VersionTarget::Existing(name) if *name == row.name);
            if tenant::differ(
                stored.iter().find(is_own_row).and_then(|row| row.tenant),
                tenant,
            ) {
                return Err(VersionError::OtherTenant(Rejection::new(format!(
                    "two tenants use one id for the kind `{kind}`: put the tenant into the id, and replay the message. If all \
                     tenants share the entity, call this method in `without_tenant`"
                ))));
            }
            if version <= applied {
                return Ok(false);
            }
            if version > applied + 1 && gaps == VersionGaps::Refuse {
                return Err(VersionError::Missing(MissingVersions { version, applied }));
            }
            store
                .set_version(
                    writer,
                    consumer,
                    &target,
                    &KindVersion { kind, version },
                    tenant,
                )
                .await?;
            Ok(true)
        }
    }
}
