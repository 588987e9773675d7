//! Decides which numbers a read of the outbox skips. The number of a row is its `seq`.
//!
//! Skipping serves only speed. While an old snapshot is open, the database keeps the dead versions of deleted rows, and a read
//! that scans them is slow. So reads skip the numbers that the relay has deleted. On PostgreSQL, they also skip the numbers up
//! to the low watermark, which no open transaction can still commit.

mod deleted;
mod low_watermark;

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;

use self::{deleted::DeletedRanges, low_watermark::LowWatermark};
use crate::store::{OutboxRow, SeqRuns, WatermarkProbe};

/// The interval between two checks. A check is a read that includes `seq` values that reads normally skip. It finds new
/// rows if the database has reused these values.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How many of the lowest and of the highest skipped `seq` values a read with [`ReadExtent::Ends`] includes.
const CHECKED_PER_END: i64 = 1_000;
/// A full read skips no deleted rows, and takes seconds if millions of them are not cleaned up yet. So the pause until
/// the next full read lasts this many times as long as the last one took.
const FULL_READ_PAUSE_FACTOR: u32 = 1_000;

/// The numbers (`seq`) that reads skip: those up to the low watermark, and those that this relay has deleted.
///
/// The database reuses numbers after a backup is restored, or after the table is emptied and its sequence is reset. The
/// relay's connection can survive both, so no error warns the relay. New rows then get the lowest numbers again, or
/// their numbers pass through the highest skipped numbers as they grow. So a periodic read, the *check*, includes both
/// ends of the skipped numbers. Only a *full read*, which includes all of them, finds a row between the ends.
#[derive(Debug, Default)]
pub(super) struct SkippedRanges {
    low_watermark: LowWatermark,
    deleted: DeletedRanges,
    /// The numbers at or below the low watermark whose rows were requeued and are not read yet. Reads must not skip them.
    requeued: BTreeSet<i64>,
    /// The time of the next check. `None` means that the check is due at once.
    check_at: Option<Instant>,
    /// The time from which the next check is a full read, which includes all skipped numbers. `None` means at once.
    full_read_at: Option<Instant>,
    /// The highest number that was read or deleted.
    highest: i64,
    /// The value of `highest` at the last check.
    highest_at_check: i64,
    /// The number up to which the last read has returned all rows.
    read_to: i64,
    /// `true` once the reads have raised the low watermark all the way to a proved candidate. Until then, even an idle
    /// relay probes for a low watermark.
    has_proved_once: bool,
    /// The highest number of a row that the engine has read, or has taken from a transaction of this process.
    highest_admitted: i64,
}

/// The numbers that one read leaves out.
#[derive(Debug)]
pub(super) struct ReadPlan {
    pub(super) low_watermark: i64,
    pub(super) exclude: SeqRuns,
    pub(super) start: ReadStart,
}

/// How many of the normally skipped `seq` values a read includes, to find out whether the database has reused them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadExtent {
    /// A normal read, which includes none of the skipped values.
    Unskipped,
    /// The read includes the lowest values, and all values from `CHECKED_PER_END` below the highest value that was
    /// known at the last check.
    Ends,
    /// The read includes all skipped values.
    Full,
}

/// The state at the start of a read, which is needed to apply the read's result.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadStart {
    pub(super) at: Instant,
    pub(super) extent: ReadExtent,
    /// The number up to which the read can raise the low watermark.
    proved_candidate: Option<i64>,
}

impl SkippedRanges {
    /// Plans a read that begins now. The read always leaves out the rows `in_memory`.
    pub(super) fn plan_read(&self, in_memory: SeqRuns, now: Instant) -> ReadPlan {
        let start = ReadStart {
            at: now,
            extent: self.next_extent(now),
            proved_candidate: self.low_watermark.proved_candidate(),
        };
        if start.extent == ReadExtent::Full {
            return ReadPlan {
                low_watermark: 0,
                exclude: in_memory,
                start,
            };
        }
        let mut exclude = self.deleted_runs(&in_memory);
        let mut low_watermark = self.low_watermark.get();
        if let Some(first_requeued) = self.requeued.first() {
            // The read begins at the first requeued row, and excludes the other numbers up to the real low watermark.
            low_watermark = low_watermark.min(first_requeued - 1);
            self.exclude_gaps_between_requeued(*first_requeued, &mut exclude);
        }
        if start.extent == ReadExtent::Ends {
            // The read must include the lowest and the highest numbers. So the low watermark is expressed as one more
            // excluded run, and each excluded run is then trimmed to the range between these two ends.
            exclude.push((1, low_watermark));
            low_watermark = 0;
            exclude.retain_mut(|(first, last)| {
                *first = (*first).max(CHECKED_PER_END + 1);
                *last = (*last).min(self.highest_at_check - CHECKED_PER_END);
                first <= last
            });
        }
        ReadPlan {
            low_watermark,
            exclude: in_memory.and(exclude),
            start,
        }
    }

