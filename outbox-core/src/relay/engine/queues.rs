//! Implements the two shortcuts of a relay whose broker is in its own database.
//!
//! - The waiting rows of an ordering key go together, as a run. The [`QueueWriter`] moves all rows of a run or none.
//! - The rows that this process has committed are admitted without a read. The writer checks that the rows are in the table.

use std::collections::{HashMap, HashSet};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::Instant;

use super::{Engine, EngineExit, outcomes::BrokerAnswer, running::StatementKind};
use crate::{
    broker::PublishFailure,
    store::{EncodedRow, OutboxRow, QueueWriter, RelayStore, WriteOutcome},
    telemetry,
};

impl<S: RelayStore> Engine<S> {
    /// Passes `first` to the queue writer, together with the later rows of its ordering key that wait in memory. These
    /// rows form a *run*, which one commit stores.
    pub(super) fn send_run(
        &mut self,
        writer: &dyn QueueWriter,
        first: EncodedRow,
    ) -> BoxFuture<'static, BrokerAnswer> {
        let mut followers = self.scheduler.take_followers(first.seq, self.window_room());
        let mut rows = vec![first];
        let encoded = followers.iter().map_while(|&seq| {
            let message = self.encode(self.scheduler.row(seq)?).ok()?;
            Some(EncodedRow { seq, message })
        });
        rows.extend(encoded);
        // The run ends before a row that cannot be encoded. That row fails later, when it is the first row of its key.
        let unsent = followers.split_off(rows.len() - 1);
        self.scheduler.return_followers(&unsent);
        self.in_flight += followers.len();

        let run = Vec::from_iter(rows.iter().map(|row| row.seq));
        let spans = Vec::from_iter(
            rows.iter()
                .map(|row| telemetry::sending(telemetry::OUTBOX, &row.message)),
        );
        let written = writer.write(rows);
        async move {
            let result = written.await;
            if let Err(failure) = &result {
                for span in &spans {
                    telemetry::send_failed(span, failure);
                }
            }
            drop(spans);
            BrokerAnswer::Written { run, result }
        }
        .boxed()
    }

    pub(super) fn on_run_written(
        &mut self,
        run: &[i64],
        result: Result<WriteOutcome, PublishFailure>,
        now: Instant,
    ) -> Result<(), EngineExit> {
        match (result, run) {
            (Ok(WriteOutcome::Moved), _) => {
                for &seq in run {
                    self.count_confirmation(seq);
                }
                self.scheduler.on_run_stored(run, now);
                self.skipped.on_deleted(run.iter().copied());
            }
            // A row is no longer in the outbox: another relay has moved it, or an earlier write has committed although
            // its answer was lost. The rows in memory are outdated, so a new engine reads the tables again.
            (Ok(WriteOutcome::RowMissing), _) => return Err(EngineExit::Rebuild),
            (Err(failure), [first, followers @ ..]) => {
                self.scheduler.return_followers(followers);
                self.on_publish_failed(*first, &failure, now);
            }
            (Err(_), []) => {}
        }
        Ok(())
    }

    /// Gives the scheduler the rows that this process's transactions have committed and passed on in memory, which
    /// saves a read. If a read is due anyway, or the rows could overtake earlier rows, drops the rows and schedules a
    /// read.
    pub(super) fn admit_offered(&mut self, now: Instant) {
        if !self.can_start(StatementKind::ReadOrMove) || self.stopping || !self.has_room() {
            return;
        }
        let mut rows = self.parts.signal.take_offered();
        if rows.is_empty() {
            return;
        }
        rows.sort_by_key(|row| row.seq);
        if self.poll_timer.is_due(now) || !self.can_skip_read(&rows) {
            self.poll_timer.read_at_once(now);
            return;
        }
        let ids = rows.iter().map(|row| row.id);
        self.parts.signal.unread.lock().remove(ids, now);
        self.skipped.on_admitted(&rows);
        self.scheduler
            .admit(rows, &HashMap::new(), &HashSet::new(), &HashSet::new());
    }

    /// Returns whether `rows` can be published without a read of the outbox. The relay must not have finished any of
    /// the rows already, and no row may overtake an earlier row of its ordering key. `rows` must be sorted by `seq`.
    fn can_skip_read(&self, rows: &[OutboxRow]) -> bool {
        if rows.iter().any(|row| self.skipped.contains(row.seq)) {
            return false;
        }
        let Some(last_with_key) = rows.iter().rfind(|row| row.key.is_some()) else {
            return true;
        };
        let is_offered = |seq| rows.binary_search_by_key(&seq, |row| row.seq).is_ok();
        let is_known = |seq| is_offered(seq) || self.scheduler.contains(seq);
        // A lower `seq` that the engine has not seen can belong to an earlier event of the same key. Another process or
        // a slower task may have committed that event.
        !self.requeuer.keys_may_be_held()
            && !self.skipped.has_unknown_before(last_with_key.seq, is_known)
    }
}
