//! Claims: messages that a consumer has read from its queue, and that are not settled.
//!
//! | state | means |
//! |---|---|
//! | `active` | the message is delivered at `due_at`, unless it is settled before |
//! | `blocked` | it waits for an earlier message of its key |
//! | `dead` | it is a dead letter, and later messages of its key wait for it |

use std::time::Duration;

use sea_orm::Statement;

use super::{consumer_queue::Queue, watermark::low_due_at};
use crate::db::{
    Db,
    clock::duration_micros,
    dialect::{Column, Items},
};

/// A message that the consumer has read from its queue.
pub(crate) struct Claim<'a> {
    queue: &'a str,
    seq: i64,
    /// When it is delivered again. `None` if it waits for an earlier message of its key.
    due_in: Option<Duration>,
    /// See [`chain`](super::ordering::chain). Zero if it has none.
    chain: i64,
}

impl<'a> Claim<'a> {
    /// A first delivery.
    pub(crate) const fn delivered(queue: &'a str, seq: i64, ack_wait: Duration) -> Self {
        Self {
            queue,
            seq,
            due_in: Some(ack_wait),
            chain: 0,
        }
    }

    /// A message of an ordered consumer, delivered or blocked.
    pub(crate) fn ordered(queue: &'a Queue, seq: i64, chain: Option<i64>, blocked: bool) -> Self {
        let mut claim = Self::delivered(&queue.name, seq, queue.ack_wait);
        claim.chain = chain.unwrap_or_default();
        claim.due_in = claim.due_in.filter(|_| !blocked);
        claim
    }
}

/// Statements that store claims.
pub(crate) fn claims(store: &Db, messages: &[Claim<'_>]) -> Vec<Statement> {
    let dialect = store.dialect();
    let due_at = dialect.add_micros(&store.now(), "NULLIF(?, -1)");
    let chained = messages.iter().any(|claim| claim.chain != 0);
    let mut rest = messages;
    let mut statements = Vec::new();
    while !rest.is_empty() {
        let (chunk, later) = rest.split_at(dialect.insert_chunk_size(rest.len()));
        let names = chunk.iter().map(|claim| claim.queue.to_owned());
        let numbers =
            |number: fn(&Claim<'_>) -> i64| Items::Numbers(chunk.iter().map(number).collect());
        let state = |claim: &Claim<'_>| claim.due_in.map_or("blocked", |_| "active").to_owned();
        let mut columns = vec![
            Column::new("queue", Items::Texts(names.collect())),
            Column::new("seq", numbers(|claim| claim.seq)),
            Column::with(
                "due_at",
                due_at.as_str(),
                numbers(|claim| claim.due_in.map_or(-1, duration_micros)),
            ),
            Column::new("deliveries", numbers(|claim| claim.due_in.is_some().into())),
            Column::new("state", Items::Texts(chunk.iter().map(state).collect())),
        ];
        if chained {
            let chains = numbers(|claim| claim.chain);
            columns.push(Column::with("chain", "NULLIF(?, 0)", chains));
        }
        let table = &store.tables().queue_claim;
        statements.push(dialect.insert(table, &columns, chunk.len()));
        rest = later;
    }
    statements
}

/// The text after `FROM` for the claims `c` of a queue in `state`. Its parameter is the queue's name.
pub(crate) fn in_state(store: &Db, state: &str) -> String {
    let (dialect, claims) = (store.dialect(), &store.tables().queue_claim);
    let by_due = dialect.by_index(claims, "due");
    format!("{claims} AS c{by_due} WHERE {}", dialect.claims_in(state))
}

/// The expression for the time when the first claim is due, in microseconds. Both its parameters are the queue's name.
pub(crate) fn first_due(store: &Db) -> String {
    // With `ORDER BY due_at LIMIT 1`, MySQL ignores the watermark when its statistics say that the table is empty.
    format!(
        "(SELECT {} FROM {} AND due_at >= {})",
        store.micros("MIN(due_at)"),
        in_state(store, "active"),
        low_due_at(store)
    )
}