    fn next_extent(&self, now: Instant) -> ReadExtent {
        let is_due = |at: Option<Instant>| at.is_none_or(|at| at <= now);
        if !is_due(self.check_at) {
            ReadExtent::Unskipped
        } else if is_due(self.full_read_at) {
            ReadExtent::Full
        } else {
            ReadExtent::Ends
        }
    }

    /// Returns the runs of deleted numbers that a read skips: the longest runs, and the runs next to the rows in memory.
    fn deleted_runs(&self, in_memory: &SeqRuns) -> Vec<(i64, i64)> {
        let mut runs = self.deleted.longest();
        // Rows of different ordering keys are confirmed out of order, so short runs of deleted numbers lie between the
        // rows in memory. Unless these runs are excluded too, the read scans each of them separately, which is slow on
        // MariaDB.
        for (first, last) in in_memory.as_slice() {
            runs.extend(self.deleted.run_of(first.saturating_sub(1)));
            runs.extend(self.deleted.run_of(last.saturating_add(1)));
        }
        runs
    }

    /// Adds all numbers from `first_requeued` to the low watermark to `exclude`, except the numbers of requeued rows.
    fn exclude_gaps_between_requeued(&self, first_requeued: i64, exclude: &mut Vec<(i64, i64)>) {
        let above_low_watermark = self.low_watermark.get().saturating_add(1);
        let mut previous = first_requeued - 1;
        for &seq in self.requeued.iter().chain([&above_low_watermark]) {
            if previous + 1 < seq {
                exclude.push((previous + 1, seq - 1));
            }
            previous = seq;
        }
    }

    /// Returns the lowest number that can still have a row, as far as the relay knows.
    pub(super) fn first_seq(&self, in_memory: &SeqRuns) -> i64 {
        let first_in_memory = in_memory.as_slice().first().map(|(first, _)| *first);
        let known = first_in_memory
            .into_iter()
            .chain(self.requeued.first().copied());
        known.fold(self.read_to.saturating_add(1), i64::min)
    }

    /// Records that held rows are requeued under these numbers, so that the low watermark does not hide the rows.
    pub(super) fn on_requeued(&mut self, seqs: impl IntoIterator<Item = i64>) {
        let low_watermark = self.low_watermark.get();
        self.requeued
            .extend(seqs.into_iter().filter(|seq| *seq <= low_watermark));
    }

    /// Applies the result of a read of the table. `rows` are the lowest rows that the read has not left out.
    pub(super) fn on_read(&mut self, start: ReadStart, rows: &[OutboxRow], now: Instant) {
        // A row with a skipped number shows that the database has reused numbers.
        if rows.iter().any(|row| self.contains(row.seq)) {
            self.reset();
        }
        self.highest = rows.last().map_or(0, |row| row.seq).max(self.highest);
        self.read_to = rows.last().map_or(self.highest, |row| row.seq);
        if start.extent != ReadExtent::Unskipped {
            self.check_at = Some(now + CHECK_INTERVAL);
            self.highest_at_check = self.highest;
        }
        if start.extent == ReadExtent::Full {
            let took = now.saturating_duration_since(start.at);
            self.full_read_at = Some(now + took * FULL_READ_PAUSE_FACTOR);
        }
        // Only an empty read proves that no higher row exists. A short read may have been cut by the limit of bytes.
        let complete_to = rows.last().map_or(i64::MAX, |row| row.seq);
        self.low_watermark
            .on_read(start.proved_candidate, complete_to);
        if start.proved_candidate.is_some() && !self.has_unreached_proof() {
            self.has_proved_once = true;
        }
        self.highest_admitted = rows
            .last()
            .map_or(0, |row| row.seq)
            .max(self.highest_admitted);
        self.requeued.retain(|seq| *seq > complete_to);
        self.deleted.forget_to(self.low_watermark.get());
    }

