//! Problems of handlers that fail or hang, and of the keys that they block.

use std::time::{Duration, SystemTime};

use outbox_core::{
    Problem,
    broker::{DeadLetter, DeadLetterId},
    error::StoreError,
    internal::{STUCK_FAILURES, STUCK_TIME, one_line},
    periods::Periods,
    store::{Component, Process, RunningMessage},
};

use super::{
    backlog::falls_behind,
    thresholds::{LATE, MANY, is_recent},
};
use crate::{
    admin::{
        handle::Admin,
        overview::{ConsumerOverview, Overview},
        sql::{self, retrying::RetryingMessage},
    },
    queue::blocked,
};

/// A handler that began before an outage can succeed so long after the first failure.
const IN_FLIGHT: Duration = Duration::from_secs(5);

impl Admin {
    /// Finds `ConsumerFailing` or `MessagesRetrying`. `retrying` has the newest failure first, and `dead` has the newest last.
    pub(super) async fn failures(
        &self,
        consumer: &ConsumerOverview,
        overview: &Overview,
        retrying: &[&RetryingMessage],
        dead: &[&DeadLetter],
    ) -> Result<Option<Problem>, StoreError> {
        let processes = &overview.processes;
        let (name, now) = (&consumer.name, SystemTime::now());
        let error = retrying
            .iter()
            .find_map(|it| it.error.as_ref())
            .or(dead.last().map(|it| &it.error));
        let error = one_line(error.map_or("", |error| error), 1000);
        let began = |message: &RetryingMessage| now.checked_sub(message.failing_for).unwrap_or(now);
        let failing = retrying
            .iter()
            .filter(|it| it.attempts + it.waits > 0)
            .map(|it| began(it));
        let mut times: Vec<_> = failing
            .chain(dead.iter().map(|it| it.dead_at).filter(|at| is_recent(*at)))
            .collect();
        if times.len() >= MANY {
            // Failures before the last success, deploy or resume say nothing of the present.
            let handled = sql::handled::last(self.store(), name)
                .await?
                .and_then(|ago| now.checked_sub(ago));
            let subject = Component::Consumer(name.clone()).to_string();
            let mut entries = self.store().audit_log(i64::MAX, 100).await?.into_iter();
            let resumed = entries
                .find(|it| it.action == "resume" && it.subject == subject)
                .map(|it| it.at);
            let deployed = processes
                .iter()
                .rfind(|it| it.consumer(name).is_some())
                .map(|it| it.started_at);
            times.retain(|at| Some(*at) > handled.max(resumed).max(deployed));
            if times.len() >= MANY {
                let since = times.into_iter().min();
                // The failures can have begun before those that were read.
                let has_older = overview.dead_messages > Some(dead.len() as u64);
                let since = if dead.len() < MANY || !has_older {
                    since
                } else {
                    handled.max(deployed).or(since)
                };
                return Ok(Some(Problem::ConsumerFailing {
                    consumer: name.clone(),
                    error,
                    since,
                }));
            }
        }
        // Even first failures are a problem if they hold up other messages.
        let delay_others = retrying.len() >= MANY && falls_behind(consumer, processes).is_some();
        let stuck = retrying.iter().filter(|it| {
            delay_others
                || it.attempts + it.waits >= STUCK_FAILURES
                || it.failing_for + it.due_in.unwrap_or_default() >= STUCK_TIME
        });
        let since = stuck.clone().map(|it| began(it)).min();
        Ok(since.is_some().then(|| Problem::MessagesRetrying {
            consumer: name.clone(),
            count: stuck.count() as u64,
            error,
            since,
        }))
    }

    /// Only some processes fail on every message, as after a partial deploy.
    pub(super) async fn failing_processes(
        &self,
        consumer: &ConsumerOverview,
        processes: &[Process],
    ) -> Result<Option<Problem>, StoreError> {
        let live = processes.iter().filter(|process| process.is_live());
        let failing = live.filter_map(|process| {
            process
                .status
                .problems
                .iter()
                .find_map(|problem| match problem {
                    Problem::ConsumerFailing {
                        consumer: name,
                        error,
                        since,
                    } if *name == consumer.name => {
                        Some((&process.description.host, error, (*since)?))
                    }
                    _ => None,
                })
        });
        let failing: Vec<_> = failing.collect();
        let Some((host, error, since)) = failing
            .first()
            .filter(|_| failing.len() < consumer.processes)
        else {
            return Ok(None);
        };
        // The other processes can fail as well, before they report it. Then nothing succeeds after the failures began.
        let failing_for = since.elapsed().unwrap_or_default();
        let handled = sql::handled::last(self.store(), &consumer.name).await?;
        Ok(handled
            .is_some_and(|ago| ago < LATE && ago + IN_FLIGHT < failing_for)
            .then(|| Problem::ProcessesFailing {
                consumer: consumer.name.clone(),
                count: failing.len() as u64,
                total: consumer.processes as u64,
                host: one_line(host, 255),
                error: one_line(error, 1000),
            }))
    }

    /// Handlers that hang, while several messages wait. One slow handler alone is normal.
    pub(super) async fn stall(
        &self,
        consumer: &ConsumerOverview,
        processes: &[Process],
    ) -> Result<Option<Problem>, StoreError> {
        let count = consumer
            .progress
            .as_ref()
            .map_or(0, |it| it.pending + it.ack_pending);
        let live = processes.iter().filter(|process| process.is_live());
        let calls = live.flat_map(|process| &process.status.running);
        let oldest = calls
            .filter(|call| call.consumer == consumer.name)
            .min_by_key(|call| call.since);
        let is_long = |call: &&RunningMessage| {
            call.since
                .elapsed()
                .is_ok_and(|time| time > Periods::current().stalled)
        };
        let Some(call) = oldest.filter(is_long).filter(|_| count >= MANY as u64) else {
            return Ok(None);
        };
        let handled = sql::handled::last(self.store(), &consumer.name).await?;
        Ok(handled
            .is_none_or(|ago| ago > Periods::current().stalled)
            .then(|| Problem::HandlerSlow {
                consumer: consumer.name.clone(),
                message_id: call.message_id,
                since: Some(call.since),
            }))
    }

    pub(super) async fn blocked_keys(&self, consumer: &ConsumerOverview) -> Option<Problem> {
        let count = consumer
            .progress
            .as_ref()
            .map(|it| it.blocked_keys)
            .filter(|count| *count > 0)?;
        let blocked = blocked::list(self.store(), Some(&consumer.name), 100)
            .await
            .unwrap_or_default();
        Some(Problem::KeysBlocked {
            consumer: Some(consumer.name.clone()),
            count,
            dead_letter: blocked
                .iter()
                .find_map(|it| it.dead_letter)
                .map(DeadLetterId::Consumer),
        })
    }
}
