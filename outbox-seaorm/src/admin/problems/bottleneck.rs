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
use tokio::sync::OnceCell;

use crate::{
    admin::{Admin, ConsumerOverview, Overview, sql::obstacles::describe_contention},
    queue::blocked,
};

/// The number of blocked messages that must share their key or tenant.
const SAMPLE: u32 = 50;

impl Admin {
    /// Adds the limit or the locks that hold a consumer back to the error of each problem that says it is behind.
    pub(super) async fn explain_backlogs(
        &self,
        overview: &Overview,
        problems: Vec<Problem>,
    ) -> Result<Vec<Problem>, StoreError> {
        // The locks are those of the whole database, so one query serves all consumers.
        let contention = OnceCell::new();
        let mut explained = Vec::new();
        for mut problem in problems {
            if let Some(consumer) = behind(overview, &problem) {
                if let Some(limit) = self.describe_limit(consumer).await? {
                    problem = problem.with_error(limit.as_str());
                } else if let Some(waits) = contention.get_or_init(|| self.contention()).await {
                    problem = problem
                        .with_error(waits.as_str())
                        .with_circumstance(Some(Circumstance::LockContention));
                }
            }
            explained.push(problem);
        }
        Ok(explained)
    }

    /// Describes the limit that holds `consumer` back, if there is one.
    async fn describe_limit(
        &self,
        consumer: &ConsumerOverview,
    ) -> Result<Option<String>, StoreError> {
        let (Some(description), Some(progress)) = (&consumer.description, &consumer.progress)
        else {
            return Ok(None);
        };
        match reached_limit(description, progress) {
            None if description.has_chains() => self.shared_chain(description).await,
            limit => Ok(limit),
        }
    }

    /// Describes the handlers that wait for each other's locks. The result only adds a detail, so a failure must not hide the
    /// problems.
    async fn contention(&self) -> Option<String> {
        describe_contention(self.store()).await.unwrap_or_default()
    }

    /// Describes the key or tenant that the oldest blocked messages of `consumer` share.
    async fn shared_chain(
        &self,
        consumer: &ConsumerDescription,
    ) -> Result<Option<String>, StoreError> {
        let sample = blocked::list(
            self.store(),
            blocked::ListScope::Consumer(&consumer.name),
            SAMPLE,
        )
        .await?;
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

/// Returns the consumer of `problem`, if the problem says that this consumer is behind.
fn behind<'a>(overview: &'a Overview, problem: &Problem) -> Option<&'a ConsumerOverview> {
    match (problem.kind(), problem.component()?) {
        (ProblemKind::Behind, Component::Consumer(name)) => overview.consumer(&name),
        _ => None,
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
            consumer.tenant_name()
        ),
    }
}