    /// Records rows that the engine has taken from transactions of this process, without a read. The rows must be
    /// sorted by `seq`.
    pub(super) fn on_admitted(&mut self, rows: &[OutboxRow]) {
        self.highest_admitted = rows
            .last()
            .map_or(0, |row| row.seq)
            .max(self.highest_admitted);
    }

    /// Returns whether reads skip this number.
    pub(super) fn contains(&self, seq: i64) -> bool {
        let is_below = seq <= self.low_watermark.get() && !self.requeued.contains(&seq);
        is_below || self.deleted.contains(seq)
    }

    /// Returns whether the outbox can have a row before `seq` that the caller has not seen. That is the case if a lower
    /// number is neither skipped nor accepted by `is_known`, or if a requeued row has not been read yet.
    pub(super) fn has_unknown_before(&self, seq: i64, is_known: impl Fn(i64) -> bool) -> bool {
        let mut next = self.low_watermark.get().saturating_add(1);
        while next < seq {
            next = match self.deleted.run_of(next) {
                Some((_, last)) => last.saturating_add(1),
                None if is_known(next) => next + 1,
                None => return true,
            };
        }
        !self.requeued.is_empty()
    }

    /// Records numbers whose rows the relay has certainly deleted.
    pub(super) fn on_deleted(&mut self, seqs: impl IntoIterator<Item = i64>) {
        let note = |seq: &i64| self.highest = self.highest.max(*seq);
        self.deleted.add(seqs.into_iter().inspect(note));
    }

    /// Returns the result of the last probe, if its candidate for the next low watermark is not proved yet. The next
    /// probe continues from this result. [`LowWatermark`] explains the proof.
    pub(super) const fn last_probe(&self) -> Option<WatermarkProbe> {
        self.low_watermark.last_probe()
    }

    /// Returns whether a candidate for the low watermark is proved, and the reads have not reached it yet.
    const fn has_unreached_proof(&self) -> bool {
        self.low_watermark.proved_candidate().is_some()
    }

    /// Returns whether a probe could raise the low watermark. An idle outbox needs no probes.
    pub(super) const fn wants_proof(&self) -> bool {
        !self.has_unreached_proof()
            && (!self.has_proved_once || self.highest_admitted > self.low_watermark.get())
    }

    pub(super) fn on_probed(&mut self, probe: Option<WatermarkProbe>) {
        // The candidate is the highest `seq` that the database has assigned. If it is below the low watermark, the
        // table's sequence has been set back, and new rows will get numbers that reads skip.
        if probe.is_some_and(|probe| probe.candidate < self.low_watermark.get()) {
            return self.reset();
        }
        self.low_watermark.on_probed(probe);
    }

    /// Forgets all skipped numbers, because the database may reuse them after a failover or a restored backup.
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

    fn open(candidate: i64) -> Option<WatermarkProbe> {
        Some(WatermarkProbe {
            candidate,
            marker: 1,
            passed: false,
        })
    }

    fn passed(candidate: i64) -> Option<WatermarkProbe> {
        open(candidate).map(|probe| WatermarkProbe {
            passed: true,
            ..probe
        })
    }

    /// Returns the low watermark and the excluded runs of a read that begins now.
    fn planned(skipped: &SkippedRanges, now: Instant) -> (i64, Vec<(i64, i64)>) {
        let plan = skipped.plan_read(SeqRuns::of([7_000]), now);
        (plan.low_watermark, plan.exclude.as_slice().to_vec())
    }

    fn read(skipped: &mut SkippedRanges, rows: &[i64], began: Instant, now: Instant) {
        let plan = skipped.plan_read(SeqRuns::default(), began);
        let rows: Vec<_> = rows.iter().map(|&seq| row(seq)).collect();
        skipped.on_read(plan.start, &rows, now);
    }

