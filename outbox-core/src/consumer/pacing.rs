//! Pacing lengthens the delays of retries while many messages fail, so that new messages still get time and tokens.
//!
//! `decide.rs` chooses the delay of one message. The rules here add a lower bound, from all retries that wait. The
//! *cost* of a retry is the time that its failed attempt took.
//!
//! With a limit per tenant or key, each such *party* gets an equal share of the retries. So one party's many failures do not
//! delay the few retries of another.

use std::{
    collections::HashMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    time::Duration,
};

use tokio::time::Instant;
use uuid::Uuid;

use super::{decide::FailureClass, rate_limit::RateLimiter, settings::ConsumerSettings};
use crate::store::MessageKey;

/// A delay that pacing has lengthened is given to the broker in parts of at most this length. The message is
/// redelivered after each part, so the delay can end early if retries succeed again.
const PACING_STEP: Duration = Duration::from_mins(5);
/// If a retry is overdue by this time, another process has probably taken the message.
pub(super) const OVERDUE: Duration = Duration::from_secs(30);
/// The most messages that are tracked.
const CAPACITY: usize = 200_000;

/// Tracks the messages of a consumer that have failed in this process and wait for a retry.
#[derive(Debug, Default)]
pub(crate) struct Pacer {
    waiting: HashMap<Uuid, Retry>,
    /// The load of all retries in `waiting`.
    total: RetryLoad,
    /// The load per party that has retries in `waiting`.
    parties: HashMap<Party, RetryLoad>,
    /// A retry has succeeded since the last failure. The cause of the failures is then probably over, and paced delays
    /// end.
    retries_succeed: bool,
}

/// The hash of a message's tenant or key. All messages of a consumer without such a limit have the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Party(u64);

impl Party {
    pub(super) fn named(name: &str) -> Self {
        Self(BuildHasherDefault::<DefaultHasher>::new().hash_one(name))
    }
}

/// The number of some retries, and the sum of their costs.
#[derive(Debug, Clone, Copy, Default)]
struct RetryLoad {
    count: usize,
    cost: Duration,
}

/// A message that waits for a retry.
#[derive(Debug)]
pub(super) struct Retry {
    pub(super) failed_at: Instant,
    pub(super) party: Party,
    /// The time from `failed_at` until the broker redelivers the message.
    pub(super) delay: Duration,
    /// The whole delay that pacing asks for, from [`Pacer::paced_delay`].
    pub(super) paced: Duration,
    /// How long it took to run the failed attempt and to record it.
    pub(super) cost: Duration,
    /// The number of the message's failures. Delays that the handler has asked for do not count.
    pub(super) failures: u32,
    /// The time from the message's first failure to `failed_at`.
    pub(super) age: Duration,
    /// The message is a replay. The broker's backlog does not include replays, so an empty backlog does not show that
    /// the replay is settled.
    pub(super) replayed: bool,
    /// The message's key in the inbox, if the attempt may have waited for another call with the same message.
    pub(super) possible_copy: Option<MessageKey>,
}

impl Retry {
    pub(super) fn after(delay: Duration) -> Self {
        Self {
            failed_at: Instant::now(),
            party: Party::default(),
            delay,
            paced: Duration::ZERO,
            cost: Duration::ZERO,
            failures: 1,
            age: Duration::ZERO,
            replayed: false,
            possible_copy: None,
        }
    }
}

impl RetryLoad {
    /// Returns the least delay with which retries use under two thirds of the consumer's time.
    ///
    /// Brokers deliver due retries before new messages. Without this delay, many retries would stop all new messages.
    fn least_delay(self, concurrency: usize) -> Duration {
        if self.count <= concurrency {
            return Duration::ZERO;
        }
        let one_round = self.cost / u32::try_from(concurrency).unwrap_or(u32::MAX);
        one_round.mul_f64(1.5 + 1.5 * fastrand::f64())
    }

    /// Returns the least delay with which retries use under two thirds of the tokens of a rate limit. `period` is the
    /// time between two tokens, and one call takes `group_size` messages.
    fn least_delay_between_tokens(self, period: Duration, group_size: usize) -> Duration {
        let calls = self.count.div_ceil(group_size).max(1);
        let one_round = period.saturating_mul(calls.try_into().unwrap_or(u32::MAX));
        one_round.saturating_add(one_round / 2)
    }
}

impl Pacer {
    /// Returns the least delay after a failure of this class, with which retries leave time and tokens for new messages.
    pub(super) fn paced_delay(
        &self,
        class: FailureClass,
        party: Party,
        settings: &ConsumerSettings,
        limiter: Option<&RateLimiter>,
    ) -> Duration {
        let load = self.load_of(party);
        let for_tokens = |group_size| match limiter {
            Some(limiter) => load.least_delay_between_tokens(limiter.period(), group_size),
            None => Duration::ZERO,
        };
        match class {
            FailureClass::Failed(_) | FailureClass::TimedOut | FailureClass::Unavailable(_) => {
                load.least_delay(settings.concurrency).max(for_tokens(1))
            }
            FailureClass::Early(_) => for_tokens(1),
            FailureClass::GroupDelayed(_) => for_tokens(settings.grouping.size),
            _ => Duration::ZERO,
        }
    }

