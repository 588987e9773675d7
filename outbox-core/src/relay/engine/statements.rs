//! Starts the statements of the engine that are due. Each statement runs in a separate task.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::join_all;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{
    Engine, EngineMode,
    deadlines::is_due,
    deletion::remove_confirmed,
    outcomes::{
        FoundHeldRows, PRUNE_ROWS, PrunedEvents, ReadOutcome, ReadRows, RowSource,
        StatementOutcome, UncheckedStream,
    },
    running::StatementKind,
};
use crate::{
    error::StoreError,
    relay::{
        loss_check::LossCheck,
        passing,
        requeue::HeldSearch,
        skip::{ReadExtent, ReadStart},
    },
    store::{HeldFrom, HeldSummary, Lease, OutboxRow, ReadQuery, RelayStore},
};

/// The most rows that one transaction moves to the held table.
const MAX_MOVED_ROWS: usize = 1000;
/// The usual time between two deletions. Without this pause, each event of steady traffic would cost a commit.
const DELETION_INTERVAL: Duration = Duration::from_millis(50);
/// A deletion starts before `DELETION_INTERVAL` has passed if this many confirmed rows wait for it.
const URGENT_DELETION_ROWS: usize = 500;

impl<S: RelayStore> Engine<S> {
    pub(super) fn start_statements(&mut self, now: Instant) {
        self.inform_requeuer(now);
        if is_due(self.store_retry_at, now) {
            self.store_retry_at = None;
        }
        self.start_renewal(now);
        self.start_deletion(now);
        self.start_move(now);
        self.start_search(now);
        self.admit_offered(now);
        self.start_read(now);
        self.start_watermark_probe(now);
        self.start_pruning(now);
    }

    /// Passes on to the requeuer what the scheduler has learned about held rows.
    fn inform_requeuer(&mut self, now: Instant) {
        if self.scheduler.take_walk_request() {
            self.requeuer.request_walk(now);
        }
        self.requeuer
            .add_freed_keys(self.scheduler.take_freed_keys());
        self.requeuer.is_walk_paused = self.scheduler.probes.has_requeued_rows();
        if let Some(due_at) = self.scheduler.take_next_retry_at() {
            self.requeuer.on_row_due_at(due_at);
        }
    }

    fn spawn(
        &mut self,
        kind: StatementKind,
        statement: impl Future<Output = StatementOutcome> + Send + 'static,
    ) {
        self.running.insert(kind);
        // With one type of future, tokio compiles its code for a task once.
        self.tasks.spawn(futures_util::FutureExt::boxed(statement));
    }

    fn start_renewal(&mut self, now: Instant) {
        if !is_due(self.renewal_due(), now) {
            return;
        }
        self.lease.per_minute = self.throughput.sample(self.scheduler.counts.published, now);
        self.lease.first_seq = self.skipped.first_seq(&self.scheduler.in_memory());
        let store = self.parts.store.clone();
        let lease = self.lease.clone();
        self.spawn(StatementKind::Renewal, async move {
            let result = store.renew(&lease).await;
            StatementOutcome::Renewed {
                sent_at: now,
                result,
            }
        });
    }

    fn start_deletion(&mut self, now: Instant) {
        let Some(due_at) = self.deletion_due() else {
            return;
        };
        if now < due_at && !self.is_deletion_urgent() {
            return;
        }
        self.next_deletion_at = now + DELETION_INTERVAL;
        let rows = self.scheduler.take_confirmed();
        let store = self.parts.store.clone();
        let target = self.lease.target.clone();
        let disposal = self.disposal();
        self.spawn(StatementKind::Deletion, async move {
            let result = remove_confirmed(&store, &target, disposal, &rows).await;
            StatementOutcome::Deleted { rows, result }
        });
    }

    /// Returns whether the confirmed rows are deleted now, before `DELETION_INTERVAL` has passed. That is the case if
    /// many rows wait, or if the engine needs the deletion before it can finish or has memory for another read.
    fn is_deletion_urgent(&self) -> bool {
        let blocks_progress =
            !self.scheduler.has_ready() && (self.mode == EngineMode::OneBatch || !self.has_room());
        self.scheduler.confirmed_len() >= URGENT_DELETION_ROWS || self.stopping || blocks_progress
    }

