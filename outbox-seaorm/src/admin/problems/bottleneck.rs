//! Explains a backlog that a limit across processes, or a locked row, holds back. More processes would not shrink such a backlog.

use outbox_core::{
    Problem, ProblemKind,
    broker::{ConsumerProgress, WireMessage},
    error::StoreError,
    internal::{Circumstance, one_line},
    periods::Periods,
    store::{Component, ConsumerDescription},
    wire,
};

use crate::{
    admin::{Admin, ConsumerOverview, Overview, sql::obstacles::describe_contention},
    queue::blocked,
};

/// The number of blocked messages that must share their key or tenant.
const SAMPLE: u32 = 50;

impl Admin {
    /// Adds the limit or the locks that hold a consumer back to the error of `problem`, if that consumer is behind.
    pub(super) async fn explain_backlog(
        &self,
        overview: &Overview,
        problem: Problem,
    ) -> Result<Problem, StoreError> {
        let (ProblemKind::Behind, Some(Component::Consumer(name))) =
            (problem.kind(), problem.component())
        else {
            return Ok(problem);
        };
        let Some(ConsumerOverview {
            description: Some(consumer),
            progress: Some(progress),
            ..
        }) = overview.consumer(&name)
        else {
            return Ok(problem);
        };
        let cause = match reached_limit(consumer, progress) {
            None if consumer.has_chains() => self.shared_chain(consumer).await?,
            limit => limit,
        };
        if let Some(cause) = cause {
            return Ok(problem.with_error(cause.as_str()));
        }
        Ok(match describe_contention(self.store()).await? {
            Some(waits) => problem
                .with_error(waits.as_str())
                .with_circumstance(Some(Circumstance::LockContention)),
            None => problem,
        })
    }

    /// Describes the key or tenant that the oldest blocked messages of `consumer` share.
    async fn shared_chain(
        &self,
        consumer: &ConsumerDescription,
    ) -> Result<Option<String>, StoreError> {
        let sample = blocked::list(self.store(), Some(&consumer.name), SAMPLE).await?;
        if sample.len() < SAMPLE as usize {
            return Ok(None);
        }
        let mut groups = sample
            .iter()
            .map(|blocked| describe_group(consumer, &blocked.message));
        let shared = groups
            .next()
            .filter(|first| groups.all(|group| group == *first));
        Ok(shared.map(|group| format!("the oldest {SAMPLE} blocked messages all {group}")))
    }
}

/// Describes the limit of the whole consumer, if that limit alone makes its backlog late.
fn reached_limit(consumer: &ConsumerDescription, progress: &ConsumerProgress) -> Option<String> {
    let backlog = u32::try_from(progress.pending + progress.ack_pending).unwrap_or(u32::MAX);
    if let Some(interval) = consumer.call_interval
        && interval.saturating_mul(backlog) >= Periods::current().late
    {
        return Some(format!(
            "its `rate_limit` allows one call per {interval:.1?}"
        ));
    }
    let slots = u64::from(consumer.global_concurrency?);
    (progress.ack_pending >= slots)
        .then(|| format!("it has reached its `global_concurrency` of {slots}"))
}

/// Returns the end of a sentence that names the messages with which `message` shares its slots.
fn describe_group(consumer: &ConsumerDescription, message: &WireMessage) -> String {
    if consumer.concurrency_per_tenant.is_none() {
        return match wire::ordering_key(message).ok().flatten() {
            Some(key) => format!("have the key `{}`", one_line(&key, 200)),
            None => "lack a key, and so share one limit per type".to_owned(),
        };
    }
    match consumer.tenant_of(message) {
        Some(tenant) => format!("belong to tenant `{}`", one_line(tenant, 200)),
        None => format!(
            "lack the header `{}`, and so count as one tenant",
            consumer.tenant_header.as_deref().unwrap_or_default()
        ),
    }
}
