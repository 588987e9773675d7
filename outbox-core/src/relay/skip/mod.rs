//! What reads may pass over because it is done. Only for speed: what is left of deleted rows under an old
//! snapshot makes a read that looks at all of it slow.

mod deleted;
mod low_watermark;

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;

use self::{deleted::Gone, low_watermark::LowWatermark};
use crate::store::{OutboxRow, SeqRuns, WatermarkProbe};

/// How often a read looks at everything, at most.
const EVERYTHING_EVERY: Duration = Duration::from_secs(5);
/// And the part of the time that those reads take, at most: with what is left of millions of rows before
/// the first one, one takes seconds.
const EVERYTHING_SHARE: u32 = 20;

/// The numbers below the low watermark, and those that this relay has deleted: no row has one of them any more.
///
/// They can yet be handed out again, by a restored backup or a table that is emptied with its sequence,
/// which a connection may survive. So a sequence that went back ends all of it, and now and then a read
/// looks at everything.
#[derive(Debug, Default)]
pub(super) struct Past {
    low_watermark: LowWatermark,
    gone: Gone,
    /// Numbers at or below the low watermark that came back from the held table and were not read yet.
    returned: BTreeSet<i64>,
    /// When a read looks at everything again.
    everything_at: Option<Instant>,
    /// Whether a low watermark was proved, and nothing has put it in doubt since.
    proved: bool,
    /// The highest number that was read.
    last_read: i64,
}

/// What a read looks at.
#[derive(Debug)]
pub(super) struct Look {
    pub(super) low_watermark: i64,
    pub(super) exclude: SeqRuns,
    pub(super) began: Began,
}

/// How a read began.
#[derive(Debug, Clone, Copy)]
pub(super) struct Began {
    pub(super) at: Instant,
    pub(super) everything: bool,
    /// The passed candidate up to which it moves the low watermark.
    proves: Option<i64>,
}

impl Past {
    /// What a read that begins now looks at, with these rows in memory.
    pub(super) fn look(&self, in_memory: SeqRuns, now: Instant) -> Look {
        let everything = self.everything_at.is_none_or(|at| at <= now);
        let began = Began {
            at: now,
            everything,
            proves: self.low_watermark.pending(),
        };
        if everything {
            return Look {
                low_watermark: 0,
                exclude: in_memory,
                began,
            };
        }
        let mut low_watermark = self.low_watermark.get();
        let mut exclude = self.gone.longest();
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
        Look {
            low_watermark,
            exclude: in_memory.and(exclude),
            began,
        }
    }

    /// Rows come back under these numbers.
    pub(super) fn returned(&mut self, seqs: impl IntoIterator<Item = i64>) {
        let low_watermark = self.low_watermark.get();
        self.returned
            .extend(seqs.into_iter().filter(|seq| *seq <= low_watermark));
    }

    /// A read returned these rows, the lowest ones. If there are none, the outbox had none to read.
    pub(super) fn read(&mut self, began: Began, rows: &[OutboxRow], now: Instant) {
        if rows.iter().any(|row| self.gone.contains(row.seq)) {
            self.reset();
        }
        if began.everything {
            let took = now.saturating_duration_since(began.at);
            self.everything_at = Some(now + EVERYTHING_EVERY.max(took * EVERYTHING_SHARE));
        }
        // Fewer rows than asked for can also mean that the byte limit cut the read.
        let complete_to = rows.last().map_or(i64::MAX, |row| row.seq);
        let before = self.low_watermark.get();
        self.low_watermark.read(began.proves, complete_to);
        if began.proves.is_some() && !self.proves() {
            self.proved = true;
        }
        if rows.first().is_some_and(|row| row.seq <= before) {
            // Perhaps the sequence went back.
            self.proved = false;
        }
        self.last_read = rows.last().map_or(0, |row| row.seq).max(self.last_read);
        self.returned.retain(|seq| *seq > complete_to);
        self.gone.forget_to(self.low_watermark.get());
    }

