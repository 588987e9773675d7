//! Claims record the messages that a consumer has read from its queue and has not settled.
//!
//! | state | the message |
//! |---|---|
//! | `active` | is delivered (again) at `due_at`, unless it is settled before that time |
//! | `blocked` | waits for an earlier message of its key |
//! | `dead` | is a dead letter, and the later messages of its key wait for it |

use std::time::Duration;

use sea_orm::Statement;

use super::watermark::low_due_at;
use crate::db::{
    Db,
    clock::duration_micros,
    dialect::{Column, Items},
};

/// A row to insert into `outbox_queue_claim`.
pub(crate) struct Claim<'a> {
    queue: &'a str,
    seq: i64,
    /// The time until the message is delivered again. It is `None` for a blocked message.
    due_in: Option<Duration>,
    /// The message's [chain](super::delivery::ordering::chain), or zero if the message has no chain.
    chain: i64,
}

impl<'a> Claim<'a> {
    /// Returns the claim of a first delivery. Unless the message is settled, it is delivered again after `ack_wait`.
    pub(crate) const fn active(queue: &'a str, seq: i64, ack_wait: Duration) -> Self {
        Self {
            queue,
            seq,
            due_in: Some(ack_wait),
            chain: 0,
        }
    }

    /// Returns the claim of a message that waits for an earlier message of its key.
    pub(crate) const fn blocked(queue: &'a str, seq: i64) -> Self {
        Self {
            queue,
            seq,
            due_in: None,
            chain: 0,
        }
    }

    pub(crate) fn in_chain(mut self, chain: Option<i64>) -> Self {
        self.chain = chain.unwrap_or_default();
        self
    }

    const fn state(&self) -> &'static str {
        match self.due_in {
            Some(_) => "active",
            None => "blocked",
        }
    }

    const fn deliveries(&self) -> i64 {
        match self.due_in {
            Some(_) => 1,
            None => 0,
        }
    }
}

/// Returns the statements that insert `claims`.
pub(crate) fn inserts(store: &Db, claims: &[Claim<'_>]) -> Vec<Statement> {
    let dialect = store.dialect();
    // `Items::Numbers` cannot carry NULL, so -1 stands for "no due time", and 0 for "no chain".
    let due_at = dialect.add_micros(&store.now(), "NULLIF(?, -1)");
    let has_chains = claims.iter().any(|claim| claim.chain != 0);
    let mut rest = claims;
    let mut statements = Vec::new();
    while !rest.is_empty() {
        let (chunk, later) = rest.split_at(dialect.insert_chunk_size(rest.len()));
        let texts = |text: fn(&Claim<'_>) -> String| Items::Texts(chunk.iter().map(text).collect());
        let numbers =
            |number: fn(&Claim<'_>) -> i64| Items::Numbers(chunk.iter().map(number).collect());
        let mut columns = vec![
            Column::new("queue", texts(|claim| claim.queue.to_owned())),
            Column::new("seq", numbers(|claim| claim.seq)),
            Column::with(
                "due_at",
                due_at.as_str(),
                numbers(|claim| claim.due_in.map_or(-1, duration_micros)),
            ),
            Column::new("deliveries", numbers(|claim| claim.deliveries())),
            Column::new("state", texts(|claim| claim.state().to_owned())),
        ];
        if has_chains {
            let chains = numbers(|claim| claim.chain);
            columns.push(Column::with("chain", "NULLIF(?, 0)", chains));
        }
        let table = &store.tables().queue_claim;
        statements.push(dialect.insert(table, &columns, chunk.len()));
        rest = later;
    }
    statements
}

/// Returns the SQL after `FROM` that selects a queue's claims in `state`, as `c`. Its parameter is the queue's name.
pub(crate) fn in_state(store: &Db, state: &str) -> String {
    let dialect = store.dialect();
    let claims = &store.tables().queue_claim;
    let by_due = dialect.by_index(claims, "due");
    format!("{claims} AS c{by_due} WHERE {}", dialect.claims_in(state))
}

/// Returns a subquery for the earliest due time of a queue's active claims, in microseconds since 1970.
///
/// Both parameters of the subquery are the queue's name.
pub(crate) fn first_due(store: &Db) -> String {
    // `low_due_at` lets the search skip the index entries of deleted claims. The subquery uses `MIN` instead of
    // `ORDER BY due_at LIMIT 1`, with which MySQL ignores that bound when its statistics say that the table is empty.
    format!(
        "(SELECT {} FROM {} AND due_at >= {})",
        store.micros("MIN(due_at)"),
        in_state(store, "active"),
        low_due_at(store)
    )
}
