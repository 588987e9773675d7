//! Lists and counts the dead letters of a service.

use outbox_core::{
    Bytes, Envelope,
    broker::{DeadLetter, DeadReason, MessageQuery, SearchResult},
    error::StoreError,
    wire,
};
use sea_orm::DbErr;
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        index_scan::{count_limit, unindexed},
        page,
        rows::SqlRow,
    },
    queue::{message, prefilter},
};

const LIST: &str = "list dead letters";
/// The largest number of letters in one page.
const PAGE: usize = 256;
/// The most letters that a search returns.
const MAX_FOUND: usize = 1000;
/// The number of the latest letters that a search for an ordering key covers. The headers have no index.
const SEARCHED_FOR_KEY: u64 = 100_000;
/// The same for the effects of a message, which each view of that message searches.
const SEARCHED_FOR_EFFECTS: u64 = 10_000;

/// Returns the columns that [`letter`] reads.
pub(crate) fn columns(store: &SeaOrm) -> Fragment {
    let first_failed_at = store.micros("first_failed_at");
    let dead_at = store.micros("dead_at");
    sql!(
        "{message::columns(store)}, number, consumer, reason, error, first_error, attempts, deliveries, replays, \
         {first_failed_at} AS first_failed, {dead_at} AS died"
    )
}

/// Reads a letter and its number.
pub(crate) fn letter(store: &SeaOrm, row: SqlRow<'_>) -> Result<(u64, DeadLetter), DbErr> {
    let stored = message::read(row)?;
    let consumer: String = row.get("consumer")?;
    let letter = DeadLetter {
        consumer: store
            .service
            .unqualify(&consumer)
            .unwrap_or(&consumer)
            .to_owned(),
        origin: stored.origin,
        message: stored.message,
        reason: DeadReason::from_name(&row.get::<String>("reason")?)
            .unwrap_or(DeadReason::Rejected),
        error: row.get("error")?,
        first_error: row.get("first_error")?,
        attempts: row.get("attempts")?,
        deliveries: row.get("deliveries")?,
        replays: row.get("replays")?,
        first_failed_at: row.get("first_failed")?,
        dead_at: row.get("died")?,
    };
    Ok((row.get("number")?, letter))
}

/// Returns the SQL after `FROM` for the service's letters in `state` that meet `condition`.
fn own_letters(store: &SeaOrm, state: &'static str, condition: &Fragment) -> Fragment {
    let is_own = store.service.owns("service");
    sql!("{store.tables().dead_letter} WHERE {is_own} AND state = '{state}' AND {condition}")
}

/// Reads a page of at most `most` of the service's letters in `state` that meet `condition`. The condition can end with
/// `ORDER BY`.
async fn select(
    store: &SeaOrm,
    state: &'static str,
    condition: Fragment,
    most: usize,
) -> Result<Vec<(u64, DeadLetter)>, StoreError> {
    let letters = own_letters(store, state, &condition);
    let limit = page::limit(store, LIST, &letters, most.min(PAGE)).await?;
    let select = sql!("SELECT {columns(store)} FROM {letters} LIMIT {limit}");
    store
        .fetch(LIST, store.statement(select), |row| letter(store, row))
        .await
}

/// Reads up to [`MAX_FOUND`] letters without their payloads. `letters` is the SQL after `FROM`.
async fn select_heads(
    store: &SeaOrm,
    letters: Fragment,
) -> Result<Vec<(u64, DeadLetter)>, StoreError> {
    let columns = message::without_payload(columns(store));
    let select = sql!("SELECT {columns} FROM {letters} LIMIT {MAX_FOUND}");
    store
        .fetch(LIST, store.statement(select), |row| letter(store, row))
        .await
}

/// Lists one page of the dead letters whose numbers are above `after`, in the order of their numbers.
pub(crate) async fn list(
    store: &SeaOrm,
    consumer: Option<&str>,
    after: u64,
    limit: usize,
) -> Result<Vec<(u64, DeadLetter)>, StoreError> {
    let of_consumer = consumer
        .map(|consumer| sql!(" AND consumer = ${store.service.qualify(consumer)}"))
        .unwrap_or_default();
    let page = sql!("number > ${after}{of_consumer} ORDER BY number");
    select(store, "dead", page, limit).await
}

/// Lists one page of the letters that are being replayed, as [`list`] does.
pub(crate) async fn list_replaying(
    store: &SeaOrm,
    after: u64,
) -> Result<Vec<(u64, DeadLetter)>, StoreError> {
    // The message of a letter without this time is in its consumer's queue, and is found there.
    let is_outside_queue = unindexed(&sql!("replay_at IS NOT NULL"));
    select(
        store,
        "replaying",
        sql!("number > ${after} AND {is_outside_queue} ORDER BY number"),
        PAGE,
    )
    .await
}

/// Returns the condition for the service's letters in `state`, for a query that another index should serve.
pub(crate) fn is_own_unindexed(store: &SeaOrm, state: &'static str) -> Fragment {
    let is_own = store.service.owns("service");
    unindexed(&sql!("{is_own} AND state = '{state}'"))
}

