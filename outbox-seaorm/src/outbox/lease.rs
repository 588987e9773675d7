//! Takes, renews and releases leases. A lease makes one relay the leader, or lets one process run a *transfer*, which
//! moves a consumer's messages from a broker into its queue in the database.
//!
//! | the row of a lease | state |
//! |---|---|
//! | is missing, or has no `owner` | free: never taken, or released |
//! | has a `leased_until` in the past | free, but the owner can still renew the lease until another process takes it |
//! | has a `leased_until` more than twice its length ahead | free: the database's clock has jumped back |
//! | any other | taken |

use std::time::Duration;

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::{Lease, this_host},
};
use sea_orm::{Statement, Value};
use tokio::time::Instant;
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        batches::Batches,
        clock::duration_micros,
        dialect::{binds, padded},
        error::refused,
    },
    store::{CaughtUpLease, Renewal},
};

pub(super) const ACQUIRE: &str = "take a lease";
const RENEW: &str = "renew a lease";
const RELEASE: &str = "release a lease";

/// Returns the condition that a lease can be taken.
fn free(store: &SeaOrm) -> String {
    let now = store.now();
    // A lease that ends more than twice its length ahead was written before the clock jumped back. `2000 * lease_ms` is
    // twice the length in microseconds.
    let far = store.dialect().add_micros(&now, "(2000 * lease_ms)");
    format!("(owner IS NULL OR leased_until <= {now} OR leased_until > {far})")
}

/// The result of [`read_status`].
pub(crate) struct LeaseStatus {
    pub(crate) is_taken: bool,
    /// The time at which the query began. A caller that polls passes this time to its next call.
    pub(crate) read_at: Instant,
}

/// Reads whether the lease `name` is taken, with a query that began after `after`. The standbys of this process
/// [share](SeaOrm::fetch_shared) the query.
pub(crate) async fn read_status(
    store: &SeaOrm,
    name: &str,
    after: Instant,
) -> Result<LeaseStatus, StoreError> {
    let sql = format!(
        "SELECT name FROM {} WHERE NOT {}",
        store.tables().lease,
        free(store)
    );
    let owned = store
        .fetch_shared(ACQUIRE, &sql, name, after, |_| Ok(()))
        .await?;
    Ok(LeaseStatus {
        is_taken: owned.row.is_some(),
        read_at: owned.read_at,
    })
}

/// Tries to take the lease `target` for `owner`, and returns whether `owner` now has the lease.
///
/// The function reads the row first, so that standbys write nothing. If several processes find the lease free, the
/// conditional UPDATE chooses one of them. If the row is missing, the primary key lets only one of their INSERTs
/// succeed.
pub(crate) async fn acquire(
    store: &SeaOrm,
    target: &str,
    owner: Uuid,
    length: Duration,
) -> Result<bool, StoreError> {
    let lease = &store.tables().lease;
    let now = store.now();
    let free = free(store);

    let sql =
        format!("SELECT CASE WHEN {free} THEN 1 ELSE 0 END AS free FROM {lease} WHERE name = ?");
    let is_free = store
        .fetch_one(ACQUIRE, store.sql(&sql, vec![target.into()]), |row| {
            row.get("free")
        })
        .await?;
    let length_ms = i64::try_from(length.as_millis()).unwrap_or(i64::MAX / 2000);
    match is_free {
        // The row is missing.
        None => {
            let until = store.later();
            let sql = format!(
                "INSERT INTO {lease} (name, owner, leased_until, lease_ms, holder, taken_at) \
                 VALUES (?, ?, {until}, ?, ?, {now})"
            );
            let values = vec![
                target.into(),
                owner.into(),
                duration_micros(length).into(),
                length_ms.into(),
                this_host().into(),
            ];
            if store
                .insert_new(ACQUIRE, store.sql(&sql, values), "name")
                .await?
            {
                return Ok(true);
            }
        }
        Some(true) => {}
        Some(false) => return Ok(false),
    }
    let until = store.later();
    // After a lost connection, the INSERT or this UPDATE can run twice. `OR owner = ?` recognises a first run that has
    // succeeded.
    let sql = format!(
        "UPDATE {lease} SET owner = ?, leased_until = {until}, lease_ms = ?, holder = ?, taken_at = {now}, per_minute = 0, \
         first_seq = 0 WHERE name = ? AND ({free} OR owner = ?)"
    );
    let values = vec![
        owner.into(),
        duration_micros(length).into(),
        length_ms.into(),
        this_host().into(),
        target.into(),
        owner.into(),
    ];
    let done = store.execute(ACQUIRE, store.sql(&sql, values)).await?;
    Ok(done.rows_affected() > 0)
}

