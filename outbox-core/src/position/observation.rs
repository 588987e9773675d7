//! This module decides from one look at the database and the broker whether there is a doubt, and what to record. It is pure.

use super::baseline::{Doubt, RecordedPosition};
use crate::{
    broker::{ReadPosition, Resume},
    store::DatabaseServer,
};

/// An unchanged position is written again after this many seconds, so that the inbox can forget what lies before it.
const REFRESH: u64 = 600;

/// The state of one consumer in the database, and a later state in the broker.
#[derive(Debug, Clone)]
pub(super) struct Observation {
    pub(super) recorded: RecordedPosition,
    /// The last server of a record that release 0.2 has written.
    pub(super) earlier_server: Option<DatabaseServer>,
    pub(super) server: DatabaseServer,
    pub(super) present: Vec<ReadPosition>,
    /// The time in seconds since 1970.
    pub(super) now: u64,
}

/// The last record that a process has found or written. Each doubt of that time is in this record.
#[derive(Debug, Clone)]
pub(super) struct Seen {
    server: DatabaseServer,
    revision: u64,
}

/// What a write does with the position in a stream that lacks the consumer's durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingDurables {
    /// The durable can have been deleted by mistake.
    Keep,
    /// The consumer has just created each durable that it needs.
    Forget,
}

impl Observation {
    pub(super) fn seen(&self) -> Seen {
        Seen {
            server: self.server.clone(),
            revision: self.recorded.revision,
        }
    }

    /// Returns the doubt that the record lacks, for a process that has last `seen` this.
    pub(super) fn new_doubt(&self, seen: Option<&Seen>) -> Option<Doubt> {
        let own_server = seen.map(|seen| &seen.server);
        let earlier = self
            .recorded
            .server
            .as_ref()
            .or(own_server)
            .or(self.earlier_server.as_ref());
        // The first process that writes after a run has ended records the loss for all. The others only have not watched.
        let seen = seen.filter(|seen| !self.server.has_ended(&seen.server));
        let has_fallen = seen.is_some_and(|seen| seen.revision > self.recorded.revision);
        if has_fallen || earlier.is_some_and(|earlier| self.server.has_ended(earlier)) {
            return Some(Doubt::Loss);
        }
        if earlier.is_some_and(|earlier| earlier.started != self.server.started) {
            return Some(Doubt::Restart);
        }
        let is_other_durable =
            |present: &ReadPosition| match self.recorded.in_stream(&present.window.stream) {
                Some(recorded) => {
                    present.window.deliveries < recorded.window.deliveries
                        || present.window.generation != recorded.window.generation
                }
                None => true,
            };
        let has_other_durable =
            self.recorded.revision > 0 && self.present.iter().any(is_other_durable);
        (seen.is_none() || has_other_durable).then_some(Doubt::Unwatched)
    }

    /// Returns the record to write, if there is a `new` doubt or the consumer has advanced.
    pub(super) fn next_record(
        &self,
        new: Option<Doubt>,
        missing: MissingDurables,
    ) -> Option<RecordedPosition> {
        let forgets = missing == MissingDurables::Forget
            && !self.present.is_empty()
            && self.unobserved().next().is_some();
        // A write would make a comparison in another process begin again.
        if new.is_none() && !forgets && self.needs_comparison() {
            return None;
        }
        let next = |present: &ReadPosition| {
            let recorded = self.recorded_for(present);
            let delivered = present.window.delivered_sequence;
            let until = new.map(|_| delivered).or(recorded.doubted_until);
            match until.filter(|_| can_lack_messages(present, &recorded)) {
                Some(until) => doubting(recorded, present, until.min(delivered)),
                None => self.advanced(present),
            }
        };
        let unobserved = self
            .unobserved()
            .filter(|_| !forgets)
            .map(|recorded| ReadPosition {
                doubted_until: new
                    .filter(|_| !recorded.window.deletes_handled)
                    .map(|_| u64::MAX)
                    .or(recorded.doubted_until),
                ..recorded.clone()
            });
        let mut record = self.record(
            self.present.iter().map(next).chain(unobserved).collect(),
            new.max(self.recorded.doubt),
        );
        if record.doubt.is_some() {
            record.at = self.recorded.at;
        }
        self.differs_from(&record).then_some(record)
    }

