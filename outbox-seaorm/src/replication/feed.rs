//! Buffers the rows that the replication stream delivers, and filters out those that the relay has read from the table.
//!
//! Each outbox has one *feed*. Its [status](FeedStatus) tells the relay where to read:
//!
//! | status | the relay | the status ends when |
//! |---|---|---|
//! | `Behind` | reads the table | a read finds nothing, and the stream has reached the log position of that read |
//! | `Empty`, `HasRows` | takes rows from the feed | the feed overflows, the stream is late, or the relay starts anew |

use std::collections::{HashMap, VecDeque};

use outbox_core::store::OutboxRow;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

/// The received rows of each target, while a stream is open.
#[derive(Debug, Default)]
pub(crate) struct Feeds(Mutex<FeedsState>);

#[derive(Debug, Default)]
pub(crate) struct FeedsState {
    /// The serial number of the current replication stream. By this number the relay detects that the stream was
    /// replaced while it took a [`Snapshot`], which is then not valid for the new stream.
    pub(crate) stream: u64,
    pub(crate) feeds: HashMap<String, Feed>,
    /// How many streams in a row could not be opened.
    pub(crate) failures: u32,
    /// The time at which a relay last asked for rows.
    pub(crate) last_used: Option<Instant>,
}

impl FeedsState {
    /// Records in all feeds that the stream has delivered the log up to `position`.
    pub(crate) fn reached(&mut self, position: u64) {
        for feed in self.feeds.values_mut() {
            feed.reached(position);
        }
    }
}

impl Feeds {
    pub(crate) fn lock(&self) -> MutexGuard<'_, FeedsState> {
        self.0.lock()
    }
}

/// A row that a transaction has inserted.
#[derive(Debug)]
pub(crate) struct ReceivedRow {
    /// The position of the transaction's commit in the database's log.
    pub(crate) commit: u64,
    pub(crate) transaction: u32,
    pub(crate) row: OutboxRow,
}

/// Tells the relay whether it can take rows from a [`Feed`], the buffer of replicated rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FeedStatus {
    /// The feed can lack rows, so the relay must read the table.
    Behind,
    Empty,
    HasRows,
}

/// The received rows of one outbox, in the order of their commits.
#[derive(Debug, Default)]
pub(crate) struct Feed {
    received: VecDeque<ReceivedRow>,
    bytes: usize,
    /// Whether the relay has read from the table all rows that were committed before the feed's first row.
    caught_up: bool,
    /// The database snapshot that was taken before the relay's read found the table empty. The relay has already read
    /// all rows that this snapshot sees, so the feed skips them.
    snapshot: Option<Snapshot>,
    /// The rows that the relay has read from the table since it caught up. The stream delivers these rows, too, so the
    /// feed must skip them. The map has a count per `seq`, because a held event can return with the same `seq`.
    read_from_table: HashMap<i64, u32>,
    /// The position in the database's log that the stream has reached.
    position: u64,
    /// How many times the feed has exceeded its memory limit and dropped all its rows.
    drops: u32,
}

impl Feed {
    pub(crate) fn push(&mut self, received: ReceivedRow) {
        self.bytes += received.row.size();
        self.received.push_back(received);
    }

    /// Returns how much memory the rows take.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Drops the rows that the relay has not taken. The relay then reads them from the table.
    pub(crate) fn drop_all(&mut self) {
        *self = Self {
            position: self.position,
            drops: self.drops + 1,
            ..Self::default()
        };
    }

    pub(crate) const fn drops(&self) -> u32 {
        self.drops
    }

    /// Records that the stream has delivered the log up to `position`.
    pub(crate) fn reached(&mut self, position: u64) {
        self.position = self.position.max(position);
    }

    pub(crate) fn status(&self) -> FeedStatus {
        let is_stream_late = self
            .snapshot
            .as_ref()
            .is_some_and(|snapshot| self.position < snapshot.end);
        if !self.caught_up || is_stream_late {
            FeedStatus::Behind
        } else if self.received.is_empty() {
            FeedStatus::Empty
        } else {
            FeedStatus::HasRows
        }
    }

