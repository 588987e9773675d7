//! Decides which rows pass the held rows of their ordering key. Two kinds of held rows can wait for days:
//!
//! | held rows | are passed by |
//! |---|---|
//! | a dead row, and the later rows of its service | the rows of other services. A row without a service belongs to all |
//! | the rows of an *unbound* subject, for which the broker has no queue | the rows of subjects that are not unbound |
//!
//! A search requeues a row by [`PassedRows`], and the read that follows checks it with [`find`]. Both must apply the same
//! rules, because the row would otherwise move between the tables without an end.

use std::collections::{HashMap, HashSet};

use super::circuits::Circuits;
use crate::{
    error::StoreError,
    store::{HeldReason, HeldSummary, OutboxRow, PassedHeld, RelayStore},
};

/// What the earlier held rows of its key mean for a held row.
pub(super) enum Turn {
    /// No earlier row keeps this row from being requeued.
    Now,
    /// The row stays, and later rows can pass it.
    Passed,
    /// The row stays, and so do all later rows.
    Never,
}

/// The held rows of one key that a search has passed so far.
#[derive(Default)]
pub(super) struct PassedRows {
    /// The services that have a dead row.
    services: HashSet<String>,
    pub(super) has_unbound: bool,
}

impl PassedRows {
    /// Takes the key's next row.
    pub(super) fn turn_of(&mut self, row: &HeldSummary, circuits: &Circuits) -> Turn {
        match &row.service {
            Some(service) if self.services.contains(service) => Turn::Passed,
            Some(service) if row.reason == HeldReason::Dead => {
                self.services.insert(service.clone());
                Turn::Passed
            }
            _ if self.has_unbound && waits_for_queue(row, circuits) => Turn::Passed,
            None if !self.services.is_empty() => Turn::Never,
            _ => Turn::Now,
        }
    }
}

/// Returns whether a held row waits for a queue in the broker.
pub(super) fn waits_for_queue(row: &HeldSummary, circuits: &Circuits) -> bool {
    row.reason == HeldReason::Blocked && circuits.is_unbound(&row.subject)
}

/// Returns the numbers of those `rows` that pass all earlier held rows of their keys.
pub(super) async fn find<S: RelayStore>(
    store: &S,
    target: &str,
    rows: &[OutboxRow],
    lowest_held: &HashMap<String, i64>,
    unbound: &[String],
) -> Result<HashSet<i64>, StoreError> {
    let is_behind = |row: &&OutboxRow| {
        let lowest = row.key.as_ref().and_then(|key| lowest_held.get(key));
        lowest.is_some_and(|lowest| *lowest < row.seq)
    };
    let behind = rows.iter().filter(is_behind);
    let (of_unbound, others): (Vec<_>, Vec<_>) =
        behind.partition(|row| unbound.contains(&row.subject));
    let mut passing = HashSet::new();
    // The rows of unbound subjects keep their order, for a consumer that is deployed later.
    for (rows, passed_subjects) in [(of_unbound, &[][..]), (others, unbound)] {
        if !rows.is_empty() {
            let seqs = Vec::from_iter(rows.iter().map(|row| row.seq));
            passing.extend(store.passing(target, &seqs, passed_subjects).await?);
        }
    }
    Ok(passing)
}

/// If a search has ended its `page` among the rows of one key, adds that key's later rows which can pass them. The next page
/// begins behind the key.
pub(super) async fn extend_page<S: RelayStore>(
    store: &S,
    target: &str,
    page: &mut Vec<HeldSummary>,
    unbound: &[String],
    limit: u32,
) -> Result<(), StoreError> {
    let can_be_passed =
        |row: &HeldSummary| row.reason == HeldReason::Dead || unbound.contains(&row.subject);
    let mut added = page.len();
    while added >= limit as usize
        && let Some(HeldSummary {
            key: Some(key),
            seq: Some(seq),
            ..
        }) = page.last()
    {
        let of_key = page
            .iter()
            .rev()
            .take_while(|row| row.key.as_ref() == Some(key));
        if !of_key.clone().take(added).any(can_be_passed) {
            break;
        }
        let dead = of_key.filter(|row| row.reason == HeldReason::Dead);
        let passed = PassedHeld {
            services: dead.filter_map(|row| row.service.clone()).collect(),
            subjects: unbound.to_vec(),
        };
        let more = store.held_behind(target, key, *seq, &passed, limit).await?;
        added = more.len();
        page.extend(more);
    }
    Ok(())
}
