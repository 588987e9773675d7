//! The two shortcuts of a relay whose broker is in its own database.
//!
//! - The waiting rows of an ordering key go together, as a run. The [`QueueWriter`] moves all rows of a run or none.
//! - The rows that this process has committed are admitted without a read. The writer checks that they are in the table.

use std::collections::{HashMap, HashSet};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::Instant;

use super::{Answer, End, Engine};
use crate::{
    broker::PublishFailure,
    store::{EncodedRow, OutboxRow, QueueWriter, RelayStore, WriteOutcome},
    telemetry,
};

impl<S: RelayStore> Engine<S> {
    /// Sends `first` together with the rows that wait behind it for their key.
    pub(super) fn send_run(
        &mut self,
        writer: &dyn QueueWriter,
        first: EncodedRow,
    ) -> BoxFuture<'static, Answer> {
        let mut followers = self.scheduler.take_followers(first.seq, self.window_room());
        let mut rows = vec![first];
        let encoded = followers.iter().map_while(|&seq| {
            let message = self.encode(self.scheduler.row(seq)?).ok()?;
            Some(EncodedRow { seq, message })
        });
        rows.extend(encoded);
        // A row that cannot be encoded is refused when it is the first one of its key.
        let unsent = followers.split_off(rows.len() - 1);
        self.scheduler.return_followers(&unsent);
        self.in_flight += followers.len();

        let run = Vec::from_iter(rows.iter().map(|row| row.seq));
        let spans = Vec::from_iter(rows.iter().map(|row| telemetry::sending(&row.message)));
        let written = writer.write(rows);
        async move {
            let result = written.await;
            drop(spans);
            Answer::Written { run, result }
        }
        .boxed()
    }

    pub(super) fn run_written(
        &mut self,
        run: &[i64],
        result: Result<WriteOutcome, PublishFailure>,
        now: Instant,
    ) -> Result<(), End> {
        match (result, run) {
            (Ok(WriteOutcome::Moved), _) => {
                for &seq in run {
                    self.count_confirmation(seq);
                }
                self.scheduler.queued(run, now);
                self.skip.deleted(run.iter().copied());
            }
            // Another relay has moved rows, or the answer to an earlier commit was lost.
            (Ok(WriteOutcome::RowMissing), _) => return Err(End::Rebuild),
            (Err(failure), [first, followers @ ..]) => {
                self.scheduler.return_followers(followers);
                self.publish_failed(*first, &failure, now);
            }
            (Err(_), []) => {}
        }
        Ok(())
    }

    /// Admits the rows that transactions of this process have committed, or lets the next read find them.
    pub(super) fn admit_offered(&mut self, now: Instant) {
        if self.busy.read_or_move || !self.has_room() {
            return;
        }
        let mut rows = self.parts.signal.take_offered();
        if rows.is_empty() {
            return;
        }
        rows.sort_by_key(|row| row.seq);
        if self.poll.due(now) || !self.can_skip_read(&rows) {
            self.poll.read_at_once(now);
            return;
        }
        let ids = rows.iter().map(|row| row.id);
        self.parts.signal.unread.lock().remove(ids, now);
        self.skip.admitted(&rows);
        self.scheduler.admit(rows, &HashMap::new(), &HashSet::new());
    }

    /// Whether these rows, which ascend, are new and cannot overtake an earlier row of their key.
    fn can_skip_read(&self, rows: &[OutboxRow]) -> bool {
        if rows.iter().any(|row| self.skip.contains(row.seq)) {
            return false;
        }
        let Some(last_with_key) = rows.iter().rfind(|row| row.key.is_some()) else {
            return true;
        };
        let is_offered = |seq| rows.binary_search_by_key(&seq, |row| row.seq).is_ok();
        let is_known = |seq| is_offered(seq) || self.scheduler.contains(seq);
        // An unknown number can be an earlier event of the key, from another process or from a slower task.
        !self.returning.keys_held() && !self.skip.has_unknown_before(last_with_key.seq, is_known)
    }
}