    /// Takes the next rows, up to the first one that the snapshot `visible` does not see. `None` if the relay must read
    /// the table.
    pub(crate) fn take(
        &mut self,
        limit: u32,
        max_bytes: usize,
        visible: &Snapshot,
    ) -> Option<Vec<OutboxRow>> {
        if self.status() == FeedStatus::Behind {
            return None;
        }
        let mut rows = Vec::new();
        let mut bytes = 0;
        while rows.len() < limit as usize
            && let Some(next) = self.received.front()
            && visible.sees(next.transaction)
        {
            bytes += next.row.payload.len();
            if bytes > max_bytes && !rows.is_empty() {
                break;
            }
            if let Some(received) = self.received.pop_front() {
                self.bytes -= received.row.size();
                if !self.was_read(&received) {
                    rows.push(received.row);
                }
            }
        }
        Some(rows)
    }

    /// Returns whether the relay has already read this row from the table. One read from the table cancels only one
    /// received row, because a held event can be inserted again with the same `seq`.
    fn was_read(&mut self, received: &ReceivedRow) -> bool {
        if let Some(snapshot) = &self.snapshot {
            if received.commit >= snapshot.end {
                // This commit and all later ones came after the snapshot, so the snapshot is no longer needed.
                self.snapshot = None;
            } else if snapshot.sees(received.transaction) {
                return true;
            }
        }
        let Some(count) = self.read_from_table.get_mut(&received.row.seq) else {
            return false;
        };
        *count -= 1;
        if *count == 0 {
            self.read_from_table.remove(&received.row.seq);
        }
        true
    }

    /// Records that the relay has read `rows` from the table. Returns whether the relay must still catch up with the table.
    pub(crate) fn record_table_read(&mut self, rows: &[OutboxRow]) -> bool {
        if !self.read_from_table.is_empty() {
            // The stream has still not delivered the rows that the previous read of the table found, seconds ago. The
            // stream lags too much, so the relay goes back to reading the table.
            self.fall_behind();
        }
        if self.caught_up {
            for row in rows {
                *self.read_from_table.entry(row.seq).or_default() += 1;
            }
        }
        !self.caught_up
    }

    /// Makes the relay read the table to its end before it uses the feed again.
    pub(crate) fn fall_behind(&mut self) {
        self.caught_up = false;
        self.read_from_table.clear();
    }

    /// Lets the relay take its next rows from the feed instead of the table. Call this when a read of the table that
    /// began after `snapshot` has found nothing.
    pub(crate) fn catch_up(&mut self, snapshot: Snapshot) {
        self.caught_up = true;
        self.snapshot = Some(snapshot);
    }
}

/// A snapshot of PostgreSQL, which says whose commits a statement sees.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Snapshot {
    /// All transactions below this one have ended.
    lowest: u64,
    /// The snapshot sees no transaction from this id on.
    next: u64,
    /// The transactions between `lowest` and `next` that had not ended.
    running: Vec<u64>,
    /// The end of the database's log, read just after the snapshot. Each commit that the snapshot sees lies before it.
    end: u64,
}

impl Snapshot {
    /// Parses the text of `pg_current_snapshot()`, such as `10:20:10,14`.
    pub(crate) fn parse(text: &str, end: u64) -> Option<Self> {
        let mut parts = text.split(':');
        let lowest = parts.next()?.parse().ok()?;
        let next = parts.next()?.parse().ok()?;
        let running_ids = parts.next()?.split(',').filter(|id| !id.is_empty());
        let running = running_ids.map(str::parse).collect::<Result<_, _>>().ok()?;
        Some(Self {
            lowest,
            next,
            running,
            end,
        })
    }

