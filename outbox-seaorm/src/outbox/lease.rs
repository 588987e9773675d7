//! The lease that makes one relay the leader. A transfer into a queue has one, too.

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
};

pub(super) const ACQUIRE: &str = "take a lease";
const RENEW: &str = "renew a lease";
const RELEASE: &str = "release a lease";

/// The condition that a lease can be taken.
fn free(store: &SeaOrm) -> String {
    let now = store.now();
    let far = store.dialect().add_micros(&now, "(2000 * lease_ms)");
    format!("(owner IS NULL OR leased_until <= {now} OR leased_until > {far})")
}

/// Whether a lease has an owner, by a query that the standbys of this process [share](SeaOrm::fetch_shared).
pub(crate) async fn is_taken(
    store: &SeaOrm,
    name: &str,
    after: Instant,
) -> Result<(bool, Instant), StoreError> {
    let sql = format!(
        "SELECT name FROM {} WHERE NOT {}",
        store.tables().lease,
        free(store)
    );
    let owned = store
        .fetch_shared(ACQUIRE, &sql, name, after, |_| Ok(()))
        .await?;
    Ok((owned.row.is_some(), owned.read_at))
}

/// Looks first, so that the standbys write nothing. What is taken is decided by the
/// conditional UPDATE, or by the primary key if there is no row yet.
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
    let seen = store
        .fetch_one(ACQUIRE, store.sql(&sql, vec![target.into()]), |row| {
            row.get("free")
        })
        .await?;
    let length_ms = i64::try_from(length.as_millis()).unwrap_or(i64::MAX / 2000);
    match seen {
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
    // These statements may run twice if a connection is lost.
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

/// A lease that ran out and that nobody has taken may be renewed: nothing happened meanwhile.
///
/// `caught_up` counts that the source of a transfer had no more messages.
pub(super) fn renewal(store: &SeaOrm, lease: &Lease, caught_up: bool) -> Statement {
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
        i64::from(caught_up).into(),
        lease.target.as_str().into(),
        lease.owner.into(),
    ];
    store.sql(&sql, values)
}

pub(crate) async fn renew(
    store: &SeaOrm,
    lease: &Lease,
    caught_up: bool,
) -> Result<(), StoreError> {
    match store
        .execute(RENEW, renewal(store, lease, caught_up))
        .await?
        .rows_affected()
    {
        0 => Err(lost(RENEW)),
        _ => Ok(()),
    }
}

/// Renews the lease of a transfer whose source has no more messages, and counts that. Concurrent calls share a statement.
pub(crate) async fn renew_caught_up(store: &SeaOrm, lease: &Lease) -> Result<(), StoreError> {
    const LEASES: usize = 128;
    const PAUSE: Duration = Duration::from_millis(20);
    let renewals = || Batches::new(LEASES, PAUSE, renew_all);
    let renewals = store.inner.renewals.get_or_init(renewals);
    match renewals.ask((store.clone(), lease.clone())).await {
        Some(true) => Ok(()),
        // Finds out whether this lease has failed, and why. It must not be counted twice.
        Some(false) => renew(store, lease, false).await,
        None => renew(store, lease, true).await,
    }
}

/// Each result says whether all leases were renewed.
async fn renew_all(leases: Vec<(SeaOrm, Lease)>) -> Vec<bool> {
    let Some((store, _)) = leases.first() else {
        return Vec::new();
    };
    let mut values: Vec<Value> = padded(&leases)
        .map(|(_, it)| it.target.as_str().into())
        .collect();
    let list = binds(values.len());
    // No two leases have the same owner, so two lists are as exact as pairs.
    values.extend(padded(&leases).map(|(_, it)| Value::from(it.owner)));
    let sql = format!(
        "UPDATE {}{} SET leased_until = {}, times_caught_up = times_caught_up + 1 WHERE name IN ({list}) AND owner IN ({list})",
        store.tables().lease,
        store.dialect().by_primary_key(),
        store
            .dialect()
            .add_micros(&store.now(), "(1000 * lease_ms)")
    );
    let done = store.execute(RENEW, store.sql(&sql, values)).await;
    vec![done.is_ok_and(|done| done.rows_affected() == leases.len() as u64); leases.len()]
}

pub(super) fn lost(operation: &'static str) -> StoreError {
    refused(
        StoreErrorKind::Fenced,
        operation,
        "another process has taken the lease",
    )
}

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
