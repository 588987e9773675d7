//! Applies the results of statements.

use std::time::Duration;

use tokio::time::Instant;

use super::{
    End, Engine, Mode,
    done::{Done, Found, PRUNE_ROWS, Read},
};
use crate::{
    error::{StoreError, StoreErrorKind},
    policy::Backoff,
    relay::returning::Search,
    store::{OutboxRow, RelayStore},
    telemetry,
};

/// How long to wait before a failed statement is tried again.
const STORE_RETRY: Backoff =
    Backoff::exponential(Duration::from_millis(100), Duration::from_secs(5));
/// How often a low watermark is probed while the relay is busy.
const WATERMARK_EVERY: Duration = Duration::from_secs(1);
/// When a new candidate is looked at first: most transactions are short.
const WATERMARK_SOON: Duration = Duration::from_millis(20);
/// The pause between two statements that delete kept events.
const PRUNE_PAUSE: Duration = Duration::from_millis(100);
/// How often a stream without new events is checked for a loss.
const CHECK_EVERY: Duration = Duration::from_secs(5);

impl<S: RelayStore> Engine<S> {
    pub(super) fn done(&mut self, done: Done, now: Instant) -> Result<(), End> {
        match done {
            Done::Read {
                began,
                from_table,
                returned,
                read,
            } => {
                self.busy.read_or_move = false;
                self.returning.arrived();
                self.reread |= read.is_err();
                if let Some(Read { rows, lowest }) = self.store_result(read, now)? {
                    let full =
                        rows.len() >= self.parts.options.batch as usize || self.is_cut(rows.iter());
                    if from_table {
                        self.skip.read(began, &rows, now);
                        // A limit can cut off rows that have just come back.
                        let back = rows.iter().filter(|row| returned.contains(&row.seq));
                        self.reread = back.count() < returned.len();
                    }
                    self.parts
                        .status
                        .update(|status| status.last_read = Some(std::time::Instant::now()));
                    if !rows.is_empty() {
                        self.poll.found(&rows, &self.parts.signal, now);
                    }
                    self.poll.read(full, began.at, now);
                    let interval = || self.parts.store.poll_interval(&self.lease.target);
                    self.poll.follow_silent_writer(interval, now);
                    self.scheduler.admit(rows, &lowest, &returned);
                }
            }
            Done::Moved(moves, result) => {
                self.busy.read_or_move = false;
                // After an error it is unknown which rows were moved.
                self.store_result(result, now)?.ok_or(End::Rebuild)?;
                self.returning.held(&moves, now);
                self.scheduler.moved(&moves);
            }
            Done::Deleted(rows, result) => {
                self.busy.delete = false;
                match self.store_result(result, now)? {
                    Some(deleted) => {
                        if deleted == rows.len() as u64 {
                            self.skip.deleted(rows.iter().map(|row| row.seq));
                        }
                        self.scheduler.deleted(&rows);
                    }
                    None => self.scheduler.return_confirmed(rows),
                }
            }
            Done::Searched(search, found) => {
                self.busy.search = false;
                match self.store_result(found, now)? {
                    Some(Found { heads, next_due }) => {
                        if search == Search::Due {
                            let every = self.parts.options.idle_poll;
                            self.returning.next_due(next_due, every, now);
                        }
                        let (limit, bytes) =
                            (self.returning_rows(), self.parts.options.read_bytes() / 2);
                        self.returning.found(
                            search,
                            heads,
                            limit as usize,
                            bytes,
                            &mut self.scheduler,
                            now,
                        );
                        // A search can close circuits.
                        self.report();
                    }
                    None => self.returning.failed(now),
                }
            }
            Done::Renewed(sent, result) => {
                self.busy.renew = false;
                if self.store_result(result, now)?.is_some() {
                    self.lease_until = sent + self.lease.length;
                }
            }
            Done::Watermark(result) => {
                self.busy.watermark = false;
                self.watermark_at = now + WATERMARK_EVERY;
                if let Some(probe) = self.store_result(result, now)? {
                    if self.skip.last_probe().is_none() && probe.is_some() {
                        self.watermark_at = now + WATERMARK_SOON;
                    }
                    self.skip.probed(probe);
                }
            }
            Done::Pruned(result) => {
                self.busy.prune = false;
                let age = self.parts.options.keep_confirmed.unwrap_or_default();
                self.prune_at = now + (age / 4).clamp(PRUNE_PAUSE, CHECK_EVERY);
                if let Some(pruned) = self.store_result(result, now)? {
                    if pruned.rows >= u64::from(PRUNE_ROWS) {
                        self.prune_at = now + PRUNE_PAUSE;
                    }
                    self.unchecked = pruned.unchecked;
                    self.report();
                }
            }
        }
        Ok(())
    }

    /// Whether a read may have left rows behind because they are large.
    pub(super) fn is_cut<'r>(&self, rows: impl Iterator<Item = &'r OutboxRow>) -> bool {
        let bytes: usize = rows.map(|row| row.payload.len()).sum();
        bytes > 0 && bytes >= self.parts.options.read_bytes() / 2
    }

    /// The value, or `None` after an error that is tried again later.
    pub(super) fn store_result<T>(
        &mut self,
        result: Result<T, StoreError>,
        now: Instant,
    ) -> Result<Option<T>, End> {
        match result {
            Ok(value) => {
                self.store_outage.worked(&self.lease.target);
                self.parts.status.update(|status| status.store_error = None);
                Ok(Some(value))
            }
            Err(error) if error.kind() == StoreErrorKind::Fenced => Err(End::LeaseLost),
            Err(error) => {
                self.skip.reset();
                self.store_outage.failed(&self.lease.target, &error);
                self.parts.status.update(|status| {
                    status.store_error = Some(telemetry::Chain(&error).to_string())
                });
                self.store_retry_at = Some(now + STORE_RETRY.delay(self.store_outage.failures()));
                if self.mode == Mode::Once {
                    Err(End::Rebuild)
                } else {
                    Ok(None)
                }
            }
        }
    }
}
