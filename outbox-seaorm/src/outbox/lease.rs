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
use sea_orm::Statement;
use tokio::time::Instant;
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        batches::Batches,
        dialect::{Fragment, padded, sql},
        error::refused,
    },
    store::{CaughtUpLease, Renewal},
};

pub(super) const ACQUIRE: &str = "take a lease";
const RENEW: &str = "renew a lease";
const RELEASE: &str = "release a lease";

/// Returns the condition that a lease can be taken.
fn free(store: &SeaOrm) -> Fragment {
    let now = store.now();
    // A lease that ends more than twice its length ahead was written before the clock jumped back. `2000 * lease_ms` is
    // twice the length in microseconds.
    let far = store.later("(2000 * lease_ms)");
    sql!("(owner IS NULL OR leased_until <= {now} OR leased_until > {far})")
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
    let sql = sql!("SELECT name FROM {store.tables().lease} WHERE NOT {free(store)}");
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

    let sql = sql!(
        "SELECT CASE WHEN {free} THEN 1 ELSE 0 END AS free FROM {lease} WHERE name = ${target}"
    );
    let is_free = store
        .fetch_one(ACQUIRE, store.statement(sql), |row| row.get("free"))
        .await?;
    let length_ms = i64::try_from(length.as_millis()).unwrap_or(i64::MAX / 2000);
    match is_free {
        // The row is missing.
        None => {
            let until = store.after(length);
            let sql = sql!(
                "INSERT INTO {lease} (name, owner, leased_until, lease_ms, holder, taken_at) \
                 VALUES (${target}, ${owner}, {until}, ${length_ms}, ${this_host()}, {now})"
            );
            if store
                .insert_new(ACQUIRE, store.statement(sql), "name")
                .await?
            {
                return Ok(true);
            }
        }
        Some(true) => {}
        Some(false) => return Ok(false),
    }
    let until = store.after(length);
    // After a lost connection, the INSERT or this UPDATE can run twice. The test of `owner` recognises a first run that has
    // succeeded.
    let sql = sql!(
        "UPDATE {lease} SET owner = ${owner}, leased_until = {until}, lease_ms = ${length_ms}, holder = ${this_host()}, \
         taken_at = {now}, per_minute = 0, \
         first_seq = 0 WHERE name = ${target} AND ({free} OR owner = ${owner})"
    );
    let done = store.execute(ACQUIRE, store.statement(sql)).await?;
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
    let sql = sql!(
        "UPDATE {store.tables().lease} SET leased_until = {store.after(lease.length)}, per_minute = ${lease.per_minute}, \
         first_seq = ${lease.first_seq}, times_caught_up = times_caught_up + ${times_caught_up} \
         WHERE name = ${lease.target} AND owner = ${lease.owner}"
    );
    store.statement(sql)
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
    let names = Fragment::list(padded(&leases).map(|request| &request.lease.target));
    // No two leases have the same owner, so a list of names and a list of owners match the same rows as a list of pairs.
    let owners = Fragment::list(padded(&leases).map(|request| request.lease.owner));
    let until = store.later("(1000 * lease_ms)");
    let sql = sql!(
        "UPDATE {store.tables().lease}{store.dialect().by_primary_key()} \
         SET leased_until = {until}, times_caught_up = times_caught_up + 1 WHERE name IN ({names}) AND owner IN ({owners})"
    );
    let done = store.execute(RENEW, store.statement(sql)).await;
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
    let sql = sql!(
        "UPDATE {store.tables().lease} SET owner = NULL, leased_until = {store.now()} \
         WHERE name = ${lease.target} AND owner = ${lease.owner}"
    );
    store.execute(RELEASE, store.statement(sql)).await.map(drop)
}
