//! This module compares a consumer's recorded position with the broker's present one.

use std::time::Duration;

use super::baseline::{Baseline, RecordedPosition};
use crate::{
    broker::{BrokerError, ConsumerSpec, ReadPosition, Resume, StreamChange, SubscribingBroker},
    error::BoxError,
    store::{DatabaseServer, Loss, RuntimeStore},
};

/// A consumer that would read the work of a longer time again needs an operator, because its outside calls would repeat.
pub const MAX_REREAD: Duration = Duration::from_hours(1);

/// An unchanged position is written again after this time, so that its age shows how much was read since.
const REFRESH: Duration = Duration::from_mins(10);

/// The state of one consumer in the database, and a later state in the broker.
pub(super) struct Observation {
    pub(super) row: Option<Loss>,
    pub(super) recorded: RecordedPosition,
    pub(super) server: DatabaseServer,
    pub(super) present: Vec<ReadPosition>,
    /// An earlier look at the streams. A consumer that has no backlog now has passed their ends of that time.
    earlier: Vec<ReadPosition>,
}

/// Returns the consumer's position in each stream that has its durable.
pub(super) async fn positions(
    broker: &dyn SubscribingBroker,
    spec: &ConsumerSpec,
) -> Result<Vec<ReadPosition>, BrokerError> {
    let progress = broker.progress(&spec.name, &spec.subjects).await?;
    Ok(progress
        .map(|progress| progress.positions)
        .unwrap_or_default())
}

impl Observation {
    pub(super) async fn take(
        store: &impl RuntimeStore,
        broker: &dyn SubscribingBroker,
        spec: &ConsumerSpec,
    ) -> Result<Self, BoxError> {
        let rows = store.losses().await?;
        let server = store.database_server().await?;
        let earlier = positions(broker, spec).await?;
        let has_passed_others = |position: &ReadPosition| {
            position.is_drained() && position.window.last_sequence > position.settled()
        };
        let present = match earlier.iter().any(has_passed_others) {
            true => positions(broker, spec).await?,
            false => earlier.clone(),
        };
        Ok(Self {
            earlier,
            ..Self::new(&spec.name, &rows, server, present)
        })
    }

    pub(super) fn new(
        consumer: &str,
        rows: &[Loss],
        server: DatabaseServer,
        present: Vec<ReadPosition>,
    ) -> Self {
        let row = rows.iter().find(|row| row.consumer == consumer).cloned();
        Self {
            recorded: Baseline::of(row.as_ref()).position(),
            row,
            server,
            present,
            earlier: Vec::new(),
        }
    }

    pub(super) fn recorded_server(&self) -> Option<&DatabaseServer> {
        self.row.as_ref()?.server.as_ref()
    }

    fn in_stream(&self, stream: &str) -> Option<&ReadPosition> {
        self.present
            .iter()
            .find(|position| position.window.stream == stream)
    }

