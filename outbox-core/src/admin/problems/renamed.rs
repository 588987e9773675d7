//! Finds a subject that has replaced another one, while the consumers still read the old one.
//!
//! An event without a consumer is normal, and so is a pause between two events. Together they suggest a renamed subject.

use std::time::{Duration, SystemTime};

use crate::{
    admin::handle::Admin,
    broker::{Broker, SubscribingBroker},
    message::subject::overlaps,
    periods::Periods,
    problem::Problem,
    store::{AdminStore, OrderedStore, Process, SubjectTraffic},
    telemetry::one_line,
};

/// Traffic is regular if it has so many events, and lasts so long.
const REGULAR_COUNT: u64 = 5;
const REGULAR_TIME: Duration = Duration::from_secs(5);
/// A subject is absent after so many of its mean intervals without an event. Random arrivals have such a gap once in 22,000.
const ABSENT_INTERVALS: u32 = 10;
/// The longest gap between the old subject and the new one. The report also ends this long after the last new event.
const RECENT: Duration = Duration::from_secs(600);
/// How long a new subject is reported if the old one was rare. A rare subject may only be pausing.
const AFTER_RARE: Duration = Duration::from_secs(3600);

impl<S: AdminStore + OrderedStore, B: Broker> Admin<S, B> {
    /// A broker that does not answer, or does not list consumers, gives no result.
    pub(super) async fn renamed_subject(&self, processes: &[Process]) -> Option<Problem> {
        let traffic = merge(processes);
        for new in &traffic {
            let replaced: Vec<_> = traffic.iter().filter(|old| replaces(new, old)).collect();
            let is_current = new.last + RECENT > SystemTime::now();
            if replaced.is_empty()
                || !is_current
                || is_read_by_instances(&new.subject, processes)
                || self.broker.has_consumer(&new.subject).await.ok()?
            {
                continue;
            }
            for old in replaced {
                if self.broker.has_consumer(&old.subject).await.ok()? {
                    return Some(Problem::SubjectRenamed {
                        old: one_line(&old.subject, 200),
                        new: one_line(&new.subject, 200),
                        since: Some(new.first),
                    });
                }
            }
        }
        None
    }
}

/// Whether a consumer that runs on every instance reads `subject`. A broker need not know such consumers.
fn is_read_by_instances(subject: &str, processes: &[Process]) -> bool {
    let live = processes.iter().filter(|process| process.is_live());
    let consumers = live.flat_map(|process| &process.description.instance_consumers);
    let mut filters = consumers.flat_map(|consumer| &consumer.subjects);
    filters.any(|filter| overlaps(filter, subject))
}

/// The traffic of all processes, per subject.
fn merge(processes: &[Process]) -> Vec<SubjectTraffic> {
    let mut merged: Vec<SubjectTraffic> = Vec::new();
    for part in processes.iter().flat_map(|it| &it.status.published) {
        match merged.iter_mut().find(|it| it.subject == part.subject) {
            Some(sum) => {
                sum.count += part.count;
                sum.first = sum.first.min(part.first);
                sum.last = sum.last.max(part.last);
            }
            None => merged.push(part.clone()),
        }
    }
    merged
}

/// Whether `old` was published before `new` began, and has been absent while `new` is regular.
fn replaces(new: &SubjectTraffic, old: &SubjectTraffic) -> bool {
    if interval(new).is_none() {
        return false;
    }
    let least_absence = Periods::current().subject_absence;
    let Some(old_interval) = interval(old) else {
        // The absence of a rare subject says little, so the names must be similar, too.
        return are_similar(&old.subject, &new.subject)
            && (old.last..=old.last + RECENT).contains(&new.first)
            && (new.first + least_absence..=new.first + AFTER_RARE).contains(&new.last);
    };
    let absence = least_absence.max(old_interval * ABSENT_INTERVALS);
    old.first + REGULAR_TIME <= new.first
        && new.first <= old.last + absence + RECENT
        && old.last.max(new.first) + absence <= new.last
}

/// Whether one token was changed, added or removed.
fn are_similar(old: &str, new: &str) -> bool {
    let same = |pair: &(&str, &str)| pair.0 == pair.1;
    let front = old.split('.').zip(new.split('.')).take_while(same).count();
    let back = old
        .rsplit('.')
        .zip(new.rsplit('.'))
        .take_while(same)
        .count();
    let tokens = old.split('.').count().max(new.split('.').count());
    old != new && tokens > 1 && front + back + 1 >= tokens
}

/// The mean time between two events. `None` if the traffic is not regular.
fn interval(traffic: &SubjectTraffic) -> Option<Duration> {
    let time = traffic.last.duration_since(traffic.first).ok()?;
    let intervals = u32::try_from(traffic.count.saturating_sub(1)).unwrap_or(u32::MAX);
    (traffic.count >= REGULAR_COUNT && time >= REGULAR_TIME).then(|| time / intervals)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn traffic(count: u64, first: u64, last: u64) -> SubjectTraffic {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        SubjectTraffic {
            subject: String::new(),
            count,
            first: at(first),
            last: at(last),
        }
    }

    #[test]
    fn only_regular_traffic_that_has_ended_is_replaced() {
        let new = traffic(100, 1000, 1100);
        for (old, is_replaced, case) in [
            (traffic(1000, 0, 1000), true, "ends when the new one begins"),
            (traffic(1000, 0, 1060), true, "overlaps in a rolling deploy"),
            (traffic(1000, 0, 1095), false, "continues"),
            (traffic(20, 0, 1000), false, "has long pauses"),
            (traffic(1000, 990, 991), false, "is a burst"),
            (traffic(1000, 0, 100), false, "has ended long before"),
            (traffic(100, 1000, 1020), false, "is not older"),
        ] {
            assert_eq!(replaces(&new, &old), is_replaced, "the old subject {case}");
        }
        let burst = traffic(100, 1100, 1101);
        assert!(!replaces(&burst, &traffic(1000, 0, 1000)));
    }

    #[test]
    fn a_rare_subject_is_replaced_only_by_a_later_one_with_a_similar_name() {
        let named = |subject: &str, traffic| SubjectTraffic {
            subject: subject.to_owned(),
            ..traffic
        };
        let old = named("shop.orders.placed", traffic(1, 1000, 1000));
        for (subject, first, last, is_replaced) in [
            ("shop.orders.created", 1010, 1100, true),
            ("shop.order.placed", 1010, 1100, true),
            ("shop.v2.orders.placed", 1010, 1100, true),
            ("shop.pages.viewed", 1010, 1100, false),
            ("shop.orders.viewed", 900, 1100, false),
            ("shop.orders.viewed", 1010, 9000, false),
        ] {
            let new = named(subject, traffic(100, first, last));
            assert_eq!(
                replaces(&new, &old),
                is_replaced,
                "{subject} from {first} to {last}"
            );
        }
    }
}
