//! Limits the publishes to subjects that may not answer.
//!
//! A publish that is never answered keeps its place in the window until its time-out. A circuit stops that for one subject, but
//! a filter has any number of subjects. So when one of them times out, the others are probed: their rows share half of the window,
//! until their subject has answered.

use std::{
    collections::{HashSet, VecDeque},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
};

/// A row, and the hash of its subject.
type Waiting = (i64, u64);

#[derive(Debug)]
pub(super) struct Probes {
    /// The most rows in flight.
    limit: usize,
    in_flight: HashSet<i64>,
    new: VecDeque<Waiting>,
    /// Rows that came back from the held table. They take turns with the new ones.
    returned: VecDeque<Waiting>,
    returned_first: bool,
}

impl Probes {
    pub(super) fn new(window: usize) -> Self {
        Self {
            limit: window.div_ceil(2),
            in_flight: HashSet::new(),
            new: VecDeque::new(),
            returned: VecDeque::new(),
            returned_first: false,
        }
    }

    pub(super) fn push(&mut self, seq: i64, subject: &str, returned: bool) {
        let queue = match returned {
            true => &mut self.returned,
            false => &mut self.new,
        };
        queue.push_back((seq, hash(subject)));
    }

    /// The next row to send, if there is a place for it.
    pub(super) fn next(&mut self) -> Option<i64> {
        if self.in_flight.len() >= self.limit {
            return None;
        }
        self.returned_first = !self.returned_first;
        let (first, second) = match self.returned_first {
            true => (&mut self.returned, &mut self.new),
            false => (&mut self.new, &mut self.returned),
        };
        let (seq, _) = first.pop_front().or_else(|| second.pop_front())?;
        self.in_flight.insert(seq);
        Some(seq)
    }

    /// A row is no longer in flight. Returns whether it was a probe.
    pub(super) fn ended(&mut self, seq: i64) -> bool {
        self.in_flight.remove(&seq)
    }

    /// Takes the waiting rows of a subject.
    pub(super) fn take_subject(&mut self, subject: &str) -> Vec<i64> {
        let (wanted, mut taken) = (hash(subject), Vec::new());
        for queue in [&mut self.returned, &mut self.new] {
            queue.retain(|(seq, subject)| {
                taken.extend((*subject == wanted).then_some(*seq));
                *subject != wanted
            });
        }
        taken
    }

    /// Takes the rows that wait behind the first ones of each queue.
    pub(super) fn take_all_but(&mut self, new: usize, returned: usize) -> Vec<i64> {
        let new = self.new.drain(new.min(self.new.len())..);
        let returned = self.returned.drain(returned.min(self.returned.len())..);
        new.chain(returned).map(|(seq, _)| seq).collect()
    }

    pub(super) fn waiting(&self) -> impl Iterator<Item = i64> {
        self.new.iter().chain(&self.returned).map(|(seq, _)| *seq)
    }

    pub(super) fn has_returned(&self) -> bool {
        !self.returned.is_empty()
    }
}

fn hash(subject: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(subject)
}
