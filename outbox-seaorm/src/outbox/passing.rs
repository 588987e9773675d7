//! Finds the held rows that a later row of their ordering key has to wait for. `relay/passing.rs` in the core has the rules.

use std::collections::HashMap;

use outbox_core::{
    error::StoreError,
    store::{HeldReason, HeldSummary, PassedHeld},
};

use super::{
    ordering_key,
    requeue::{columns, held_by_key, summary},
    rows,
};
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        id_pages::MAX_IDS,
    },
};

const FIND: &str = "look for earlier rows that are held";

/// The held row for which the later events of an ordering key wait.
#[derive(Clone, Copy)]
pub(crate) struct BlockingRow {
    pub(crate) id: i64,
    pub(crate) reason: HeldReason,
    seq: Option<i64>,
}

/// A row of the outbox whose key has held rows.
struct LaterRow {
    seq: i64,
    key: String,
    service: Option<String>,
    /// Whether the first earlier row is a dead row of another service. This is `None` without an earlier row.
    follows_foreign_dead: Option<bool>,
}

/// Returns those of the outbox's rows `seqs` that no held row blocks.
pub(super) async fn find(
    store: &SeaOrm,
    target: &str,
    seqs: &[i64],
    subjects: &[String],
) -> Result<Vec<i64>, StoreError> {
    let outbox = store.outbox(target, FIND)?;
    let mut passing = Vec::new();
    let mut first_by_owner = HashMap::new();
    for page in seqs.chunks(MAX_IDS) {
        // A service's own dead row is usually the first, so its long backlog is not read.
        let select = sql!(
            "SELECT t.seq, t.ordering_key, t.service, (\
               SELECT CASE WHEN h.reason = 'dead' AND h.service <> t.service THEN 1 ELSE 0 END FROM {held_by_key(store)} \
               WHERE h.target = ${target} AND h.blocks_key = 1 AND h.ordering_key = t.ordering_key AND h.seq < t.seq\
               {without_subjects(subjects)} ORDER BY h.seq LIMIT 1\
             ) AS follows_foreign_dead FROM {outbox} AS t WHERE t.seq IN ({Fragment::list(padded(page))}){store.plan_hint()}"
        );
        let rows = store.fetch(FIND, store.statement(select), |row| {
            Ok(LaterRow {
                seq: row.get("seq")?,
                key: ordering_key::read(row)?.unwrap_or_default(),
                service: row.get("service")?,
                follows_foreign_dead: row
                    .get::<Option<i64>>("follows_foreign_dead")?
                    .map(|flag| flag == 1),
            })
        });
        for row in rows.await? {
            let blocker = match row.follows_foreign_dead {
                None => None,
                Some(false) => continue,
                Some(true) => {
                    let owner = (row.key, row.service);
                    let found = match first_by_owner.get(&owner) {
                        Some(known) => *known,
                        None => {
                            first(store, target, &owner.0, owner.1.as_deref(), subjects).await?
                        }
                    };
                    first_by_owner.insert(owner, found);
                    found.and_then(|first| first.seq)
                }
            };
            if blocker.is_none_or(|blocker| blocker > row.seq) {
                passing.push(row.seq);
            }
        }
    }
    Ok(passing)
}

/// Returns the first held row that blocks `key` for the events of `service`. The blocked rows of `subjects` do not count.
pub(crate) async fn first(
    store: &SeaOrm,
    target: &str,
    key: &str,
    service: Option<&str>,
    subjects: &[String],
) -> Result<Option<BlockingRow>, StoreError> {
    let [blocks_key, dead_blocks] = ["h", "d"].map(|alias| blocks(store, alias, target, key));
    let without_foreign = service.map(|service| {
        sql!(
            " AND (h.service IS NULL OR h.service NOT IN (\
               SELECT d.service FROM {store.tables().held} AS d \
               WHERE {dead_blocks} AND d.reason = 'dead' AND d.service <> ${service}))"
        )
    });
    let select = sql!(
        "SELECT h.id, h.reason, h.seq FROM {held_by_key(store)} WHERE {blocks_key}\
         {without_foreign.unwrap_or_default()}{without_subjects(subjects)} ORDER BY h.seq LIMIT 1"
    );
    let found = store.fetch_one(FIND, store.statement(select), |row| {
        Ok(BlockingRow {
            id: row.get("id")?,
            reason: rows::reason(row)?,
            seq: row.get("seq")?,
        })
    });
    found.await
}

/// Returns the next `limit` held rows of `key` after the number `seq`, without the `passed` rows.
pub(super) async fn behind(
    store: &SeaOrm,
    target: &str,
    key: &str,
    seq: i64,
    passed: &PassedHeld,
    limit: u32,
) -> Result<Vec<HeldSummary>, StoreError> {
    let PassedHeld { services, subjects } = passed;
    let blocks_key = blocks(store, "h", target, key);
    let mut wanted = sql!("{blocks_key} AND h.seq > ${seq}{without_subjects(subjects)}");
    if !services.is_empty() {
        let services = Fragment::list(padded(services));
        wanted = sql!("{wanted} AND (h.service IS NULL OR h.service NOT IN ({services}))");
    }
    let select = sql!(
        "SELECT {columns(store)} FROM {held_by_key(store)} WHERE {wanted} ORDER BY h.seq LIMIT ${limit}"
    );
    store.fetch(FIND, store.statement(select), summary).await
}

/// Returns the condition that the held row `alias` blocks `key`.
fn blocks(store: &SeaOrm, alias: &'static str, target: &str, key: &str) -> Fragment {
    let key = store.dialect().ordering_key(&ordering_key::parameter(key));
    sql!("{alias}.target = ${target} AND {alias}.blocks_key = 1 AND {alias}.ordering_key = {key}")
}

/// Returns the further condition that the held row `h` is no blocked row of one of `subjects`.
fn without_subjects(subjects: &[String]) -> Fragment {
    if subjects.is_empty() {
        return Fragment::default();
    }
    let subjects = Fragment::list(padded(subjects));
    sql!(" AND (h.reason <> 'blocked' OR h.subject NOT IN ({subjects}))")
}
