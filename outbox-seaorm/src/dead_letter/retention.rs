//! Deletes discarded dead letters and events, and the payloads from before edits.

use std::time::Duration;

use outbox_core::error::StoreError;

use crate::{
    SeaOrm,
    db::{
        clock::duration_micros,
        dialect::{Fragment, padded, sql},
        id_pages::{LastPage, MAX_IDS, delete_in_pages},
    },
    outbox::{held, timer_names},
};

/// The time for which a discarded message can be restored, and for which the old payload of an edited message is kept.
///
/// A runtime deletes both within an hour after this time.
pub const RESTORABLE_FOR: Duration = Duration::from_hours(7 * 24);

const PRUNE: &str = "delete discarded messages";

/// Deletes the service's discarded rows that are older than [`RESTORABLE_FOR`].
pub(crate) async fn prune(store: &SeaOrm) -> Result<(), StoreError> {
    let tables = store.tables();
    let is_own = store.service.owns("service");
    let expired_letters = sql!(
        "FROM {tables.dead_letter} WHERE {is_own} AND state IN ('discarded', 'superseded', 'deleted') \
         AND discarded_at < {expired_before(store)}"
    );
    delete_expired(store, "number", &expired_letters).await?;
    let expired_events = sql!(
        "FROM {tables.held} WHERE {held::own(store)} AND reason IN ('discarded', 'superseded') \
         AND due_at < {expired_before(store)}"
    );
    delete_names(store, &expired_events).await?;
    delete_expired(store, "id", &expired_events).await
}

/// Deletes the names that still lead to the cancelled timers among `expired`.
async fn delete_names(store: &SeaOrm, expired: &Fragment) -> Result<(), StoreError> {
    let select = sql!("SELECT id, target, timer_name {expired} AND timer_name IS NOT NULL");
    let deletions = store.fetch(PRUNE, store.statement(select), |row| {
        let key = timer_names::key(
            store.service.name(),
            &row.get::<String>("target")?,
            &row.get::<String>("timer_name")?,
        );
        Ok((key, row.get("id")?))
    });
    for (key, id) in deletions.await? {
        store
            .execute(PRUNE, timer_names::delete(store, key, id))
            .await?;
    }
    Ok(())
}

/// Deletes the rows that the clause `FROM .. WHERE ..` selects. `id` is the primary key of their table.
async fn delete_expired(
    store: &SeaOrm,
    id: &'static str,
    expired: &Fragment,
) -> Result<(), StoreError> {
    let select = |_| sql!("SELECT {id} AS id {expired} LIMIT {MAX_IDS}");
    // The deletion repeats the condition, because an operator can have restored a row meanwhile.
    let delete =
        |_, ids: &[i64]| sql!("DELETE {expired} AND {id} IN ({Fragment::list(padded(ids))})");
    delete_in_pages(store, PRUNE, LastPage::Empty, select, delete)
        .await
        .map(drop)
}

/// Returns the SQL expression for the time before which a discarded message has expired.
pub(crate) fn expired_before(store: &SeaOrm) -> Fragment {
    store.dialect().add_micros(
        &store.statement_time(),
        &sql!("(-{duration_micros(RESTORABLE_FOR)})"),
    )
}