    /// Returns the load that paces the retries of `party`: the load if each party had as many retries, and at most the real one.
    fn load_of(&self, party: Party) -> RetryLoad {
        let own = self.parties.get(&party).copied().unwrap_or_default();
        let parties = self.parties.len();
        let cost = own
            .cost
            .saturating_mul(parties.try_into().unwrap_or(u32::MAX));
        RetryLoad {
            count: own.count.saturating_mul(parties).min(self.total.count),
            cost: cost.min(self.total.cost),
        }
    }

    /// Applies `change` to the total load and to that of `party`.
    fn change_load(&mut self, party: Party, change: impl Fn(&mut RetryLoad)) {
        change(&mut self.total);
        let own = self.parties.entry(party).or_default();
        change(own);
        if own.count == 0 {
            self.parties.remove(&party);
        }
    }

    /// Tracks a retry. Returns the delay for the broker, which is at least the first part of `retry.paced` (see
    /// [`PACING_STEP`]).
    pub(super) fn insert(&mut self, id: Uuid, mut retry: Retry) -> Duration {
        self.retries_succeed = false;
        self.remove(id);
        retry.delay = retry.delay.max(retry.paced.min(PACING_STEP));
        let delay = retry.delay;
        if self.waiting.len() < CAPACITY {
            self.change_load(retry.party, |load| {
                load.count += 1;
                load.cost += retry.cost;
            });
            self.waiting.insert(id, retry);
        }
        delay
    }

    pub(super) fn add_cost(&mut self, id: Uuid, cost: Duration) {
        if let Some(retry) = self.waiting.get_mut(&id) {
            retry.cost += cost;
            let party = retry.party;
            self.change_load(party, |load| load.cost += cost);
        }
    }

    /// Returns the next part of a redelivered message's delay (see [`PACING_STEP`]), or `None` if the message can run.
    pub(super) fn postpone(&mut self, id: Uuid) -> Option<Duration> {
        let retry = self
            .waiting
            .get_mut(&id)
            .filter(|retry| retry.paced > retry.delay && !self.retries_succeed)?;
        let step = (retry.paced - retry.delay).min(PACING_STEP);
        retry.delay += step;
        Some(step)
    }

    pub(super) fn remove(&mut self, id: Uuid) {
        if let Some(retry) = self.waiting.remove(&id) {
            self.change_load(retry.party, |load| {
                load.count -= 1;
                load.cost -= retry.cost;
            });
        }
    }

    /// Stops tracking the messages whose retry has probably gone to another process.
    ///
    /// `empty_at` is a time at which the broker had no unsettled message, so each message that had failed before is
    /// settled. Returns the keys of the [possible copies](Retry::possible_copy) among these messages.
    pub(super) fn expire(&mut self, empty_at: Option<Instant>) -> Vec<MessageKey> {
        let is_expected = |retry: &Retry| {
            let expected = retry.delay.saturating_add(retry.cost + OVERDUE);
            retry.failed_at.elapsed() < expected
                && empty_at.is_none_or(|at| retry.replayed || at < retry.failed_at)
        };
        let expired = self.waiting.iter().filter(|(_, retry)| !is_expected(retry));
        let possible_copies = expired
            .clone()
            .filter_map(|(_, retry)| retry.possible_copy)
            .collect();
        for id in Vec::from_iter(expired.map(|(id, _)| *id)) {
            self.remove(id);
        }
        self.waiting.shrink_to(self.waiting.len() * 2);
        self.parties.shrink_to(self.parties.len() * 2);
        possible_copies
    }

    pub(super) fn succeeded(&mut self, id: Uuid) {
        self.retries_succeed |= self.waiting.contains_key(&id);
        self.remove(id);
    }

    pub(super) fn waiting(&self) -> impl Iterator<Item = &Retry> + Clone {
        self.waiting.values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn many_retries_leave_time_for_new_messages() {
        let mut retries = Pacer::default();
        for id in 0..10_000 {
            assert_eq!(
                retries.load_of(Party::default()).least_delay(10).is_zero(),
                id <= 10
            );
            retries.insert(
                Uuid::from_u128(id),
                Retry {
                    cost: SECOND,
                    ..Retry::after(SECOND)
                },
            );
        }
        let id = Uuid::max();
        let paced = retries.load_of(Party::default()).least_delay(10);
        assert!((1500..=3000).contains(&paced.as_secs()));
        assert_eq!(
            retries.insert(
                id,
                Retry {
                    paced,
                    ..Retry::after(SECOND)
                }
            ),
            PACING_STEP
        );
        assert_eq!(retries.postpone(id), Some(PACING_STEP));
        retries.succeeded(Uuid::nil());
        assert_eq!(retries.postpone(id), None, "the outage is over");
    }
}
