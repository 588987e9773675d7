//! Applies the results of the engine's statements.

use std::time::Duration;

use tokio::time::Instant;

use super::{
    Engine, EngineExit, EngineMode,
    outcomes::{
        FoundHeldRows, PRUNE_ROWS, PrunedEvents, ReadOutcome, ReadRows, RowSource, StatementOutcome,
    },
};
use crate::{
    error::{StoreError, StoreErrorKind},
    policy::Backoff,
    relay::{requeue::HeldSearch, scheduler::PendingMove},
    store::{ConfirmedRow, OutboxRow, RelayStore, WatermarkProbe},
    telemetry,
};

/// The pause of all statements after a statement has failed.
const STORE_RETRY: Backoff =
    Backoff::exponential(Duration::from_millis(100), Duration::from_secs(5));
/// The usual time between two probes. A probe is a query that checks whether the low watermark can rise, which is the
/// `seq` up to which reads skip the outbox.
const WATERMARK_INTERVAL: Duration = Duration::from_secs(1);
/// The delay of the second probe, after a first probe has proposed a new low watermark. The new value is safe once the
/// transactions that were open at the first probe have ended, and most of them end within this time.
const NEW_CANDIDATE_DELAY: Duration = Duration::from_millis(20);
/// The shortest pause between two prunings. A pruning deletes old rows from `outbox_confirmed`.
const MIN_PRUNING_PAUSE: Duration = Duration::from_millis(100);
/// The longest pause between two prunings of `outbox_confirmed`. Each pruning also checks the broker's streams for lost
/// events, so this limit makes even an idle relay notice a loss soon.
const MAX_PRUNING_PAUSE: Duration = Duration::from_secs(5);

impl<S: RelayStore> Engine<S> {
    pub(super) fn apply_outcome(
        &mut self,
        outcome: StatementOutcome,
        now: Instant,
    ) -> Result<(), EngineExit> {
        self.running.remove(outcome.kind());
        match outcome {
            StatementOutcome::Read(read) => self.on_read(read, now),
            StatementOutcome::Moved { moves, result } => self.on_moved(&moves, result, now),
            StatementOutcome::Deleted { rows, result } => self.on_deleted(rows, result, now),
            StatementOutcome::Searched { search, result } => self.on_searched(search, result, now),
            StatementOutcome::Renewed { sent_at, result } => self.on_renewed(sent_at, result, now),
            StatementOutcome::WatermarkProbed(result) => self.on_watermark_probed(result, now),
            StatementOutcome::Pruned(result) => self.on_pruned(result, now),
        }
    }

    fn on_read(&mut self, read: ReadOutcome, now: Instant) -> Result<(), EngineExit> {
        self.requeuer.on_requeue_ended();
        self.must_read_table |= read.result.is_err();
        let Some(ReadRows {
            rows,
            lowest_held,
            passing,
        }) = self.check_store_result(read.result, now)?
        else {
            return Ok(());
        };
        if read.source == RowSource::Table {
            self.skipped.on_read(read.start, &rows, now);
            // The read's limits on rows and bytes can leave out rows that were just requeued. The next read must then
            // query the table for these rows, instead of taking rows from replication.
            let found = rows.iter().filter(|row| read.requeued.contains(&row.seq));
            self.must_read_table = found.count() < read.requeued.len();
        }
        self.parts
            .status
            .update(|status| status.last_read = Some(std::time::Instant::now()));
        self.schedule_next_read(&rows, read.start.at, now);
        self.scheduler
            .admit(rows, &lowest_held, &passing, &read.requeued);
        Ok(())
    }

    fn schedule_next_read(&mut self, rows: &[OutboxRow], read_began: Instant, now: Instant) {
        if !rows.is_empty() {
            self.poll_timer.on_rows_found(rows, &self.parts.signal, now);
        }
        if self.may_have_reached_limit(rows) {
            self.poll_timer.read_at_once(now);
        } else {
            self.poll_timer.on_caught_up(rows.len(), read_began, now);
        }
        let interval = || self.parts.store.poll_interval(&self.lease.target);
        self.poll_timer.follow_silent_writer(interval, now);
    }

    /// Returns whether the limit on rows or on bytes may have kept a read from returning all waiting rows.
    fn may_have_reached_limit(&self, rows: &[OutboxRow]) -> bool {
        if rows.len() >= self.parts.options.batch as usize {
            return true;
        }
        // A read stops before the row that would exceed the limit on bytes. So a read can be incomplete although its
        // size is well below the limit, and half of the limit already counts.
        let bytes: usize = rows.iter().map(|row| row.payload.len()).sum();
        bytes > 0 && bytes >= self.parts.options.read_bytes() / 2
    }

