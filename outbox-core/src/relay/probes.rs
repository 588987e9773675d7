//! Limits the publishes to subjects that may never answer.
//!
//! A publish without an answer keeps its slot in the window until its time-out. A circuit prevents more such publishes
//! for one subject. But a filter such as `shop.*.orders.placed` can stand for any number of subjects, which together
//! could fill the window. So after one subject has timed out, the rows of the filter's other subjects are sent as
//! *probes*, until their subject has answered. All probes together may use only half of the window.

use std::{
    collections::{HashSet, VecDeque},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
};

use super::row_origin::RowOrigin;

/// A row that waits to be sent as a probe: a publish that tests whether the row's subject answers.
#[derive(Debug)]
struct WaitingProbe {
    seq: i64,
    subject_hash: u64,
}

/// The probes that wait or are in flight. A probe is a row whose subject may never answer, because a similar subject
/// has timed out. Probes may fill only half of the window, so that other rows can still be sent.
#[derive(Debug)]
pub(super) struct SubjectProbes {
    max_in_flight: usize,
    in_flight: HashSet<i64>,
    new: VecDeque<WaitingProbe>,
    /// The waiting rows that come from the held table. They alternate with the new rows, so that neither kind starves.
    requeued: VecDeque<WaitingProbe>,
    /// The kind of row that the last probe preferred.
    preferred: RowOrigin,
}

impl SubjectProbes {
    pub(super) fn new(window: usize) -> Self {
        Self {
            max_in_flight: window.div_ceil(2),
            in_flight: HashSet::new(),
            new: VecDeque::new(),
            requeued: VecDeque::new(),
            preferred: RowOrigin::New,
        }
    }

    pub(super) fn push(&mut self, seq: i64, subject: &str, origin: RowOrigin) {
        let subject_hash = hash(subject);
        self.queue(origin)
            .push_back(WaitingProbe { seq, subject_hash });
    }

    const fn queue(&mut self, origin: RowOrigin) -> &mut VecDeque<WaitingProbe> {
        match origin {
            RowOrigin::New => &mut self.new,
            RowOrigin::Requeued => &mut self.requeued,
        }
    }

    /// Returns the next probe to send, if the probes' share of the window has room.
    pub(super) fn next_to_send(&mut self) -> Option<i64> {
        if self.in_flight.len() >= self.max_in_flight {
            return None;
        }
        let previous = self.preferred;
        self.preferred = match previous {
            RowOrigin::New => RowOrigin::Requeued,
            RowOrigin::Requeued => RowOrigin::New,
        };
        let preferred = self.queue(self.preferred).pop_front();
        let probe = preferred.or_else(|| self.queue(previous).pop_front())?;
        self.in_flight.insert(probe.seq);
        Some(probe.seq)
    }

    /// Records that a row is no longer in flight. Returns whether the row was a probe.
    pub(super) fn end(&mut self, seq: i64) -> bool {
        self.in_flight.remove(&seq)
    }

    /// Removes and returns the waiting rows of a subject.
    pub(super) fn take_subject(&mut self, subject: &str) -> Vec<i64> {
        let subject_hash = hash(subject);
        let mut taken = Vec::new();
        for queue in [&mut self.requeued, &mut self.new] {
            queue.retain(|probe| {
                let is_of_subject = probe.subject_hash == subject_hash;
                if is_of_subject {
                    taken.push(probe.seq);
                }
                !is_of_subject
            });
        }
        taken
    }

    /// Removes and returns the waiting rows, except the first `keep_new` new rows and the first `keep_requeued` requeued rows.
    pub(super) fn take_all_but(&mut self, keep_new: usize, keep_requeued: usize) -> Vec<i64> {
        let new = self.new.drain(keep_new.min(self.new.len())..);
        let requeued = self
            .requeued
            .drain(keep_requeued.min(self.requeued.len())..);
        new.chain(requeued).map(|probe| probe.seq).collect()
    }

    pub(super) fn waiting(&self) -> impl Iterator<Item = i64> {
        self.new.iter().chain(&self.requeued).map(|probe| probe.seq)
    }

    pub(super) fn has_requeued_rows(&self) -> bool {
        !self.requeued.is_empty()
    }
}

fn hash(subject: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(subject)
}