    fn sees(&self, transaction: u32) -> bool {
        // The stream reports only the lower 32 bits of a transaction id. The full id is the one that is nearest to `next`.
        let distance = transaction.wrapping_sub(self.next as u32).cast_signed();
        let transaction = self.next.saturating_add_signed(distance.into());
        transaction < self.lowest || transaction < self.next && !self.running.contains(&transaction)
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use bytes::Bytes;
    use uuid::Uuid;

    use super::*;

    fn row(seq: i64) -> OutboxRow {
        OutboxRow {
            seq,
            id: Uuid::nil(),
            event_type: String::new(),
            version: 1,
            subject: String::new(),
            key: None,
            headers: String::new(),
            payload: Bytes::from_static(b"0123456789"),
            occurred_at: SystemTime::UNIX_EPOCH,
            attempts: 0,
        }
    }

    fn change(commit: u64, transaction: u32, seq: i64) -> ReceivedRow {
        ReceivedRow {
            commit,
            transaction,
            row: row(seq),
        }
    }

    fn taken(feed: &mut Feed) -> Option<Vec<i64>> {
        let rows = feed.take(100, 1000, &snapshot("100:100:", 0))?;
        Some(rows.iter().map(|row| row.seq).collect())
    }

    fn snapshot(text: &str, end: u64) -> Snapshot {
        Snapshot::parse(text, end).expect("a snapshot")
    }

    #[test]
    fn what_a_snapshot_sees_was_read_from_the_table() {
        let mut feed = Feed::default();
        for (commit, transaction, seq) in [(1, 10, 1), (2, 12, 2), (3, 11, 3), (4, 13, 4)] {
            feed.push(change(commit, transaction, seq));
        }
        assert_eq!(taken(&mut feed), None, "the table comes first");
        assert!(feed.record_table_read(&[row(1)]));
        feed.catch_up(snapshot("11:13:11", 4));
        assert_eq!(taken(&mut feed), None, "there may be more");
        feed.reached(4);
        assert_eq!(taken(&mut feed), Some(vec![3, 4]), "11 was still running");
        // After 2^32 transactions, their numbers begin again.
        feed.push(change(5, 9, 5));
        assert_eq!(taken(&mut feed), Some(vec![5]), "the snapshot is forgotten");
    }

    #[test]
    fn what_is_read_from_the_table_does_not_come_again() {
        let mut feed = Feed::default();
        feed.catch_up(snapshot("11:11:", 0));
        assert!(!feed.record_table_read(&[row(7)]));
        feed.push(change(1, 11, 6));
        feed.push(change(2, 12, 7));
        // The event with `seq` 7 was moved to the held table, and was then inserted again with the same `seq`.
        feed.push(change(3, 13, 7));
        assert_eq!(taken(&mut feed), Some(vec![6, 7]));
        assert!(!feed.record_table_read(&[row(8)]));
        assert!(feed.record_table_read(&[row(9)]), "the stream is late");
        assert_eq!(taken(&mut feed), None);
    }

    #[test]
    fn takes_no_more_than_asked_for() {
        let mut feed = Feed::default();
        feed.catch_up(snapshot("1:1:", 0));
        for seq in 1..=9 {
            feed.push(change(1, 1, seq));
        }
        let visible = snapshot("2:2:", 0);
        let mut take = |limit, bytes| feed.take(limit, bytes, &visible).map(|rows| rows.len());
        assert_eq!(take(4, 1000), Some(4));
        assert_eq!(take(4, 25), Some(2));
        assert_eq!(take(4, 5), Some(1));
        assert_eq!(taken(&mut feed), Some(vec![8, 9]));
        assert_eq!(feed.bytes(), 0);
    }

    #[test]
    fn rows_wait_until_others_see_them() {
        let mut feed = Feed::default();
        feed.catch_up(snapshot("1:1:", 0));
        feed.push(change(1, 5, 1));
        feed.push(change(2, 7, 2));
        feed.push(change(3, 6, 3));
        let mut take = |text| {
            feed.take(9, 1000, &snapshot(text, 0))
                .map(|rows| rows.len())
        };
        assert_eq!(take("5:8:5,7"), Some(0));
        assert_eq!(take("7:8:7"), Some(1), "6 comes later");
        assert_eq!(take("8:8:"), Some(2));
    }

    #[test]
    fn transactions_are_compared_across_the_end_of_their_numbers() {
        let high = 1_u64 << 32;
        let first = high + 5;
        let last = high + 7;
        let snapshot = snapshot(&format!("{first}:{last}:{first}"), 1);
        let sees = [u32::MAX, 4, 5, 6, 7, 8].map(|transaction| snapshot.sees(transaction));
        assert_eq!(sees, [true, true, false, true, false, false]);
    }
}
