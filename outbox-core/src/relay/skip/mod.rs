//! The numbers that reads may skip, because their rows are deleted. Only for speed: what is left of deleted rows under an old
//! snapshot makes a read that looks at all of it slow.
//!
//! Reads skip the numbers of rows that the relay has deleted. On PostgreSQL, they also skip numbers that no open transaction can still
//! insert. A periodic read checks both ends of the skipped numbers, because a restored backup reuses numbers.

mod deleted;
mod low_watermark;

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;

use self::{deleted::DeletedRanges, low_watermark::LowWatermark};
use crate::store::{OutboxRow, SeqRuns, WatermarkProbe};

/// How often a read checks that skipped numbers have no rows.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// How many numbers a check reads at each end of the skipped ones.
const CHECKED: i64 = 1_000;
/// Reads of all numbers take at most one part in so many of the time. Behind millions of deleted rows, one takes seconds.
const FULL_READ_SHARE: u32 = 1_000;

/// The numbers that reads skip: those below the low watermark, and those that this relay has deleted.
///
/// A restored backup, or a table that is emptied with its sequence, hands out numbers again, and a connection can survive
/// that. Such a sequence starts at the lowest number, or passes the highest skipped ones. So checks read both ends. Only
/// a full read finds a row that was inserted between them.
#[derive(Debug, Default)]
pub(super) struct Skipped {
    low_watermark: LowWatermark,
    deleted: DeletedRanges,
    /// Numbers at or below the low watermark that came back from the held table and were not read yet.
    returned: BTreeSet<i64>,
    /// When the next check and the next full read are due.
    check_at: Option<Instant>,
    full_read_at: Option<Instant>,
    /// The highest number that was read or deleted: now, and at the last check.
    highest: i64,
    highest_at_check: i64,
    /// The last read returned all rows up to this number.
    read_to: i64,
    /// Whether a low watermark was proved.
    proved: bool,
    /// The highest number that was read.
    last_read: i64,
}

/// The extent of a read.
#[derive(Debug)]
pub(super) struct Look {
    pub(super) low_watermark: i64,
    pub(super) exclude: SeqRuns,
    pub(super) began: Began,
}

/// Which of the skipped numbers a read includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    /// None of them.
    Remaining,
    /// The lowest ones, and those since shortly before the last check.
    Ends,
    /// All of them.
    Full,
}

/// How a read began.
#[derive(Debug, Clone, Copy)]
pub(super) struct Began {
    pub(super) at: Instant,
    pub(super) extent: Extent,
    /// The passed candidate up to which it moves the low watermark.
    proves: Option<i64>,
}

impl Skipped {
    /// The extent of a read that begins now, with these rows in memory.
    pub(super) fn look(&self, in_memory: SeqRuns, now: Instant) -> Look {
        let is_due = |at: Option<Instant>| at.is_none_or(|at| at <= now);
        let extent = match (is_due(self.check_at), is_due(self.full_read_at)) {
            (true, true) => Extent::Full,
            (true, false) => Extent::Ends,
            (false, _) => Extent::Remaining,
        };
        let began = Began {
            at: now,
            extent,
            proves: self.low_watermark.pending(),
        };
        if extent == Extent::Full {
            return Look {
                low_watermark: 0,
                exclude: in_memory,
                began,
            };
        }
        let mut low_watermark = self.low_watermark.get();
        let mut exclude = self.deleted.longest();
        // Rows with keys are confirmed out of order, so short ranges of deleted numbers lie between the rows in memory.
        // The read would look into each such gap, which is slow on MariaDB.
        for (first, last) in in_memory.as_slice() {
            exclude.extend(self.deleted.run_of(first.saturating_sub(1)));
            exclude.extend(self.deleted.run_of(last.saturating_add(1)));
        }
        if let Some(first) = self.returned.first() {
            // Of what lies below the low watermark, only these.
            let (mut low, high) = (first - 1, low_watermark);
            low_watermark = low_watermark.min(low);
            for &seq in self.returned.iter().chain([&high.saturating_add(1)]) {
                if low + 1 < seq {
                    exclude.push((low + 1, seq - 1));
                }
                low = seq;
            }
        }
        if extent == Extent::Ends {
            exclude.push((1, std::mem::take(&mut low_watermark)));
            exclude.retain_mut(|(first, last)| {
                *first = (*first).max(CHECKED + 1);
                *last = (*last).min(self.highest_at_check - CHECKED);
                first <= last
            });
        }
        Look {
            low_watermark,
            exclude: in_memory.and(exclude),
            began,
        }
    }

    /// The lowest number that has a row, as far as the relay knows.
    pub(super) fn first_seq(&self, in_memory: &SeqRuns) -> i64 {
        let known = in_memory.as_slice().first().map(|run| run.0);
        let known = known.into_iter().chain(self.returned.first().copied());
        known.fold(self.read_to.saturating_add(1), i64::min)
    }

