//! The rules by which an overview finds problems.

mod backlog;
mod handlers;
mod outbox;
mod paused;
mod processes;
mod schedules;
mod thresholds;
mod unseen;

use std::time::SystemTime;

use outbox_core::{
    Problem,
    broker::DeadReason,
    error::StoreError,
    internal::{expiry, one_line},
    store::{RuntimeStore, Store},
};

use self::{
    backlog::problems_of_backlog,
    paused::paused,
    processes::{problems_of_processes, silent_process},
    thresholds::{LATEST, is_recent},
};
use super::{
    handle::Admin,
    overview::Overview,
    sql::{self, retrying::RetryingMessage},
};
use crate::dead_letter::read;

impl Admin {
    pub(super) async fn find_problems(
        &self,
        overview: &mut Overview,
        retrying: &[RetryingMessage],
    ) -> Result<(), StoreError> {
        let mut latest = Vec::new();
        if let Some(count) = overview.dead_messages.filter(|count| *count > 0) {
            latest = read::latest(self.store(), LATEST).await.unwrap_or_default();
            latest.sort_by_key(|(_, letter)| letter.dead_at);
            let error = latest
                .last()
                .map(|(_, letter)| one_line(&letter.error, 1000));
            overview
                .problems
                .push(Problem::DeadMessages { count, error });
        }
        let mut found = self.problems_of_outboxes(overview).await?;
        if let Some(broker) = self.unseen_broker(&overview.processes) {
            for consumer in &mut overview.consumers {
                found.extend(unseen::add_backlog(consumer, broker, &overview.processes));
            }
        }
        let progress = overview
            .consumers
            .iter()
            .filter_map(|it| it.progress.as_ref());
        if progress.clone().any(|it| it.window.is_some()) {
            for last in self.store().expiries().await? {
                found.extend(expiry::expired(
                    &last,
                    progress.clone().find(|it| it.name == last.consumer),
                ));
            }
        }
        for consumer in &overview.consumers {
            let retrying: Vec<_> = retrying
                .iter()
                .filter(|it| it.consumer == consumer.name)
                .collect();
            let dead = latest
                .iter()
                .map(|(_, letter)| letter)
                .filter(|it| it.consumer == consumer.name);
            let dead: Vec<_> = dead
                .filter(|it| it.reason != DeadReason::HandlerRemoved)
                .collect();
            if let Some(pause) = &consumer.paused {
                let error = retrying.first().and_then(|it| it.error.as_ref());
                let recent = dead
                    .last()
                    .filter(|it| is_recent(it.dead_at))
                    .map(|it| &it.error);
                found.extend(paused(pause, error.or(recent)));
            } else if consumer.processes > 0 {
                found.extend(self.failures(consumer, overview, &retrying, &dead).await?);
            }
            found.extend(
                self.failing_processes(consumer, &overview.processes)
                    .await?,
            );
            found.extend(self.stall(consumer, &overview.processes).await?);
            found.extend(self.blocked_keys(consumer).await);
            found.extend(problems_of_backlog(consumer, &overview.processes));
        }
        found.extend(problems_of_processes(
            &overview.processes,
            &self.store().targets(),
        ));
        // After the reports of the processes, which know the cause.
        found.extend(self.stalled_schedules().await?);
        if let Some(process) = silent_process(&overview.processes) {
            let error = sql::obstacles::explain_silence(self.store(), process.id).await;
            found.push(Problem::ProcessSilent {
                host: one_line(&process.description.host, 255),
                error: error.ok().flatten().map(|error| one_line(&error, 1000)),
                since: SystemTime::now().checked_sub(process.heartbeat_age),
            });
        }
        overview.problems.extend(found);
        remove_consequences(&mut overview.problems);
        Ok(())
    }
}

/// Removes repetitions, and problems that another problem explains or that a pause has ended.
fn remove_consequences(problems: &mut Vec<Problem>) {
    use Problem as P;
    let all = std::mem::take(problems);
    for problem in &all {
        let component = problem.component();
        let mut others = all
            .iter()
            .filter(|other| *other != problem && other.component() == component);
        let is_explained = match problem {
            P::ConsumerLag { .. } => others
                .any(|it| !matches!(it, P::MessagesExpired { .. } | P::MessagesExpiring { .. })),
            P::OutboxLag { .. } => {
                others.next().is_some()
                    || all
                        .iter()
                        .any(|it| matches!(it, P::KeysBlocked { consumer: None, .. }))
            }
            P::MessagesRetrying { .. } => others.any(|it| matches!(it, P::ConsumerFailing { .. })),
            P::ConsumerFailing { .. } => {
                others.any(|it| matches!(it, P::Paused { .. } | P::ProcessesFailing { .. }))
            }
            P::ProcessesFailing { .. } => others.any(|it| matches!(it, P::Paused { .. })),
            _ => false,
        };
        if !is_explained
            && problems
                .iter()
                .all(|kept| kept.identity() != problem.identity())
        {
            problems.push(problem.clone());
        }
    }
}
