//! Claims record the messages that a consumer has read from its queue and has not settled.
//!
//! | state | the message |
//! |---|---|
//! | `active` | is delivered (again) at `due_at`, unless it is settled before that time |
//! | `blocked` | waits for other messages of its key or tenant |
//! | `dead` | is a dead letter, and the later messages of its key wait for it |

use std::time::Duration;

use outbox_core::broker::DeliveryMode;
use sea_orm::Statement;

use super::{
    consumer_queue::Queue,
    saga_mark::SagaMark,
    watermark::{look_up, own_row},
};
use crate::db::{
    Db,
    clock::duration_micros,
    dialect::{Column, Fragment, Items, SqlPiece, sql},
};

/// The columns that tie a claim to its [chain](super::delivery::chain).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChainLink {
    pub(crate) chain: i64,
    /// The hash that is equal for messages that can replace each other. A replay has none. A saga's message has a
    /// [`SagaMark`] instead.
    pub(crate) job_hash: Option<i64>,
}

/// A row to insert into `outbox_queue_claim`.
pub(crate) struct Claim<'a> {
    queue: &'a str,
    seq: i64,
    /// The microseconds until the message is delivered (again). The field is `None` for a blocked message.
    due_in: Option<i64>,
    /// The time for which the message takes a [slot](super::delivery::slots), if it takes one.
    runs_for: Option<Duration>,
    deliveries: i64,
    link: Option<ChainLink>,
}

impl<'a> Claim<'a> {
    /// Returns the claim of a message that waits for other messages of its chain.
    pub(crate) const fn blocked(queue: &'a str, seq: i64) -> Self {
        Self {
            queue,
            seq,
            due_in: None,
            runs_for: None,
            deliveries: 0,
            link: None,
        }
    }

    /// Returns the claim of a message that any process can fetch now.
    ///
    /// The claim has been due for a microsecond. So it precedes the claims that are released afterwards, also while the
    /// clock of a test stands still.
    pub(crate) const fn ready(queue: &'a str, seq: i64) -> Self {
        Self {
            due_in: Some(-1),
            ..Self::blocked(queue, seq)
        }
    }

    /// Returns the claim of a first delivery. Unless the message is settled, it is delivered again after `ack_wait`.
    pub(crate) fn active(queue: &'a str, seq: i64, ack_wait: Duration) -> Self {
        Self {
            due_in: Some(duration_micros(ack_wait)),
            deliveries: 1,
            ..Self::blocked(queue, seq)
        }
    }

    /// Returns an [active](Self::active) claim, which also takes a slot if the consumer has slots.
    pub(crate) fn delivered(queue: &'a Queue, seq: i64) -> Self {
        Self {
            runs_for: match queue.mode {
                DeliveryMode::Plain | DeliveryMode::Ordered => None,
                _ => Some(queue.ack_wait),
            },
            ..Self::active(&queue.name, seq, queue.ack_wait)
        }
    }

    pub(crate) const fn in_chain(mut self, link: Option<ChainLink>) -> Self {
        self.link = link;
        self
    }

    const fn state(&self) -> &'static str {
        match self.due_in {
            Some(_) => "active",
            None => "blocked",
        }
    }
}