    /// Rows come back under these numbers.
    pub(super) fn returned(&mut self, seqs: impl IntoIterator<Item = i64>) {
        let low_watermark = self.low_watermark.get();
        self.returned
            .extend(seqs.into_iter().filter(|seq| *seq <= low_watermark));
    }

    /// A read returned these rows, the lowest ones. If there are none, the outbox had none to read.
    pub(super) fn read(&mut self, began: Began, rows: &[OutboxRow], now: Instant) {
        if rows.iter().any(|row| self.contains(row.seq)) {
            self.reset();
        }
        self.highest = rows.last().map_or(0, |row| row.seq).max(self.highest);
        self.read_to = rows.last().map_or(self.highest, |row| row.seq);
        if began.extent != Extent::Remaining {
            self.check_at = Some(now + CHECK_EVERY);
            self.highest_at_check = self.highest;
        }
        if began.extent == Extent::Full {
            let took = now.saturating_duration_since(began.at);
            self.full_read_at = Some(now + took * FULL_READ_SHARE);
        }
        // Fewer rows than asked for can also mean that the byte limit cut the read.
        let complete_to = rows.last().map_or(i64::MAX, |row| row.seq);
        self.low_watermark.read(began.proves, complete_to);
        if began.proves.is_some() && !self.proves() {
            self.proved = true;
        }
        self.last_read = rows.last().map_or(0, |row| row.seq).max(self.last_read);
        self.returned.retain(|seq| *seq > complete_to);
        self.deleted.forget_to(self.low_watermark.get());
    }

    /// These rows, which ascend, were admitted without a read.
    pub(super) fn admitted(&mut self, rows: &[OutboxRow]) {
        self.last_read = rows.last().map_or(0, |row| row.seq).max(self.last_read);
    }

    /// Whether reads skip this number.
    pub(super) fn contains(&self, seq: i64) -> bool {
        let is_below = seq <= self.low_watermark.get() && !self.returned.contains(&seq);
        is_below || self.deleted.contains(seq)
    }

    /// Whether a number below `seq` is neither skipped nor known to the caller. The outbox can have a row with such a number.
    pub(super) fn has_unknown_before(&self, seq: i64, is_known: impl Fn(i64) -> bool) -> bool {
        let mut next = self.low_watermark.get().saturating_add(1);
        while next < seq {
            next = match self.deleted.run_of(next) {
                Some((_, last)) => last.saturating_add(1),
                None if is_known(next) => next + 1,
                None => return true,
            };
        }
        !self.returned.is_empty()
    }

    /// These rows were deleted, each of them.
    pub(super) fn deleted(&mut self, seqs: impl IntoIterator<Item = i64>) {
        let note = |seq: &i64| self.highest = self.highest.max(*seq);
        self.deleted.add(seqs.into_iter().inspect(note));
    }

    /// The last step of proving a low watermark that has not passed.
    pub(super) const fn last_probe(&self) -> Option<WatermarkProbe> {
        self.low_watermark.last()
    }

    /// A low watermark is proved up to a number that reads have not come to yet.
    const fn proves(&self) -> bool {
        self.low_watermark.pending().is_some()
    }

    /// Whether there is something to prove. While no events come, there is not.
    pub(super) const fn wants_proof(&self) -> bool {
        !self.proves() && (!self.proved || self.last_read > self.low_watermark.get())
    }

    pub(super) fn probed(&mut self, probe: Option<WatermarkProbe>) {
        if probe.is_some_and(|probe| probe.candidate < self.low_watermark.get()) {
            return self.reset();
        }
        self.low_watermark.probed(probe);
    }

