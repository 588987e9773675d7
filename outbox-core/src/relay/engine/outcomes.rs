//! Defines the results that the engine waits for: the broker's answers, and the outcomes of statements.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use tokio::time::Instant;

use super::running::StatementKind;
use crate::{
    broker::{PublishAck, PublishFailure},
    error::StoreError,
    relay::{requeue::HeldSearch, scheduler::PendingMove, skip::ReadStart},
    store::{ConfirmedRow, HeldSummary, OutboxRow, WatermarkProbe, WriteOutcome},
};

/// The most rows of one stream that one statement deletes from `outbox_confirmed`, the table of `keep_confirmed`.
pub(super) const PRUNE_ROWS: u32 = 10_000;

/// The broker's answer for rows in flight.
pub(super) enum BrokerAnswer {
    /// The publisher has answered for one row.
    Published {
        seq: i64,
        result: Result<PublishAck, PublishFailure>,
    },
    /// The queue writer has answered for several rows that it was given together. `run` has their `seq` values: those
    /// of a row and of the next rows with the same ordering key.
    Written {
        run: Vec<i64>,
        result: Result<WriteOutcome, PublishFailure>,
    },
}

/// The result of a statement's task, with the inputs that the engine needs to apply the result.
pub(super) enum StatementOutcome {
    Read(ReadOutcome),
    /// A move of rows to `outbox_held` has ended. A failed move back to the outbox also has this outcome, with empty
    /// `moves`. In both cases, an error leaves open which table has the rows.
    Moved {
        moves: Vec<PendingMove>,
        result: Result<(), StoreError>,
    },
    Deleted {
        rows: Vec<ConfirmedRow>,
        /// How many of `rows` the statement has found in the outbox and removed.
        result: Result<u64, StoreError>,
    },
    Searched {
        search: HeldSearch,
        result: Result<FoundHeldRows, StoreError>,
    },
    Renewed {
        sent_at: Instant,
        result: Result<(), StoreError>,
    },
    WatermarkProbed(Result<Option<WatermarkProbe>, StoreError>),
    Pruned(Result<PrunedEvents, StoreError>),
}

impl StatementOutcome {
    pub(super) const fn kind(&self) -> StatementKind {
        match self {
            Self::Read(_) | Self::Moved { .. } => StatementKind::ReadOrMove,
            Self::Deleted { .. } => StatementKind::Deletion,
            Self::Searched { .. } => StatementKind::Search,
            Self::Renewed { .. } => StatementKind::Renewal,
            Self::WatermarkProbed(_) => StatementKind::WatermarkProbe,
            Self::Pruned(_) => StatementKind::Pruning,
        }
    }
}

pub(super) struct ReadOutcome {
    pub(super) start: ReadStart,
    pub(super) source: RowSource,
    /// The `seq` values of the rows that were moved from `outbox_held` back to the outbox just before the read.
    pub(super) requeued: HashSet<i64>,
    pub(super) result: Result<ReadRows, StoreError>,
}

/// The place from which the store has taken the rows of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RowSource {
    /// The store has queried the outbox's table.
    Table,
    /// The database had sent the rows to the store, by logical replication.
    Replication,
}

pub(super) struct ReadRows {
    pub(super) rows: Vec<OutboxRow>,
    /// For each ordering key in `rows`, the lowest `seq` of that key in `outbox_held`. Rows with a higher `seq` must
    /// wait for that held row. A key without held rows has no entry.
    pub(super) lowest_held: HashMap<String, i64>,
    /// The rows that need not wait, although their key has an earlier held row.
    pub(super) passing: HashSet<i64>,
}

pub(super) struct FoundHeldRows {
    pub(super) rows: Vec<HeldSummary>,
    /// The time until the next held row is due. Only a search for due rows asks for this time.
    pub(super) next_due: Option<Duration>,
}

#[derive(Default)]
pub(super) struct PrunedEvents {
    pub(super) rows: u64,
    pub(super) unchecked_streams: Vec<UncheckedStream>,
}

/// A stream that could not be checked for lost events. Its old rows stay in `outbox_confirmed`, because the relay may
/// have to publish them again.
pub(super) struct UncheckedStream {
    pub(super) name: String,
    pub(super) reason: String,
}