    fn on_moved(
        &mut self,
        moves: &[PendingMove],
        result: Result<(), StoreError>,
        now: Instant,
    ) -> Result<(), EngineExit> {
        if self.check_store_result(result, now)?.is_none() {
            // The move may have been committed despite the error, so the engine no longer knows where the rows are.
            return Err(EngineExit::Rebuild);
        }
        self.requeuer.on_moved(moves, now);
        self.scheduler.on_moved(moves);
        Ok(())
    }

    fn on_deleted(
        &mut self,
        rows: Vec<ConfirmedRow>,
        result: Result<u64, StoreError>,
        now: Instant,
    ) -> Result<(), EngineExit> {
        let Some(deleted) = self.check_store_result(result, now)? else {
            self.scheduler.on_deletion_failed(rows);
            return Ok(());
        };
        // Later reads skip the `seq` values of deleted rows. If a row was not found, the database may have reused its
        // `seq` for another event, so none of these values is skipped.
        if deleted == rows.len() as u64 {
            self.skipped.on_deleted(rows.iter().map(|row| row.seq));
        }
        self.scheduler.on_deleted(&rows);
        Ok(())
    }

    fn on_searched(
        &mut self,
        search: HeldSearch,
        result: Result<FoundHeldRows, StoreError>,
        now: Instant,
    ) -> Result<(), EngineExit> {
        let Some(found) = self.check_store_result(result, now)? else {
            self.requeuer.on_search_failed(now);
            return Ok(());
        };
        if search == HeldSearch::Due {
            self.requeuer
                .schedule_due_search(found.next_due, self.parts.options.idle_poll, now);
        }
        let limits = self.parts.options.requeue_limits();
        self.requeuer
            .on_found(search, found.rows, limits, &mut self.scheduler, now);
        // A search can close the circuits of paused subjects. The relay's status lists those subjects, so it is
        // updated.
        self.report();
        Ok(())
    }

    fn on_renewed(
        &mut self,
        sent_at: Instant,
        result: Result<(), StoreError>,
        now: Instant,
    ) -> Result<(), EngineExit> {
        if self.check_store_result(result, now)?.is_some() {
            // The lease counts from before the statement was sent, so it never ends later here than in the database.
            self.lease_until = sent_at + self.lease.length;
        }
        Ok(())
    }

    fn on_watermark_probed(
        &mut self,
        result: Result<Option<WatermarkProbe>, StoreError>,
        now: Instant,
    ) -> Result<(), EngineExit> {
        self.next_watermark_probe_at = now + WATERMARK_INTERVAL;
        let Some(probe) = self.check_store_result(result, now)? else {
            return Ok(());
        };
        let is_new_candidate = self.skipped.last_probe().is_none() && probe.is_some();
        if is_new_candidate {
            self.next_watermark_probe_at = now + NEW_CANDIDATE_DELAY;
        }
        self.skipped.on_probed(probe);
        Ok(())
    }

    fn on_pruned(
        &mut self,
        result: Result<PrunedEvents, StoreError>,
        now: Instant,
    ) -> Result<(), EngineExit> {
        let age = self.parts.options.keep_confirmed.unwrap_or_default();
        self.next_pruning_at = now + (age / 4).clamp(MIN_PRUNING_PAUSE, MAX_PRUNING_PAUSE);
        let Some(pruned) = self.check_store_result(result, now)? else {
            return Ok(());
        };
        if pruned.rows >= u64::from(PRUNE_ROWS) {
            self.next_pruning_at = now + MIN_PRUNING_PAUSE;
        }
        self.unchecked_streams = pruned.unchecked_streams;
        self.report();
        Ok(())
    }

    /// Returns the value of a statement that has succeeded. After an error, either starts the backoff and returns `None`, or
    /// ends the engine.
    pub(super) fn check_store_result<T>(
        &mut self,
        result: Result<T, StoreError>,
        now: Instant,
    ) -> Result<Option<T>, EngineExit> {
        match result {
            Ok(value) => {
                self.store_outage.worked(&self.lease.target);
                self.parts.status.update(|status| status.store_error = None);
                Ok(Some(value))
            }
            Err(error) if error.kind() == StoreErrorKind::Fenced => Err(EngineExit::LeaseLost),
            Err(error) => {
                self.back_off(&error, now);
                match self.mode {
                    EngineMode::Continuous => Ok(None),
                    EngineMode::OneBatch => Err(EngineExit::Rebuild),
                }
            }
        }
    }

    fn back_off(&mut self, error: &StoreError, now: Instant) {
        // The error can come from a failover, after which the database may assign old `seq` values again. Reads would
        // skip the new rows with these values, so the engine forgets what to skip.
        self.skipped.reset();
        self.store_outage.failed(&self.lease.target, error);
        self.parts
            .status
            .update(|status| status.store_error = Some(telemetry::Chain(error).to_string()));
        self.store_retry_at = Some(now + STORE_RETRY.delay(self.store_outage.failures()));
    }
}