    /// Forgets everything: numbers can be handed out twice by a failover or a restored backup.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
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
            id: Uuid::from_u128(1),
            event_type: "t".to_owned(),
            version: 1,
            subject: "s".to_owned(),
            key: None,
            headers: String::new(),
            payload: Bytes::new(),
            occurred_at: SystemTime::UNIX_EPOCH,
            attempts: 0,
        }
    }

    fn probe(candidate: i64, passed: bool) -> Option<WatermarkProbe> {
        Some(WatermarkProbe {
            candidate,
            marker: 1,
            passed,
        })
    }

    /// The extent of a read that begins now.
    fn looks(skipped: &Skipped, now: Instant) -> (i64, Vec<(i64, i64)>) {
        let look = skipped.look(SeqRuns::of([7_000]), now);
        (look.low_watermark, look.exclude.as_slice().to_vec())
    }

    fn read(skipped: &mut Skipped, rows: &[i64], began: Instant, now: Instant) {
        let look = skipped.look(SeqRuns::default(), began);
        let rows: Vec<_> = rows.iter().map(|&seq| row(seq)).collect();
        skipped.read(look.began, &rows, now);
    }

    #[tokio::test(start_paused = true)]
    async fn reads_pass_over_what_is_done() {
        let (start, mut skipped) = (Instant::now(), Skipped::default());
        read(&mut skipped, &[1], start, start);
        assert_eq!(looks(&skipped, start), (0, vec![(7_000, 7_000)]));
        skipped.deleted(2_001..=6_999);
        assert_eq!(
            looks(&skipped, start),
            (0, vec![(2_001, 7_000)]),
            "in one run"
        );
        skipped.probed(probe(5_000, true));
        read(&mut skipped, &[2_000], start, start);
        assert_eq!(looks(&skipped, start), (2_000, vec![(2_001, 7_000)]));
        read(&mut skipped, &[], start, start);
        assert_eq!(looks(&skipped, start), (5_000, vec![(2_001, 7_000)]));
        skipped.probed(probe(8_000, true));
        read(&mut skipped, &[], start, start);
        assert_eq!(looks(&skipped, start), (8_000, vec![(7_000, 7_000)]));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_full_reads_give_way_to_checks_of_both_ends() {
        let (start, mut skipped) = (Instant::now(), Skipped::default());
        skipped.probed(probe(5_000, true));
        skipped.deleted(2_001..=6_999);
        let everything = (0, vec![(7_000, 7_000)]);
        assert_eq!(looks(&skipped, start), everything);
        read(&mut skipped, &[1_500], start, start);
        let later = start + CHECK_EVERY;
        let before = later - Duration::from_millis(1);
        assert_eq!(looks(&skipped, before), (1_500, vec![(2_001, 7_000)]));
        assert_eq!(looks(&skipped, later), everything);

        let slow = later + Duration::from_secs(2);
        read(&mut skipped, &[1_800], later, slow);
        let ends = (0, vec![(1_001, 1_800), (2_001, 5_999), (7_000, 7_000)]);
        assert_eq!(looks(&skipped, slow + Duration::from_secs(1_999)), ends);
        assert_eq!(
            looks(&skipped, slow + Duration::from_secs(2_000)),
            everything
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_number_is_in_memory_or_after_the_last_read() {
        let (start, mut skipped) = (Instant::now(), Skipped::default());
        let none = SeqRuns::default();
        assert_eq!(skipped.first_seq(&none), 1);
        read(&mut skipped, &[8, 9], start, start);
        assert_eq!(skipped.first_seq(&SeqRuns::of([8, 9])), 8);
        read(&mut skipped, &[3], start, start);
        assert_eq!(skipped.first_seq(&none), 4, "a transaction committed late");
        read(&mut skipped, &[], start, start);
        assert_eq!(skipped.first_seq(&none), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn without_new_events_there_is_nothing_to_prove() {
        let (start, mut skipped) = (Instant::now(), Skipped::default());
        assert!(skipped.wants_proof());
        skipped.probed(probe(0, true));
        read(&mut skipped, &[], start, start);
        assert!(!skipped.wants_proof(), "of a new outbox either");
        read(&mut skipped, &[1, 2], start, start);
        assert!(skipped.wants_proof());
        skipped.probed(probe(2, true));
        read(&mut skipped, &[3], start, start);
        read(&mut skipped, &[], start, start);
        assert!(skipped.wants_proof(), "the last event came later");
        skipped.probed(probe(3, true));
        read(&mut skipped, &[], start, start);
        assert!(!skipped.wants_proof());
        read(&mut skipped, &[1], start, start);
        assert!(skipped.wants_proof(), "the sequence may have gone back");
    }

    #[tokio::test(start_paused = true)]
    async fn numbers_that_come_again_end_all_of_it() {
        let (start, mut skipped) = (Instant::now(), Skipped::default());
        let everything = (0, vec![(7_000, 7_000)]);
        let fill = |skipped: &mut Skipped| {
            skipped.probed(probe(5_000, true));
            read(skipped, &[], start, start);
            skipped.deleted(5_001..=6_000);
            assert_eq!(
                looks(skipped, start),
                (5_000, vec![(5_001, 6_000), (7_000, 7_000)])
            );
        };
        fill(&mut skipped);
        skipped.probed(probe(4_999, false));
        assert_eq!(looks(&skipped, start), everything, "the sequence went back");
        fill(&mut skipped);
        read(&mut skipped, &[5_500], start, start);
        assert_eq!(
            looks(&skipped, start),
            everything,
            "a number was handed out again"
        );
        fill(&mut skipped);
        let began = skipped.look(SeqRuns::default(), start).began;
        skipped.reset();
        skipped.read(began, &[], start);
        assert_eq!(
            looks(&skipped, start),
            everything,
            "an old read proves nothing"
        );
    }
}