/// Finds the letters of the message `id` that are in `state`, the latest first. Their payloads are left out.
pub(crate) async fn heads_of_message(
    store: &SeaOrm,
    state: &'static str,
    id: Uuid,
) -> Result<Vec<(u64, DeadLetter)>, StoreError> {
    // With `ORDER BY number`, the planner could read the whole primary key.
    let letters = sql!(
        "{store.tables().dead_letter} WHERE message_id = ${id} AND {is_own_unindexed(store, state)}"
    );
    let mut found = select_heads(store, letters).await?;
    found.sort_by_key(|(number, _)| std::cmp::Reverse(*number));
    Ok(found)
}

/// Finds the latest letters in `state` that may match `wanted`, without their payloads. A search by a header can return letters
/// that do not match.
pub(crate) async fn search(
    store: &SeaOrm,
    state: &'static str,
    wanted: &MessageQuery,
) -> Result<SearchResult<(u64, DeadLetter)>, StoreError> {
    let mut result = SearchResult::default();
    if let MessageQuery::Id(id) = wanted {
        result.messages = heads_of_message(store, state, *id).await?;
    } else {
        let searched = match wanted {
            MessageQuery::Key(_) => SEARCHED_FOR_KEY,
            _ => SEARCHED_FOR_EFFECTS,
        };
        let omitted = number_before_latest(store, state, searched).await?;
        result.gaps.extend(
            omitted.map(|_| format!("only the latest {searched} {state} letters were searched")),
        );
        let may_match = prefilter::of(wanted);
        let latest = sql!("number > ${omitted.unwrap_or(0)} AND {may_match} ORDER BY number DESC");
        result.messages = select_heads(store, own_letters(store, state, &latest)).await?;
    }
    if result.messages.len() == MAX_FOUND {
        let gap =
            format!("the search of the {state} letters has stopped after {MAX_FOUND} matches");
        result.gaps.push(gap);
    }
    Ok(result)
}

/// Returns the highest number of a letter in `state` that is not among the latest `count`.
async fn number_before_latest(
    store: &SeaOrm,
    state: &'static str,
    count: u64,
) -> Result<Option<u64>, StoreError> {
    let is_own = store.service.owns("service");
    let select = sql!(
        "SELECT number FROM {store.tables().dead_letter} WHERE {is_own} AND state = '{state}' \
         ORDER BY number DESC LIMIT 1 OFFSET {count}"
    );
    store
        .fetch_one(LIST, store.statement(select), |row| row.get("number"))
        .await
}

pub(crate) async fn get(store: &SeaOrm, number: u64) -> Result<Option<DeadLetter>, StoreError> {
    let mut found = select(store, "dead", sql!("number = ${number}"), 1).await?;
    Ok(found.pop().map(|(_, letter)| letter))
}

/// Lists up to one page of dead letters, the latest first.
pub(crate) async fn latest(
    store: &SeaOrm,
    limit: usize,
) -> Result<Vec<(u64, DeadLetter)>, StoreError> {
    let page = sql!("number > 0 ORDER BY number DESC");
    select(store, "dead", page, limit).await
}

/// Counts the dead letters. The count stops at a limit, because each runtime repeats it every few seconds.
pub(crate) async fn count(store: &SeaOrm) -> Result<u64, StoreError> {
    let table = &store.tables().dead_letter;
    let by_service = store.dialect().by_index(table, "service");
    let is_own = store.service.owns("service");
    let select = sql!(
        "SELECT COUNT(*) AS count FROM (\
           SELECT number FROM {table}{by_service} WHERE {is_own} AND state = 'dead' \
           ORDER BY number DESC {count_limit(store)}\
         ) AS latest"
    );
    let count = store.fetch_one(LIST, store.statement(select), |row| row.get("count"));
    Ok(count.await?.unwrap_or(0))
}

/// Counts those of the dead letters `numbers` that block their keys in the queues of their consumers.
pub(crate) async fn count_blocking(store: &SeaOrm, numbers: &[u64]) -> Result<u64, StoreError> {
    let blocks = unindexed(&sql!("state = 'dead' AND blocking_seq IS NOT NULL"));
    let mut count = 0;
    for page in numbers.chunks(PAGE) {
        let select = sql!(
            "SELECT 1 FROM {store.tables().dead_letter} WHERE number IN ({Fragment::list(padded(page))}) AND {blocks}"
        );
        count += store.query(LIST, store.statement(select)).await?.len() as u64;
    }
    Ok(count)
}

/// Parses the message of a letter. Returns `None` if its headers are invalid.
///
/// The id comes from the letter's row, because the handler's `id` function can have replaced the id in the headers.
pub(crate) fn envelope(letter: &DeadLetter) -> Option<Envelope<Bytes>> {
    let mut envelope = wire::incoming(&letter.message, letter.origin.stored_at).ok()?;
    envelope.id = letter.message.id.unwrap_or(envelope.id);
    Some(envelope)
}
