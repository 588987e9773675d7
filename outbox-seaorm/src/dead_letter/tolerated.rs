//! Finds the dead letters that need an operator, among those that their consumers tolerate.
//!
//! Nobody has to discard tolerated letters, so there can be very many. Each query has an index that skips them.

use outbox_core::{broker::DeadReason, error::StoreError, store::Backlog};

use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, sql},
        index_scan::{count_limit, distinct, unindexed},
    },
};

const COUNT: &str = "count the unexpected dead letters";

/// The dead letters that no consumer tolerates.
pub(crate) struct UnexpectedLetters {
    /// The count stops at [`Backlog::COUNT_LIMIT`].
    pub(crate) count: u64,
    /// The number of the latest letter.
    pub(crate) latest: u64,
}

/// Counts the letters of other consumers than `tolerant`, and the letters that no handler has caused. Returns `None` if
/// there is no such letter.
pub(crate) async fn unexpected(
    store: &SeaOrm,
    tolerant: &[&str],
) -> Result<Option<UnexpectedLetters>, StoreError> {
    let table = &store.tables().dead_letter;
    let by_reason = store.dialect().by_index(table, "reason");
    let by_consumer = store.dialect().by_index(table, "consumer");
    let tolerant = Vec::from_iter(tolerant.iter().map(|name| store.service.qualify(name)));
    let reasons = DeadReason::ALL
        .into_iter()
        .filter(|reason| !reason.can_be_tolerated());
    let reasons = Fragment::join(reasons.map(|reason| sql!("'{reason}'")), ", ");
    let is_of_tolerant = sql!("state = 'dead' AND consumer IN ({Fragment::list(&tolerant)})");
    let mut parts = vec![sql!(
        "{table}{by_reason} WHERE reason IN ({reasons}) AND {unindexed(&is_of_tolerant)}"
    )];
    let all = sql!("{table}{by_consumer} WHERE consumer IS NOT NULL");
    for consumer in distinct(store, COUNT, "consumer", &all).await? {
        if store.service.unqualify(&consumer).is_some() && !tolerant.contains(&consumer) {
            parts.push(sql!(
                "{table}{by_consumer} WHERE consumer = ${consumer} AND state = 'dead' ORDER BY number DESC"
            ));
        }
    }

    let mut count = 0;
    let mut latest: Option<u64> = None;
    for rows in parts {
        let select = sql!(
            "SELECT COUNT(*) AS letters, MAX(number) AS latest FROM (SELECT number FROM {rows} {count_limit(store)}) AS found"
        );
        let counted = store.fetch_one(COUNT, store.statement(select), |row| {
            Ok((row.get::<u64>("letters")?, row.get("latest")?))
        });
        let (letters, latest_of_part) = counted.await?.unwrap_or_default();
        count += letters;
        latest = latest.max(latest_of_part);
    }
    Ok(latest.map(|latest| UnexpectedLetters {
        count: count.min(Backlog::COUNT_LIMIT),
        latest,
    }))
}