    /// These rows were deleted, each of them.
    pub(super) fn deleted(&mut self, seqs: impl IntoIterator<Item = i64>) {
        self.gone.add(seqs);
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

    /// What a read now would look at.
    fn looks(past: &Past, now: Instant) -> (i64, Vec<(i64, i64)>) {
        let look = past.look(SeqRuns::of([7_000]), now);
        (look.low_watermark, look.exclude.as_slice().to_vec())
    }

    fn read(past: &mut Past, rows: &[i64], began: Instant, now: Instant) {
        let look = past.look(SeqRuns::default(), began);
        let rows: Vec<_> = rows.iter().map(|&seq| row(seq)).collect();
        past.read(look.began, &rows, now);
    }

    #[tokio::test(start_paused = true)]
    async fn reads_pass_over_what_is_done() {
        let (start, mut past) = (Instant::now(), Past::default());
        read(&mut past, &[1], start, start);
        assert_eq!(looks(&past, start), (0, vec![(7_000, 7_000)]));
        past.deleted(2_001..=6_999);
        assert_eq!(looks(&past, start), (0, vec![(2_001, 7_000)]), "in one run");
        past.probed(probe(5_000, true));
        read(&mut past, &[2_000], start, start);
        assert_eq!(looks(&past, start), (2_000, vec![(2_001, 7_000)]));
        read(&mut past, &[], start, start);
        assert_eq!(looks(&past, start), (5_000, vec![(2_001, 7_000)]));
        past.probed(probe(8_000, true));
        read(&mut past, &[], start, start);
        assert_eq!(looks(&past, start), (8_000, vec![(7_000, 7_000)]));
    }

    #[tokio::test(start_paused = true)]
    async fn looking_at_everything_takes_a_small_part_of_the_time() {
        let (start, mut past) = (Instant::now(), Past::default());
        past.probed(probe(5_000, true));
        past.deleted(2_001..=6_999);
        let everything = (0, vec![(7_000, 7_000)]);
        assert_eq!(looks(&past, start), everything);
        read(&mut past, &[1_000], start, start);
        let later = start + EVERYTHING_EVERY;
        let before = later - Duration::from_millis(1);
        assert_eq!(looks(&past, before), (1_000, vec![(2_001, 7_000)]));
        assert_eq!(looks(&past, later), everything);
        let slow = later + Duration::from_secs(2);
        read(&mut past, &[2_000], later, slow);
        assert_eq!(looks(&past, slow + Duration::from_secs(39)).0, 2_000);
        assert_eq!(looks(&past, slow + Duration::from_secs(40)), everything);
    }

    #[tokio::test(start_paused = true)]
    async fn without_new_events_there_is_nothing_to_prove() {
        let (start, mut past) = (Instant::now(), Past::default());
        assert!(past.wants_proof());
        past.probed(probe(0, true));
        read(&mut past, &[], start, start);
        assert!(!past.wants_proof(), "of a new outbox either");
        read(&mut past, &[1, 2], start, start);
        assert!(past.wants_proof());
        past.probed(probe(2, true));
        read(&mut past, &[3], start, start);
        read(&mut past, &[], start, start);
        assert!(past.wants_proof(), "the last event came later");
        past.probed(probe(3, true));
        read(&mut past, &[], start, start);
        assert!(!past.wants_proof());
        read(&mut past, &[1], start, start);
        assert!(past.wants_proof(), "the sequence may have gone back");
    }

    #[tokio::test(start_paused = true)]
    async fn numbers_that_come_again_end_all_of_it() {
        let (start, mut past) = (Instant::now(), Past::default());
        let everything = (0, vec![(7_000, 7_000)]);
        let fill = |past: &mut Past| {
            past.probed(probe(5_000, true));
            read(past, &[], start, start);
            past.deleted(5_001..=6_000);
            assert_eq!(
                looks(past, start),
                (5_000, vec![(5_001, 6_000), (7_000, 7_000)])
            );
        };
        fill(&mut past);
        past.probed(probe(4_999, false));
        assert_eq!(looks(&past, start), everything, "the sequence went back");
        fill(&mut past);
        read(&mut past, &[5_500], start, start);
        assert_eq!(
            looks(&past, start),
            everything,
            "a number was handed out again"
        );
        fill(&mut past);
        let began = past.look(SeqRuns::default(), start).began;
        past.reset();
        past.read(began, &[], start);
        assert_eq!(
            looks(&past, start),
            everything,
            "an old read proves nothing"
        );
    }
}