/// Returns the statements that insert `claims`.
pub(crate) fn inserts(store: &Db, claims: &[Claim<'_>]) -> Vec<Statement> {
    let dialect = store.dialect();
    // `Items::Numbers` cannot carry NULL, so 0 stands for "no time" and for "no hash".
    let or_null = |number: &Fragment| sql!("NULLIF({number}, 0)");
    let later = |micros: &Fragment| store.later(or_null(micros));
    let any_is_linked = claims.iter().any(|claim| claim.link.is_some());
    let any_takes_slot = claims.iter().any(|claim| claim.runs_for.is_some());
    let mut rest = claims;
    let mut statements = Vec::new();
    while !rest.is_empty() {
        let (chunk, next) = rest.split_at(dialect.insert_chunk_size(rest.len()));
        let texts = |text: fn(&Claim<'_>) -> String| Items::Texts(chunk.iter().map(text).collect());
        let numbers =
            |number: fn(&Claim<'_>) -> i64| Items::Numbers(chunk.iter().map(number).collect());
        let due_times = numbers(|claim| claim.due_in.unwrap_or(0));
        let mut columns = vec![
            Column::new("queue", texts(|claim| claim.queue.to_owned())),
            Column::new("seq", numbers(|claim| claim.seq)),
            Column::around("due_at", due_times, later),
            Column::new("deliveries", numbers(|claim| claim.deliveries)),
            Column::new("state", texts(|claim| claim.state().to_owned())),
        ];
        if any_is_linked {
            let chains = numbers(|claim| claim.link.map_or(0, |link| link.chain));
            let jobs = numbers(|claim| claim.link.and_then(|link| link.job_hash).unwrap_or(0));
            columns.push(Column::around("chain", chains, or_null));
            columns.push(Column::around("job_hash", jobs, or_null));
        }
        if any_takes_slot {
            let times = numbers(|claim| claim.runs_for.map_or(0, duration_micros));
            columns.push(Column::around("running_until", times, later));
        }
        let table = &store.tables().queue_claim;
        statements.push(dialect.insert(table, &columns, chunk.len()));
        rest = next;
    }
    statements
}

/// Returns the statement that applies the SQL assignments `changes` to the claims `seqs` that meet `condition`.
fn update(
    queue: &Queue,
    seqs: &[i64],
    changes: impl SqlPiece,
    condition: impl SqlPiece,
) -> Statement {
    let has_seq = queue.has_seq(seqs);
    let claims = &queue.store.tables().queue_claim;
    let sql = sql!("UPDATE {claims} SET {changes} WHERE {has_seq} AND {condition}");
    queue.store.statement(sql)
}

/// Returns the SQL assignments that keep a claim, and its slot, for this process during the next ack wait.
fn for_ack_wait(queue: &Queue) -> Fragment {
    let store = &queue.store;
    let ack_wait = duration_micros(queue.ack_wait);
    let until = store.later(ack_wait);
    match queue.mode {
        DeliveryMode::Plain | DeliveryMode::Ordered => sql!("due_at = {until}"),
        _ => sql!("due_at = {until}, running_until = {until}"),
    }
}

/// Returns the statement that delivers due or blocked claims to this process.
pub(crate) fn deliver(queue: &Queue, seqs: &[i64]) -> Statement {
    let mut changes = sql!("state = 'active', deliveries = deliveries + 1, {for_ack_wait(queue)}");
    if queue.orders_sagas() {
        let has_waited = SagaMark::awaits_start("job_hash");
        changes = sql!("{changes}, job_hash = CASE WHEN {has_waited} THEN NULL ELSE job_hash END");
    }
    update(queue, seqs, &changes, "state <> 'dead'")
}

/// Returns the statement that turns blocked claims into first deliveries. It skips a claim that is no longer blocked.
pub(crate) fn deliver_blocked(queue: &Queue, seqs: &[i64]) -> Statement {
    let changes = sql!("state = 'active', deliveries = 1, {for_ack_wait(queue)}");
    update(queue, seqs, &changes, "state = 'blocked'")
}

/// Returns the statement of a heartbeat, which starts the ack wait of a claim again. It skips a claim that has another
/// number of `deliveries`.
pub(crate) fn extend(queue: &Queue, seq: i64, deliveries: u64) -> Statement {
    queue.store.statement(sql!(
        "UPDATE {queue.store.tables().queue_claim} SET {for_ack_wait(queue)} \
         WHERE {queue.has_seq(&[seq])} AND state = 'active' AND deliveries = ${deliveries}"
    ))
}

const BLOCK: &str = "state = 'blocked', due_at = NULL, running_until = NULL";

/// Returns the statement that blocks active claims.
pub(crate) fn block(queue: &Queue, seqs: &[i64]) -> Statement {
    update(queue, seqs, BLOCK, "state = 'active'")
}

/// Works like [`block`] for claims whose delivery was counted, and does not happen after all.
pub(crate) fn block_undelivered(queue: &Queue, seqs: &[i64]) -> Statement {
    let changes = sql!("{BLOCK}, deliveries = deliveries - 1");
    update(queue, seqs, &changes, "state = 'active'")
}

/// Returns the statement that makes blocked claims due now, so that any process can fetch their messages.
pub(crate) fn release(queue: &Queue, seqs: &[i64]) -> Statement {
    let changes = sql!("state = 'active', due_at = {queue.store.now()}");
    update(queue, seqs, &changes, "state = 'blocked'")
}

/// Returns the statement that marks a claim as waiting for the start of the saga with this `mark`, and makes it due after
/// `delay`.
pub(crate) fn await_start(queue: &Queue, seq: i64, mark: SagaMark, delay: Duration) -> Statement {
    let store = &queue.store;
    let delay = duration_micros(delay);
    let due_at = store.later(delay);
    let changes = sql!("due_at = {due_at}, running_until = NULL, job_hash = {mark.of_waiting()}");
    update(queue, &[seq], &changes, "state = 'active'")
}

/// Returns the statement that makes the claims due now that wait for the start of their saga.
pub(crate) fn end_wait_for_start(queue: &Queue, seqs: &[i64]) -> Statement {
    let changes = sql!("due_at = {queue.store.now()}, job_hash = NULL");
    let is_waiting = SagaMark::awaits_start("job_hash");
    let condition = sql!("state = 'active' AND {is_waiting}");
    update(queue, seqs, &changes, &condition)
}

/// Returns the SQL condition for a claim whose message takes a slot. A claim that was returned to its queue is due,
/// and takes none.
pub(crate) fn is_running(store: &Db) -> Fragment {
    let now = store.statement_time();
    sql!("running_until > {now} AND due_at > {now}")
}

/// Returns the SQL after `FROM` that selects a queue's claims in `state`.
pub(crate) fn in_state(queue: &Queue, state: &'static str) -> Fragment {
    let store = &queue.store;
    let dialect = store.dialect();
    let claims = &store.tables().queue_claim;
    let by_due = dialect.by_index(claims, "due");
    sql!("{claims}{by_due} WHERE {dialect.claims_in(&queue.name, state)}")
}

/// Returns the SQL after `FROM` that selects a queue's due claims.
pub(crate) fn due(queue: &Queue) -> Fragment {
    let store = &queue.store;
    let active = in_state(queue, "active");
    sql!(
        "{active} AND due_at >= (SELECT low_due_at FROM {look_up(queue)}) AND due_at <= {store.statement_time()}"
    )
}

/// Returns a subquery for the earliest due time of a queue's active claims, in microseconds since 1970.
/// It reads [`own_row`].
pub(crate) fn first_due(queue: &Queue) -> Fragment {
    let store = &queue.store;
    let earliest = store.micros("MIN(due_at)");
    let active = in_state(queue, "active");
    // `low_due_at` lets the search skip the index entries of deleted claims. The subquery uses `MIN` instead of
    // `ORDER BY due_at LIMIT 1`, with which MySQL ignores that bound when its statistics say that the table is empty.
    sql!(
        "(SELECT {earliest} FROM {active} AND due_at >= (SELECT low_due_at FROM {own_row(queue)}))"
    )
}