    /// Moves the rows that cannot be published now to the held table.
    pub(super) fn start_move(&mut self, now: Instant) {
        if !self.can_start(StatementKind::ReadOrMove) {
            return;
        }
        if !self.has_room() && !self.is_draining() && self.broker_down_since.is_none() {
            self.scheduler.make_room(now);
        }
        let moves = self.scheduler.take_moves(MAX_MOVED_ROWS);
        if moves.is_empty() {
            return;
        }
        let store = self.parts.store.clone();
        let lease = self.lease.clone();
        let on_dead_event = self.scheduler.on_dead_event;
        self.spawn(StatementKind::ReadOrMove, async move {
            let rows: Vec<_> = moves.iter().map(|pending| pending.hold.clone()).collect();
            let result = store.hold(&lease, &rows, on_dead_event).await;
            StatementOutcome::Moved { moves, result }
        });
    }

    /// Returns whether sending will soon free memory, so that no waiting rows need to move to the held table.
    fn is_draining(&self) -> bool {
        // A queue writer takes the waiting rows of an ordering key in one call. So even if many rows wait behind a row
        // in flight, they leave memory soon.
        self.scheduler.has_ready() || self.queue_writer.is_some() && self.in_flight > 0
    }

    /// Searches for held rows that can be requeued.
    fn start_search(&mut self, now: Instant) {
        if !is_due(self.search_due(now), now) {
            return;
        }
        let Some(search) = self.requeuer.next_search(now) else {
            return;
        };
        self.scheduler.circuits.close_empty(now);
        let store = self.parts.store.clone();
        let target = self.lease.target.clone();
        let paused_subjects = self.scheduler.circuits.open_subjects();
        let unbound = self.scheduler.circuits.unbound_subjects();
        let limit = self.parts.options.requeue_limits().rows;
        self.spawn(StatementKind::Search, async move {
            let result =
                search_held(&store, &target, &search, &paused_subjects, &unbound, limit).await;
            StatementOutcome::Searched { search, result }
        });
    }

    /// Moves the rows that a search has chosen from `outbox_held` back to the outbox, and then reads the outbox.
    fn start_read(&mut self, now: Instant) {
        if !is_due(self.read_due(now), now) {
            return;
        }
        self.reads += 1;
        self.poll_timer
            .on_read_started(self.parts.signal.counts(), now);
        let to_requeue = self.requeuer.take_chosen();
        if self.reads == 1 || !to_requeue.is_empty() {
            self.poll_timer.expect_rows();
        }
        let requeued: HashSet<i64> = to_requeue.iter().filter_map(|row| row.seq).collect();
        self.skipped.on_requeued(requeued.iter().copied());
        let plan = self.skipped.plan_read(self.scheduler.in_memory(), now);
        let needs_table = !to_requeue.is_empty()
            || plan.start.extent != ReadExtent::Unskipped
            || self.must_read_table;
        let read = ReadTask {
            store: self.parts.store.clone(),
            lease: self.lease.clone(),
            to_requeue,
            requeued,
            query: ReadQuery {
                low_watermark: plan.low_watermark,
                exclude: plan.exclude,
                limit: self.parts.options.batch,
                max_bytes: self.parts.options.read_bytes(),
                all: self.must_read_table,
            },
            start: plan.start,
            needs_table,
            keys_may_be_held: self.requeuer.keys_may_be_held(),
            unbound: self.scheduler.circuits.unbound_subjects(),
        };
        self.spawn(StatementKind::ReadOrMove, read.run());
    }

    fn start_watermark_probe(&mut self, now: Instant) {
        if !is_due(self.watermark_probe_due(), now) {
            return;
        }
        let store = self.parts.store.clone();
        let target = self.lease.target.clone();
        let last_probe = self.skipped.last_probe();
        self.spawn(StatementKind::WatermarkProbe, async move {
            StatementOutcome::WatermarkProbed(store.probe_watermark(&target, last_probe).await)
        });
    }

    fn start_pruning(&mut self, now: Instant) {
        let Some(age) = self.parts.options.keep_confirmed else {
            return;
        };
        if !is_due(self.pruning_due(), now) {
            return;
        }
        let store = self.parts.store.clone();
        let target = self.lease.target.clone();
        let loss_check = Arc::downgrade(&self.loss_check);
        let cancel_checks = self.cancel_checks.clone();
        self.spawn(StatementKind::Pruning, async move {
            StatementOutcome::Pruned(prune(&store, &target, age, &loss_check, &cancel_checks).await)
        });
    }
}

/// The inputs of one read of the outbox.
struct ReadTask<S> {
    store: S,
    lease: Lease,
    to_requeue: Vec<HeldSummary>,
    /// The `seq` values that the rows of `to_requeue` had before they were held, and get again in the outbox.
    requeued: HashSet<i64>,
    query: ReadQuery,
    start: ReadStart,
    /// `true` if the read must query the outbox's table, even if logical replication has delivered rows.
    needs_table: bool,
    keys_may_be_held: bool,
    /// The subjects to which no queue is bound.
    unbound: Vec<String>,
}

