//! The numbers whose rows this relay has deleted, by which its reads pass over what is left of them.

use std::{cmp::Reverse, collections::BTreeMap};

use crate::store::SeqRuns;

/// Reads skip only runs of at least so many numbers.
const WORTH: i64 = 32;
/// Runs that a read is told of, at most: the longest ones.
const TOLD: usize = 256;
/// Runs in memory, at most. Transactions that were rolled back leave gaps, each of which ends a run.
const KEPT: usize = 4_096;

/// Runs of deleted numbers. None of these has a row again, unless numbers are handed out twice.
///
/// Runs are never joined over a gap: a transaction that is still open may have its numbers.
#[derive(Debug, Default)]
pub(super) struct DeletedRanges {
    /// The last number of each run by its first one.
    runs: BTreeMap<i64, i64>,
}

impl DeletedRanges {
    pub(super) fn add(&mut self, seqs: impl IntoIterator<Item = i64>) {
        let mut seqs: Vec<_> = seqs.into_iter().collect();
        seqs.sort_unstable();
        for &(first, last) in SeqRuns::of(seqs).as_slice() {
            self.add_run(first, last);
        }
        self.tidy();
    }

    fn add_run(&mut self, mut first: i64, mut last: i64) {
        while let Some((&begin, &end)) = self.runs.range(..=last.saturating_add(1)).next_back()
            && end.saturating_add(1) >= first
        {
            self.runs.remove(&begin);
            (first, last) = (first.min(begin), last.max(end));
        }
        self.runs.insert(first, last);
    }

    /// Keeps the highest runs, which may still grow together, and the longest of the others.
    fn tidy(&mut self) {
        if self.runs.len() <= KEPT {
            return;
        }
        if let Some(&from) = self.runs.keys().rev().nth(KEPT / 2) {
            let highest = self.runs.split_off(&from);
            self.runs = self.longest().into_iter().chain(highest).collect();
        }
    }

    /// The runs that a read is to be told of, in no order.
    pub(super) fn longest(&self) -> Vec<(i64, i64)> {
        let runs = self.runs.iter().map(|(&first, &last)| (first, last));
        let mut runs: Vec<_> = runs.filter(|run| length(run) >= WORTH).collect();
        if runs.len() > TOLD {
            runs.sort_unstable_by_key(|run| Reverse(length(run)));
            runs.truncate(TOLD);
        }
        runs
    }

    /// Forgets what ends at or below `low_watermark`.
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

    /// The first and the last number of the run that has `seq`.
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
    fn many_gaps_cost_little_memory_and_the_longest_runs_are_told() {
        let mut deleted = of(&[(1, 5_000), (6_000, 6_999)]);
        for number in 0..20_000 {
            let first = 10_000 + number * 10;
            deleted.add(first..first + 9);
            assert!(deleted.runs.len() <= KEPT);
        }
        assert_eq!(deleted.longest(), [(1, 5_000), (6_000, 6_999)]);
        for number in 0..TOLD as i64 {
            let first = 1_000_000 + number * 10_000;
            deleted.add(first..first + 2_000);
        }
        let told = deleted.longest();
        assert_eq!(told.len(), TOLD);
        assert!(told.contains(&(1, 5_000)) && !told.contains(&(6_000, 6_999)));
    }
}
