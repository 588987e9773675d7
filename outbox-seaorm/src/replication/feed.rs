//! The rows that a relay takes from the stream, without those that it has read from the table.

use std::collections::{HashMap, VecDeque};

use outbox_core::store::OutboxRow;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

/// The received rows of each target, while a stream is open.
#[derive(Debug, Default)]
pub(crate) struct Feeds(Mutex<Open>);

#[derive(Debug, Default)]
pub(crate) struct Open {
    /// Counts the streams. A snapshot fits only the one that was open when it was taken.
    pub(crate) stream: u64,
    pub(crate) feeds: HashMap<String, Feed>,
    /// How many streams in a row could not be opened.
    pub(crate) failures: u32,
    /// When a relay has asked for rows last.
    pub(crate) asked: Option<Instant>,
}

impl Open {
    /// The stream has told of everything up to here.
    pub(crate) fn reached(&mut self, position: u64) {
        for feed in self.feeds.values_mut() {
            feed.reached(position);
        }
    }
}

impl Feeds {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Open> {
        self.0.lock()
    }
}

/// A row that a transaction has inserted.
#[derive(Debug)]
pub(crate) struct Change {
    /// Where the transaction's commit is in the database's log.
    pub(crate) commit: u64,
    pub(crate) transaction: u32,
    pub(crate) row: OutboxRow,
}

/// The rows of one outbox, in the order of their commits.
#[derive(Debug, Default)]
pub(crate) struct Feed {
    changes: VecDeque<Change>,
    bytes: usize,
    /// Whether the relay has read everything from the table that was committed before the first change that it takes.
    caught_up: bool,
    /// Changes that this snapshot sees were read from the table.
    snapshot: Option<Snapshot>,
    /// Rows that were read from the table since, and how often each of them is still to come.
    read: HashMap<i64, u32>,
    /// Up to where the stream has come.
    position: u64,
    /// Counts how often changes were dropped.
    drops: u32,
}

impl Feed {
    pub(crate) fn push(&mut self, change: Change) {
        self.bytes += change.row.size();
        self.changes.push_back(change);
    }

    /// How much memory the rows take.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Drops the changes that the relay has not taken. The table still has their rows.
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

    /// The stream has told of everything up to here.
    pub(crate) fn reached(&mut self, position: u64) {
        self.position = self.position.max(position);
    }

    /// Whether there are changes; `None` while the table is to be read.
    pub(crate) fn is_waiting(&self) -> Option<bool> {
        let late = |snapshot: &Snapshot| self.position < snapshot.end;
        let ready = self.caught_up && !self.snapshot.as_ref().is_some_and(late);
        ready.then_some(!self.changes.is_empty())
    }

    /// The next rows that a statement with this snapshot sees; `None` while the table is to be read.
    pub(crate) fn take(
        &mut self,
        limit: u32,
        max_bytes: usize,
        visible: &Snapshot,
    ) -> Option<Vec<OutboxRow>> {
        self.is_waiting()?;
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while rows.len() < limit as usize
            && let Some(next) = self.changes.front()
            && visible.sees(next.transaction)
        {
            bytes += next.row.payload.len();
            if bytes > max_bytes && !rows.is_empty() {
                break;
            }
            if let Some(change) = self.changes.pop_front() {
                self.bytes -= change.row.size();
                if !self.was_read(&change) {
                    rows.push(change.row);
                }
            }
        }
        Some(rows)
    }

    fn was_read(&mut self, change: &Change) -> bool {
        if let Some(snapshot) = &self.snapshot {
            if change.commit >= snapshot.end {
                // So are all that follow.
                self.snapshot = None;
            } else if snapshot.sees(change.transaction) {
                return true;
            }
        }
        let Some(count) = self.read.get_mut(&change.row.seq) else {
            return false;
        };
        *count -= 1;
        if *count == 0 {
            self.read.remove(&change.row.seq);
        }
        true
    }

    /// These rows were read from the table. Returns whether the table is still to be read.
    pub(crate) fn read(&mut self, rows: &[OutboxRow]) -> bool {
        if !self.read.is_empty() {
            // The stream has not told of rows that were read seconds ago.
            self.fall_behind();
        }
        if self.caught_up {
            for row in rows {
                *self.read.entry(row.seq).or_default() += 1;
            }
        }
        !self.caught_up
    }

    /// The relay has forgotten its rows, and begins with the table.
    pub(crate) fn fall_behind(&mut self) {
        self.caught_up = false;
        self.read.clear();
    }

    /// A read that began after this snapshot has found nothing.
    pub(crate) fn catch_up(&mut self, snapshot: Snapshot) {
        self.caught_up = true;
        self.snapshot = Some(snapshot);
    }
}

/// Which transactions a statement sees.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Snapshot {
    /// All transactions below this one have ended.
    lowest: u64,
    /// Those from this one on have not begun.
    next: u64,
    /// Those between the two that have not ended.
    running: Vec<u64>,
    /// The end of the database's log, a moment later.
    end: u64,
}

impl Snapshot {
    /// From the text of `pg_current_snapshot()`, such as `10:20:10,14`.
    pub(crate) fn parse(text: &str, end: u64) -> Option<Self> {
        let mut parts = text.split(':');
        let (lowest, next) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let running = parts.next()?.split(',').filter(|id| !id.is_empty());
        let running: Result<_, _> = running.map(str::parse).collect();
        Some(Self {
            lowest,
            next,
            running: running.ok()?,
            end,
        })
    }

    fn sees(&self, transaction: u32) -> bool {
        // The stream has the lower half of a transaction's number. The number is near the snapshot.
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

    fn change(commit: u64, transaction: u32, seq: i64) -> Change {
        Change {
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
        assert!(feed.read(&[row(1)]));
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
        assert!(!feed.read(&[row(7)]));
        feed.push(change(1, 11, 6));
        feed.push(change(2, 12, 7));
        // It was held, and came back under its number.
        feed.push(change(3, 13, 7));
        assert_eq!(taken(&mut feed), Some(vec![6, 7]));
        assert!(!feed.read(&[row(8)]));
        assert!(feed.read(&[row(9)]), "the stream is late");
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
        let (first, last) = (high + 5, high + 7);
        let snapshot = snapshot(&format!("{first}:{last}:{first}"), 1);
        let sees = [u32::MAX, 4, 5, 6, 7, 8].map(|transaction| snapshot.sees(transaction));
        assert_eq!(sees, [true, true, false, true, false, false]);
    }
}