impl<S: RelayStore> ReadTask<S> {
    async fn run(self) -> StatementOutcome {
        if !self.to_requeue.is_empty()
            && let Err(error) = self.store.requeue(&self.lease, &self.to_requeue).await
        {
            return StatementOutcome::Moved {
                moves: Vec::new(),
                result: Err(error),
            };
        }
        let target = &self.lease.target;
        let replicated = if self.needs_table {
            None
        } else {
            self.store
                .received(target, self.query.limit, self.query.max_bytes)
                .await
                .transpose()
        };
        let source = match replicated {
            Some(_) => RowSource::Replication,
            None => RowSource::Table,
        };
        let rows = match replicated {
            Some(rows) => rows,
            None => self.store.read(target, &self.query).await,
        };
        let result = match rows {
            Ok(rows) => self.with_lowest_held(rows).await,
            Err(error) => Err(error),
        };
        StatementOutcome::Read(ReadOutcome {
            start: self.start,
            source,
            requeued: self.requeued,
            result,
        })
    }

    /// Looks up the lowest `seq` in `outbox_held` for each ordering key of `rows`. The result is still valid when the
    /// scheduler gets the rows, because only this engine moves rows to or from `outbox_held`, and never during a read.
    async fn with_lowest_held(&self, rows: Vec<OutboxRow>) -> Result<ReadRows, StoreError> {
        let mut lowest_held = HashMap::new();
        if self.keys_may_be_held {
            let distinct: HashSet<&str> =
                rows.iter().filter_map(|row| row.key.as_deref()).collect();
            if !distinct.is_empty() {
                let keys = Vec::from_iter(distinct);
                lowest_held.extend(self.store.lowest_held(&self.lease.target, &keys).await?);
            }
        }
        let target = &self.lease.target;
        let passing =
            passing::find(&self.store, target, &rows, &lowest_held, &self.unbound).await?;
        Ok(ReadRows {
            rows,
            lowest_held,
            passing,
        })
    }
}

/// Runs one search in the held table. A search for due rows leaves out the `paused_subjects`, whose circuits are open.
async fn search_held<S: RelayStore>(
    store: &S,
    target: &str,
    search: &HeldSearch,
    paused_subjects: &[String],
    unbound: &[String],
    limit: u32,
) -> Result<FoundHeldRows, StoreError> {
    let mut next_due = None;
    let rows = match search {
        HeldSearch::Due => {
            next_due = store.next_due(target).await?;
            match next_due {
                Some(Duration::ZERO) => store.held_due(target, paused_subjects, limit).await?,
                _ => Vec::new(),
            }
        }
        HeldSearch::Key(key) => {
            let mut page = store
                .held_from(target, &HeldFrom::Key(key.to_string()), limit)
                .await?;
            if page.last().and_then(|row| row.key.as_deref()) == Some(key) {
                passing::extend_page(store, target, &mut page, unbound, limit).await?;
            }
            page
        }
        HeldSearch::Walk(position) => {
            let mut page = store.held_from(target, position, limit).await?;
            passing::extend_page(store, target, &mut page, unbound, limit).await?;
            page
        }
    };
    Ok(FoundHeldRows { rows, next_due })
}

/// Deletes the rows of `outbox_confirmed` that are older than `age`, stream by stream. The broker must first show that
/// the stream has lost no event, because the relay needs these rows to publish lost events again.
async fn prune<S: RelayStore>(
    store: &S,
    target: &str,
    age: Duration,
    loss_check: &Weak<LossCheck>,
    cancel_checks: &CancellationToken,
) -> Result<PrunedEvents, StoreError> {
    let streams = store.kept_streams(target).await?;
    // The loss check owns the publisher, which must be dropped when the lease ends. So this task has a strong reference
    // to the check only while it asks the broker, and not during an SQL statement, which can be slow.
    let Some(loss_check) = loss_check.upgrade() else {
        return Ok(PrunedEvents::default());
    };
    let checks = join_all(streams.iter().map(|stream| loss_check.check(stream)));
    let results = cancel_checks
        .run_until_cancelled(checks)
        .await
        .unwrap_or_default();
    drop(loss_check);
    let mut pruned = PrunedEvents::default();
    for (name, result) in streams.into_iter().zip(results) {
        match result {
            Ok(()) => pruned.rows += store.prune_kept(target, &name, age, PRUNE_ROWS).await?,
            Err(reason) => pruned
                .unchecked_streams
                .push(UncheckedStream { name, reason }),
        }
    }
    Ok(pruned)
}