    #[tokio::test(start_paused = true)]
    async fn reads_pass_over_what_is_done() {
        let start = Instant::now();
        let mut skipped = SkippedRanges::default();
        read(&mut skipped, &[1], start, start);
        assert_eq!(planned(&skipped, start), (0, vec![(7_000, 7_000)]));
        skipped.on_deleted(2_001..=6_999);
        assert_eq!(
            planned(&skipped, start),
            (0, vec![(2_001, 7_000)]),
            "in one run"
        );
        skipped.on_probed(passed(5_000));
        read(&mut skipped, &[2_000], start, start);
        assert_eq!(planned(&skipped, start), (2_000, vec![(2_001, 7_000)]));
        read(&mut skipped, &[], start, start);
        assert_eq!(planned(&skipped, start), (5_000, vec![(2_001, 7_000)]));
        skipped.on_probed(passed(8_000));
        read(&mut skipped, &[], start, start);
        assert_eq!(planned(&skipped, start), (8_000, vec![(7_000, 7_000)]));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_full_reads_give_way_to_checks_of_both_ends() {
        let start = Instant::now();
        let mut skipped = SkippedRanges::default();
        skipped.on_probed(passed(5_000));
        skipped.on_deleted(2_001..=6_999);
        let everything = (0, vec![(7_000, 7_000)]);
        assert_eq!(planned(&skipped, start), everything);
        read(&mut skipped, &[1_500], start, start);
        let later = start + CHECK_INTERVAL;
        let before = later - Duration::from_millis(1);
        assert_eq!(planned(&skipped, before), (1_500, vec![(2_001, 7_000)]));
        assert_eq!(planned(&skipped, later), everything);

        let slow = later + Duration::from_secs(2);
        read(&mut skipped, &[1_800], later, slow);
        let ends = (0, vec![(1_001, 1_800), (2_001, 5_999), (7_000, 7_000)]);
        assert_eq!(planned(&skipped, slow + Duration::from_secs(1_999)), ends);
        assert_eq!(
            planned(&skipped, slow + Duration::from_secs(2_000)),
            everything
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_number_is_in_memory_or_after_the_last_read() {
        let start = Instant::now();
        let mut skipped = SkippedRanges::default();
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
        let start = Instant::now();
        let mut skipped = SkippedRanges::default();
        assert!(skipped.wants_proof());
        skipped.on_probed(passed(0));
        read(&mut skipped, &[], start, start);
        assert!(!skipped.wants_proof(), "of a new outbox either");
        read(&mut skipped, &[1, 2], start, start);
        assert!(skipped.wants_proof());
        skipped.on_probed(passed(2));
        read(&mut skipped, &[3], start, start);
        read(&mut skipped, &[], start, start);
        assert!(skipped.wants_proof(), "the last event came later");
        skipped.on_probed(passed(3));
        read(&mut skipped, &[], start, start);
        assert!(!skipped.wants_proof());
        read(&mut skipped, &[1], start, start);
        assert!(skipped.wants_proof(), "the sequence may have gone back");
    }

    #[tokio::test(start_paused = true)]
    async fn numbers_that_come_again_end_all_of_it() {
        let start = Instant::now();
        let mut skipped = SkippedRanges::default();
        let everything = (0, vec![(7_000, 7_000)]);
        let fill = |skipped: &mut SkippedRanges| {
            skipped.on_probed(passed(5_000));
            read(skipped, &[], start, start);
            skipped.on_deleted(5_001..=6_000);
            assert_eq!(
                planned(skipped, start),
                (5_000, vec![(5_001, 6_000), (7_000, 7_000)])
            );
        };
        fill(&mut skipped);
        skipped.on_probed(open(4_999));
        assert_eq!(
            planned(&skipped, start),
            everything,
            "the sequence went back"
        );
        fill(&mut skipped);
        read(&mut skipped, &[5_500], start, start);
        assert_eq!(
            planned(&skipped, start),
            everything,
            "a number was handed out again"
        );
        fill(&mut skipped);
        let began = skipped.plan_read(SeqRuns::default(), start).start;
        skipped.reset();
        skipped.on_read(began, &[], start);
        assert_eq!(
            planned(&skipped, start),
            everything,
            "an old read proves nothing"
        );
    }
}