    /// Returns the recorded position in the stream of `present`. Without one, that is the start of the durable.
    fn recorded_for(&self, present: &ReadPosition) -> ReadPosition {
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

    /// Returns the present and the recorded position of each stream in which the consumer can have settled more messages.
    pub(super) fn ahead(&self) -> impl Iterator<Item = (&ReadPosition, ReadPosition)> {
        let pairs = self
            .present
            .iter()
            .map(|present| (present, self.recorded_for(present)));
        pairs.filter(|(present, recorded)| match recorded.resume {
            Resume::Origin | Resume::Since(_) => present.window.deliveries > 0,
            Resume::After(_) => present.is_ahead_of(recorded),
        })
    }

    /// Returns whether a return to the record can deliver a message that was settled since.
    pub(super) fn can_read_again(&self) -> bool {
        // Before its first subscription, a process does not see the streams that only another build reads.
        let is_unseen = |recorded: &ReadPosition| {
            let window = &recorded.window;
            matches!(recorded.resume, Resume::After(_))
                && !window.deletes_handled
                && self.in_stream(&window.stream).is_none()
        };
        self.ahead()
            .any(|(present, _)| !present.window.deletes_handled)
            || self.recorded.streams.iter().any(is_unseen)
    }

    /// Returns whether the record no longer describes a durable: the durable has missed a rewind or has false
    /// acknowledgements, or its stream has lost messages and uses their sequences again.
    pub(super) async fn has_invalid_durable(
        &self,
        broker: &dyn SubscribingBroker,
    ) -> Result<bool, BrokerError> {
        for present in self
            .present
            .iter()
            .filter(|present| !present.window.deletes_handled)
        {
            if present.activity.has_false_acknowledgements
                || self
                    .recorded
                    .rewind
                    .is_some_and(|rewind| present.activity.rewind != Some(rewind))
            {
                return Ok(true);
            }
            let recorded = self.recorded_for(present);
            if matches!(recorded.resume, Resume::After(_))
                && !present.window.ends_like(&recorded.window)
                && matches!(
                    broker.stream_change(&recorded.window).await?,
                    StreamChange::Truncated | StreamChange::Recreated
                )
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether no process reads, as far as one observation can show.
    pub(super) fn looks_unread(&self) -> bool {
        let mut present = self.present.iter();
        present.all(|position| !position.activity.has_reader && position.window.ack_pending == 0)
    }

    pub(super) fn exceeds_limit(&self) -> bool {
        self.ahead()
            .any(|(present, recorded)| present.worked_since(&recorded) > MAX_REREAD)
    }

    /// Returns an upper bound of the messages that a rewind delivers again.
    pub(super) fn messages_ahead(&self) -> u64 {
        let count = |(present, recorded): (&ReadPosition, ReadPosition)| {
            let passed = present
                .window
                .delivered_sequence
                .saturating_sub(recorded.settled());
            passed.min(present.window.deliveries)
        };
        self.ahead().map(count).sum()
    }

    /// Returns the positions to which a rewind returns.
    pub(super) fn rewind_target(&self) -> Vec<ReadPosition> {
        let present = self
            .present
            .iter()
            .map(|present| self.recorded_for(present));
        present.chain(self.unobserved().cloned()).collect()
    }

    /// Returns the recorded positions in the streams that lack the consumer's durable now.
    pub(super) fn unobserved(&self) -> impl Iterator<Item = &ReadPosition> {
        let recorded = self.recorded.streams.iter();
        recorded.filter(|recorded| self.in_stream(&recorded.window.stream).is_none())
    }

    /// Returns the present positions as the next record has them.
    pub(super) fn advanced(&self) -> Vec<ReadPosition> {
        let advance = |present: &ReadPosition| {
            let recorded = self.recorded_for(present);
            // The broker does not move an idle durable past the messages of other subjects. A handler that is added later
            // must not get them from a rewind.
            let passed = if present.is_drained() {
                recorded.window.last_sequence
            } else {
                0
            };
            let is_comparable =
                matches!(recorded.resume, Resume::After(_)) && !present.window.deletes_handled;
            let earlier = if is_comparable {
                passed.max(recorded.settled())
            } else {
                0
            };
            let resume = match present.settled().max(earlier).max(self.passed(present)) {
                0 => present.resume,
                settled => Resume::After(settled),
            };
            ReadPosition {
                resume,
                ..present.clone()
            }
        };
        self.present.iter().map(advance).collect()
    }

    /// Returns the sequence up to which the two looks show that the stream has no message for the consumer.
    fn passed(&self, present: &ReadPosition) -> u64 {
        let is_same = |earlier: &&ReadPosition| {
            earlier.window.stream == present.window.stream
                && earlier.window.created == present.window.created
        };
        let earlier = self
            .earlier
            .iter()
            .find(is_same)
            .filter(|_| present.is_drained() && !present.window.deletes_handled);
        earlier.map_or(0, |earlier| {
            earlier
                .window
                .last_sequence
                .min(present.window.last_sequence)
        })
    }

    /// Returns whether the record needs a write.
    pub(super) fn is_outdated(&self) -> bool {
        let has_changed = |present: &ReadPosition| {
            let recorded = self.recorded_for(present);
            !matches!(recorded.resume, Resume::After(_))
                || present.is_ahead_of(&recorded)
                || self.passed(present) > recorded.settled()
                || present.window.generation != recorded.window.generation
        };
        !self.present.is_empty()
            && (self.recorded.revision == 0
                || self.recorded.age() > REFRESH
                || self.recorded_server() != Some(&self.server)
                || self.present.iter().any(has_changed))
    }
}
