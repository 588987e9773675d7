//! This module decides what a comparison reads, and which messages it delivers again. It is pure.
//!
//! A comparison first *surveys* its ranges, and changes nothing. Only if the database lacks messages, it reads the ranges again, and
//! copies these messages into the consumer's queue.
//!
//! Up to the ack floor, each missing message is lost. After the floor, in the *rest*, an unacknowledged message is missing, too. But
//! the broker counts those, so more missing messages than that count prove a loss. Without that proof, the rest stays in doubt until
//! the floor passes it.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use super::{
    baseline::{Doubt, RecordedPosition},
    observation::Observation,
};
use crate::broker::{PassedRange, ReadPosition, StreamPosition};

/// How a consumer differs in a comparison.
#[derive(Debug, Clone, Copy)]
pub(super) struct ConsumerKind {
    /// The consumer's transfer waits for the comparison, so no doubt may stay.
    pub(super) has_transfer: bool,
    /// Without an inbox, each message looks lost.
    pub(super) has_inbox: bool,
}

/// What the database has of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    /// The message is in the inbox, in the queue, or a dead letter.
    Present,
    Missing,
    /// The message is missing, and the attempt log says that it waits for a retry.
    Retrying,
    /// The message is missing under its own id. This build lacks its handler, which can give it another one.
    Unknown,
}

/// A message of a range, after its look-up.
#[derive(Debug, Clone, Copy)]
pub(super) struct Finding<'a> {
    pub(super) origin: &'a StreamPosition,
    pub(super) is_settled: bool,
    pub(super) presence: Presence,
}

/// The result of a survey that has found messages to copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CopyPlan {
    /// A lower bound of the lost messages.
    pub(super) lost: u64,
    /// Whether so much work repeats that an operator must agree.
    pub(super) needs_operator: bool,
    rest: RestCopies,
}

/// The missing messages of the rest that a repair copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RestCopies {
    None,
    /// The broker still has a retrying message and its delay. If the message was handled after all, the floor passes it later.
    WithoutRetries,
    All,
}

#[derive(Debug, Default)]
struct RestCounts {
    all: u64,
    missing: u64,
}

/// One comparison of a consumer.
#[derive(Debug)]
pub(super) struct RangeComparison {
    observed: Observation,
    kind: ConsumerKind,
    lost: u64,
    unknown: u64,
    rest: BTreeMap<String, RestCounts>,
    /// The times of the first and the last missing message. Those of the rest have the second place.
    spans: [Option<(SystemTime, SystemTime)>; 2],
}

impl RangeComparison {
    /// Begins a comparison, unless it would learn nothing now.
    pub(super) fn begin(observed: &Observation, kind: ConsumerKind) -> Option<Self> {
        Self::is_due(observed, kind).then(|| Self {
            observed: observed.clone(),
            kind,
            lost: 0,
            unknown: 0,
            rest: BTreeMap::new(),
            spans: [None; 2],
        })
    }

    pub(super) fn is_due(observed: &Observation, kind: ConsumerKind) -> bool {
        let leaves_no_doubt = kind.has_transfer || !kind.has_inbox;
        observed.needs_comparison() || leaves_no_doubt && observed.doubted().next().is_some()
    }

    pub(super) fn follows_loss(&self) -> bool {
        self.observed.recorded.doubt == Some(Doubt::Loss)
    }

    /// A start alone does not read the rest. One message can hold the floor for a day, and each deploy would read that day.
    fn reads_rest(&self) -> bool {
        self.kind.has_transfer || self.observed.recorded.doubt > Some(Doubt::Unwatched)
    }

    /// Returns the ranges of the survey.
    pub(super) fn ranges(&self) -> Vec<PassedRange> {
        if !self.kind.has_inbox && !self.follows_loss() {
            return Vec::new();
        }
        let range = |(present, recorded): (&ReadPosition, &ReadPosition)| PassedRange {
            until: match self.reads_rest() {
                true => present.window.delivered_sequence,
                false => present
                    .settled()
                    .min(recorded.doubted_until.unwrap_or_default()),
            },
            recorded: recorded.clone(),
            present: present.clone(),
        };
        self.observed.doubted().map(range).collect()
    }