    /// Returns the next revision of the record.
    pub(super) fn record(
        &self,
        streams: Vec<ReadPosition>,
        doubt: Option<Doubt>,
    ) -> RecordedPosition {
        RecordedPosition {
            revision: self.recorded.revision + 1,
            at: self.now,
            server: Some(self.server.clone()),
            doubt: doubt.filter(|_| {
                streams
                    .iter()
                    .any(|position| position.doubted_until.is_some())
            }),
            streams,
            ..self.recorded.clone()
        }
    }

    fn differs_from(&self, next: &RecordedPosition) -> bool {
        let old = &self.recorded;
        let is_same = |next: &ReadPosition| {
            old.in_stream(&next.window.stream).is_some_and(|old| {
                (old.resume, old.doubted_until, &old.window.generation)
                    == (next.resume, next.doubted_until, &next.window.generation)
                    && next.window.deliveries >= old.window.deliveries
                    && !next.is_ahead_of(old)
            })
        };
        !next.streams.is_empty()
            && (old.revision == 0
                || next.at > old.at + REFRESH
                || (&old.server, old.doubt, old.streams.len())
                    != (&next.server, next.doubt, next.streams.len())
                || !next.streams.iter().all(is_same))
    }

    /// Returns whether a comparison would learn something now.
    pub(super) fn needs_comparison(&self) -> bool {
        self.doubted().any(|(present, recorded)| {
            self.recorded.doubt > Some(Doubt::Unwatched)
                || present.settled() > recorded.settled()
                || present.settings != recorded.settings
        })
    }

    /// Returns the present and the recorded position of each stream with a doubted range.
    pub(super) fn doubted(&self) -> impl Iterator<Item = (&ReadPosition, &ReadPosition)> {
        self.present.iter().filter_map(|present| {
            let recorded = self.recorded.in_stream(&present.window.stream)?;
            (recorded.doubted_until.is_some() && can_lack_messages(present, recorded))
                .then_some((present, recorded))
        })
    }

    /// Returns the recorded position in the stream of `present`. Without one, that is the start of the durable.
    pub(super) fn recorded_for(&self, present: &ReadPosition) -> ReadPosition {
        let recorded = self.recorded.in_stream(&present.window.stream).cloned();
        recorded.unwrap_or_else(|| {
            let mut origin = ReadPosition {
                observed_at: present.activity.created_at,
                settings: present.settings.clone(),
                ..ReadPosition::default()
            };
            origin.window.stream.clone_from(&present.window.stream);
            origin
        })
    }

    /// Returns the recorded positions in the streams that lack the consumer's durable now.
    pub(super) fn unobserved(&self) -> impl Iterator<Item = &ReadPosition> {
        let is_present = |stream: &String| {
            self.present
                .iter()
                .any(|present| present.window.stream == *stream)
        };
        self.recorded
            .streams
            .iter()
            .filter(move |recorded| !is_present(&recorded.window.stream))
    }

    /// Returns `present` as a record has it. The position is the ack floor. It never passes undelivered messages, because a replica
    /// that lags behind its stream counts none.
    pub(super) fn advanced(&self, present: &ReadPosition) -> ReadPosition {
        let earlier = match present.window.deletes_handled {
            true => 0,
            false => self.recorded_for(present).settled(),
        };
        let resume = match present.settled().max(earlier) {
            0 => present.resume,
            settled => Resume::After(settled),
        };
        ReadPosition {
            resume,
            ..present.clone()
        }
    }
}

/// Returns `recorded` with a doubted range. It names the `present` durable, so that one change of the durable raises one doubt.
fn doubting(mut recorded: ReadPosition, present: &ReadPosition, until: u64) -> ReadPosition {
    recorded.doubted_until = Some(until);
    recorded.window.deliveries = recorded.window.deliveries.min(present.window.deliveries);
    recorded
        .window
        .generation
        .clone_from(&present.window.generation);
    recorded
}

/// Returns whether the stream has messages that the durable has passed since its `recorded` position.
fn can_lack_messages(present: &ReadPosition, recorded: &ReadPosition) -> bool {
    let has_passed = match recorded.resume {
        Resume::After(settled) => present.window.delivered_sequence > settled,
        Resume::Origin | Resume::Since(_) => present.window.deliveries > 0,
    };
    // The settings have the progress of a backfill.
    !present.window.deletes_handled && (has_passed || present.settings != recorded.settings)
}