/// Returns the UPDATE that renews `lease`. It changes no row if another process has taken the lease.
///
/// An expired lease can still be renewed if no other process has taken it, because no other leader has acted meanwhile.
pub(super) fn renew_statement(store: &SeaOrm, lease: &Lease, renewal: Renewal) -> Statement {
    let times_caught_up: i64 = match renewal {
        Renewal::Plain => 0,
        Renewal::CaughtUp => 1,
    };
    let sql = format!(
        "UPDATE {} SET leased_until = {}, per_minute = ?, first_seq = ?, times_caught_up = times_caught_up + ? \
         WHERE name = ? AND owner = ?",
        store.tables().lease,
        store.later()
    );
    let values = vec![
        duration_micros(lease.length).into(),
        i64::from(lease.per_minute).into(),
        lease.first_seq.into(),
        times_caught_up.into(),
        lease.target.as_str().into(),
        lease.owner.into(),
    ];
    store.sql(&sql, values)
}

/// Renews `lease`. Fails with [`Fenced`](StoreErrorKind::Fenced) if another process has taken the lease.
pub(crate) async fn renew(
    store: &SeaOrm,
    lease: &Lease,
    renewal: Renewal,
) -> Result<(), StoreError> {
    let done = store
        .execute(RENEW, renew_statement(store, lease, renewal))
        .await?;
    if done.rows_affected() == 0 {
        return Err(lost(RENEW));
    }
    Ok(())
}

/// Renews the lease of a process that transfers messages from a broker into a queue, and has found the broker empty.
/// The renewal adds one to the lease's `times_caught_up`. Concurrent calls share one UPDATE.
pub(crate) async fn renew_caught_up(store: &SeaOrm, lease: &Lease) -> Result<(), StoreError> {
    const LEASES: usize = 128;
    const PAUSE: Duration = Duration::from_millis(20);
    let new_batches = || Batches::new(LEASES, PAUSE, renew_all);
    let renewals = store.inner.renewals.get_or_init(new_batches);
    let request = CaughtUpLease {
        store: store.clone(),
        lease: lease.clone(),
    };
    match renewals.ask(request).await {
        Some(true) => Ok(()),
        // The shared UPDATE has failed, or has not renewed all its leases. A separate renewal shows whether this lease
        // is lost. That renewal leaves `times_caught_up` alone, because the shared UPDATE may have increased it
        // already.
        Some(false) => renew(store, lease, Renewal::Plain).await,
        None => renew(store, lease, Renewal::CaughtUp).await,
    }
}

/// Renews several leases with one statement. Returns one result per lease: all are `true` if every lease was renewed,
/// and otherwise all are `false`.
async fn renew_all(leases: Vec<CaughtUpLease>) -> Vec<bool> {
    let Some(CaughtUpLease { store, .. }) = leases.first() else {
        return Vec::new();
    };
    let mut values: Vec<Value> = padded(&leases)
        .map(|request| request.lease.target.as_str().into())
        .collect();
    let list = binds(values.len());
    // No two leases have the same owner, so a list of names and a list of owners match the same rows as a list of pairs.
    values.extend(padded(&leases).map(|request| Value::from(request.lease.owner)));
    let sql = format!(
        "UPDATE {}{} SET leased_until = {}, times_caught_up = times_caught_up + 1 WHERE name IN ({list}) AND owner IN ({list})",
        store.tables().lease,
        store.dialect().by_primary_key(),
        store
            .dialect()
            .add_micros(&store.now(), "(1000 * lease_ms)")
    );
    let done = store.execute(RENEW, store.sql(&sql, values)).await;
    let all_renewed = done.is_ok_and(|done| done.rows_affected() == leases.len() as u64);
    vec![all_renewed; leases.len()]
}

pub(super) fn lost(operation: &'static str) -> StoreError {
    refused(
        StoreErrorKind::Fenced,
        operation,
        "another process has taken the lease",
    )
}

/// Frees `lease`, so that a standby need not wait until the lease expires.
pub(super) async fn release(store: &SeaOrm, lease: &Lease) -> Result<(), StoreError> {
    let sql = format!(
        "UPDATE {} SET owner = NULL, leased_until = {} WHERE name = ? AND owner = ?",
        store.tables().lease,
        store.now()
    );
    let values = vec![lease.target.as_str().into(), lease.owner.into()];
    store
        .execute(RELEASE, store.sql(&sql, values))
        .await
        .map(drop)
}