    /// Counts a message of the survey.
    pub(super) fn count(
        &mut self,
        Finding {
            origin,
            is_settled,
            presence,
        }: Finding<'_>,
    ) {
        let is_missing = presence != Presence::Present;
        if !is_settled {
            let rest = self.rest.entry(origin.stream.clone()).or_default();
            rest.all += 1;
            rest.missing += u64::from(is_missing);
        } else if presence == Presence::Unknown {
            self.unknown += 1;
        } else if is_missing {
            self.lost += 1;
        }
        if presence == Presence::Missing || presence == Presence::Retrying && is_settled {
            let [settled, rest] = &mut self.spans;
            let span = if is_settled { settled } else { rest };
            let (first, _) = span.unwrap_or((origin.stored_at, origin.stored_at));
            *span = Some((first, origin.stored_at));
        }
    }

    /// Ends the survey. More than `longest` of lost work needs an operator.
    pub(super) fn repair(&self, longest: Duration) -> Option<CopyPlan> {
        let mut proven = 0;
        let mut is_rest_unclear = false;
        for present in &self.observed.present {
            if let Some(rest) = self.rest.get(&present.window.stream) {
                let unacknowledged = present.window.ack_pending;
                proven += rest.missing.saturating_sub(unacknowledged);
                // An unacknowledged message that the queue has can hide a lost one. After a loss, the earlier transfer can still
                // acknowledge a page that the database no longer has.
                is_rest_unclear |=
                    rest.missing > 0 && (rest.all > unacknowledged || self.follows_loss());
            }
        }
        let lost = self.lost + proven;
        let has_transfer = self.kind.has_transfer;
        // Alone, a message that this build cannot identify proves no loss.
        let unknown = if self.follows_loss() { self.unknown } else { 0 };
        if lost + unknown == 0 && !(has_transfer && is_rest_unclear) {
            return None;
        }
        let [settled, rest] = self.spans;
        let times = || {
            settled
                .into_iter()
                .chain(rest.filter(|_| proven > 0))
                .flat_map(<[_; 2]>::from)
        };
        let span = times()
            .max()
            .zip(times().min())
            .and_then(|(last, first)| last.duration_since(first).ok());
        let age = Duration::from_secs(self.observed.now.saturating_sub(self.observed.recorded.at));
        Some(CopyPlan {
            lost,
            needs_operator: span > Some(longest) && age > longest,
            rest: match proven {
                _ if has_transfer => RestCopies::All,
                0 => RestCopies::None,
                _ => RestCopies::WithoutRetries,
            },
        })
    }

    /// Returns the ranges from which `repair` copies.
    ///
    /// An ordered consumer's streams advance together. So a missing message of one stream must follow the earlier messages of the
    /// others, also undelivered ones. The copying ends when each stream has passed its last delivery.
    pub(super) fn ranges_to_copy(&self) -> Vec<PassedRange> {
        let observed = &self.observed;
        if !self.kind.has_transfer || observed.present.len() < 2 {
            return self.ranges();
        }
        let kept = observed
            .present
            .iter()
            .filter(|present| !present.window.deletes_handled);
        kept.map(|present| PassedRange {
            recorded: observed.recorded_for(present),
            present: present.clone(),
            until: u64::MAX,
        })
        .collect()
    }

    /// Returns the record that a page of copies commits with. Its revision stops the comparisons of other processes.
    pub(super) fn record_page(&mut self) -> RecordedPosition {
        self.observed.recorded.revision += 1;
        self.observed.recorded.clone()
    }

    /// Returns the record after the comparison.
    pub(super) fn finish(&self) -> RecordedPosition {
        let observed = &self.observed;
        let next = |present: &ReadPosition| {
            let has_whole_rest = self.reads_rest()
                && self
                    .rest
                    .get(&present.window.stream)
                    .is_none_or(|rest| rest.missing == 0);
            let is_clear = self.kind.has_transfer
                || !self.kind.has_inbox
                || has_whole_rest
                || present.window.deletes_handled;
            let until = observed
                .recorded_for(present)
                .doubted_until
                .map(|until| until.min(present.window.delivered_sequence));
            let advanced = observed.advanced(present);
            ReadPosition {
                doubted_until: until.filter(|until| !is_clear && *until > advanced.settled()),
                ..advanced
            }
        };
        let streams = observed
            .present
            .iter()
            .map(next)
            .chain(observed.unobserved().cloned());
        observed.record(streams.collect(), Some(Doubt::Unwatched))
    }
}

impl CopyPlan {
    /// Returns whether a message goes into the consumer's queue.
    pub(super) const fn copies(self, finding: Finding<'_>) -> bool {
        match finding.presence {
            Presence::Present => false,
            _ if finding.is_settled => true,
            Presence::Retrying => matches!(self.rest, RestCopies::All),
            Presence::Missing | Presence::Unknown => !matches!(self.rest, RestCopies::None),
        }
    }
}
