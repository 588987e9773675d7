//! Remembers the numbers (`seq`) of the rows that this relay has deleted, as *runs* of consecutive numbers. Reads skip
//! these runs, so that they do not scan the old row versions that the database has not cleaned up yet.

use std::{cmp::Reverse, collections::BTreeMap};

use crate::store::SeqRuns;

/// The fewest consecutive deleted numbers for which a read gets an extra SQL condition that skips them.
const MIN_SKIPPED_LENGTH: i64 = 32;
/// The most runs of deleted numbers that a read skips. The longest runs are preferred.
const MAX_SKIPPED_RUNS: usize = 256;
/// The most runs of deleted numbers in memory. A limit is needed, because each transaction that is rolled back leaves
/// unused numbers, and such a gap ends a run.
const MAX_RUNS: usize = 4_096;

/// The runs of consecutive deleted numbers. These numbers never get a row again, unless the database reuses numbers.
///
/// Runs are never joined over a gap, because an open transaction can still commit rows with the gap's numbers.
#[derive(Debug, Default)]
pub(super) struct DeletedRanges {
    /// The last number of each run, by the run's first number.
    runs: BTreeMap<i64, i64>,
}

impl DeletedRanges {
    pub(super) fn add(&mut self, seqs: impl IntoIterator<Item = i64>) {
        let mut seqs: Vec<_> = seqs.into_iter().collect();
        seqs.sort_unstable();
        for &(first, last) in SeqRuns::of(seqs).as_slice() {
            self.add_run(first, last);
        }
        self.limit_runs();
    }

    fn add_run(&mut self, mut first: i64, mut last: i64) {
        while let Some((&begin, &end)) = self.runs.range(..=last.saturating_add(1)).next_back()
            && end.saturating_add(1) >= first
        {
            self.runs.remove(&begin);
            first = first.min(begin);
            last = last.max(end);
        }
        self.runs.insert(first, last);
    }

    /// Forgets runs if there are more than `MAX_RUNS`. The runs with the highest numbers stay, because later deletions
    /// may still join them into longer runs. Of the other runs, the longest ones stay.
    fn limit_runs(&mut self) {
        if self.runs.len() <= MAX_RUNS {
            return;
        }
        if let Some(&from) = self.runs.keys().rev().nth(MAX_RUNS / 2) {
            let highest = self.runs.split_off(&from);
            self.runs = self.longest().into_iter().chain(highest).collect();
        }
    }

    /// Returns the runs that a read should skip, in no particular order.
    pub(super) fn longest(&self) -> Vec<(i64, i64)> {
        let all = self.runs.iter().map(|(&first, &last)| (first, last));
        let mut runs: Vec<_> = all
            .filter(|run| length(run) >= MIN_SKIPPED_LENGTH)
            .collect();
        if runs.len() > MAX_SKIPPED_RUNS {
            runs.sort_unstable_by_key(|run| Reverse(length(run)));
            runs.truncate(MAX_SKIPPED_RUNS);
        }
        runs
    }

    /// Forgets the runs that end at or below `low_watermark`, because reads skip those numbers anyway.
    pub(super) fn forget_to(&mut self, low_watermark: i64) {
        while let Some(run) = self.runs.first_entry()
            && *run.get() <= low_watermark
        {
            run.remove();
        }
    }

    pub(super) fn contains(&self, seq: i64) -> bool {
        self.run_of(seq).is_some()
    }

    /// Returns the first and the last number of the run that contains `seq`.
    pub(super) fn run_of(&self, seq: i64) -> Option<(i64, i64)> {
        let (&first, &last) = self.runs.range(..=seq).next_back()?;
        (seq <= last).then_some((first, last))
    }
}

const fn length(&(first, last): &(i64, i64)) -> i64 {
    last.saturating_sub(first).saturating_add(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(runs: &[(i64, i64)]) -> DeletedRanges {
        let mut deleted = DeletedRanges::default();
        for &(first, last) in runs {
            deleted.add(first..=last);
        }
        deleted
    }

    #[test]
    fn runs_grow_together_and_gaps_stay() {
        let deleted = of(&[(1, 10), (1_001, 2_000), (11, 20), (2_002, 3_500)]);
        assert_eq!(
            deleted.longest(),
            [(1_001, 2_000), (2_002, 3_500)],
            "the others are short"
        );
        let mut deleted = of(&[(1, 500), (1_001, 2_000), (501, 1_000), (2_002, 3_500)]);
        assert_eq!(deleted.longest(), [(1, 2_000), (2_002, 3_500)]);
        assert!(deleted.contains(1) && deleted.contains(2_000) && deleted.contains(2_002));
        assert!(!deleted.contains(0) && !deleted.contains(2_001) && !deleted.contains(3_501));
        deleted.add([2_001, 2_001, 1_500]);
        assert_eq!(deleted.longest(), [(1, 3_500)]);
        deleted.forget_to(3_499);
        assert_eq!(deleted.longest(), [(1, 3_500)]);
        deleted.forget_to(3_500);
        assert!(deleted.longest().is_empty());
    }

    #[test]
    fn runs_are_dropped_only_above_the_limit_and_the_highest_half_stays() {
        let mut deleted = DeletedRanges::default();
        let limit = MAX_RUNS as i64;
        deleted.add((0..limit).map(|run| 2 * run));
        assert_eq!(deleted.runs.len(), MAX_RUNS);
        deleted.add([2 * limit]);
        assert_eq!(deleted.runs.len(), MAX_RUNS / 2 + 1);
        assert!(deleted.contains(limit));
    }

    #[test]
    fn many_gaps_cost_little_memory_and_the_longest_runs_are_told() {
        let mut deleted = of(&[(1, 5_000), (6_000, 6_999)]);
        for number in 0..20_000 {
            let first = 10_000 + number * 10;
            deleted.add(first..first + 9);
            assert!(deleted.runs.len() <= MAX_RUNS);
        }
        assert_eq!(deleted.longest(), [(1, 5_000), (6_000, 6_999)]);
        for number in 0..MAX_SKIPPED_RUNS as i64 {
            let first = 1_000_000 + number * 10_000;
            deleted.add(first..first + 2_000);
        }
        let longest = deleted.longest();
        assert_eq!(longest.len(), MAX_SKIPPED_RUNS);
        assert!(longest.contains(&(1, 5_000)) && !longest.contains(&(6_000, 6_999)));
    }
}
