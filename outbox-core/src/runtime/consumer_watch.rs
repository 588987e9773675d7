//! Watches a service's consumers for losses, and counts the backlogs that no consumer of this process counts.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::try_join_all;
use tokio::time::Instant;

use crate::{
    broker::{Broker, ConsumerProgress, ConsumerSpec, PublishingBroker},
    bus::Bus,
    component::Component,
    error::BoxError,
    health::Health,
    loss::{self, ReadActivity, expiry},
    periods::Periods,
    problem::{
        stage::{Flow, Stage},
        subjects,
    },
    store::{Loss, Process, RuntimeStore},
};

/// The consumers that no process runs, each with the age of its last heartbeat.
type Unattended = BTreeMap<String, Duration>;

pub(super) struct ConsumerWatch<S: RuntimeStore> {
    pub(super) bus: Bus<S>,
    pub(super) broker: Broker,
    pub(super) health: Health,
    pub(super) own: Vec<ConsumerSpec>,
    /// Since when consumers without a process have had messages. RabbitMQ and Kafka do not tell the age of a message.
    pub(super) waiting_since: BTreeMap<String, Instant>,
    /// The consumers that this process was reading at the last observation.
    pub(super) read: Vec<String>,
    /// Whether the start's log has the subjects that this build does not handle.
    pub(super) has_named_subjects: bool,
}

impl<S: RuntimeStore> ConsumerWatch<S> {
    /// After an error, the last problems stay.
    pub(super) async fn tick(&mut self) -> Result<(), BoxError> {
        let bus = self.bus.clone();
        let store = bus.store();
        let mut processes = store.processes().await?;
        processes.retain(|it| it.service == self.bus.service());
        let unattended = self.unattended(&processes);
        let mut read = self.health.report().consumers;
        read.retain(|it| !it.paused && !it.every_instance);
        let read: Vec<_> = read.into_iter().map(|it| it.name).collect();
        let losses = self.report_losses().await?;
        let direct = store.direct_broker(&self.broker).await?;
        let observed_at = Instant::now();
        // Listing all consumers needs another permission in NATS, which the service can lack.
        let needs_own =
            read.len() < self.own.len() || !self.has_named_subjects && !self.own.is_empty();
        let all = match !unattended.is_empty() || direct.is_none() && needs_own {
            true => store.consumers(&self.broker).await.map(Some),
            false => Ok(None),
        };
        let progress = match (all, &direct) {
            (Err(_) | Ok(None), Some(broker)) => {
                let ask = self.own.iter();
                let own = try_join_all(ask.map(|it| broker.progress(&it.name, &it.subjects)));
                own.await?.into_iter().flatten().collect()
            }
            (all, _) => all?.unwrap_or_default(),
        };
        self.report_backlogs(&progress, &unattended, &read);
        if !std::mem::replace(&mut self.has_named_subjects, true) {
            self.name_unhandled_subjects(&progress, &processes);
        }

        let Some(broker) = direct else { return Ok(()) };
        for name in self.own.iter().map(|it| &it.name).chain(unattended.keys()) {
            let stored = losses.iter().find(|it| it.consumer == *name);
            let old = stored.map(|it| &*it.checkpoint);
            let activity = if self.read.contains(name) {
                ReadActivity::Read
            } else {
                ReadActivity::Unread
            };
            if let Some(new) = loss::observe(&*broker, name, old, &progress, activity).await?
                && self.bus.store().save_checkpoint(old, &new).await?
                && new.reason.is_some()
            {
                self.report_losses().await?;
            }
        }
        for consumer in progress.iter().filter(|it| read.contains(&it.name)) {
            let found = loss::retries::record_deleted(
                store,
                &consumer.name,
                &consumer.windows,
                observed_at,
            );
            if found.await? {
                self.report_losses().await?;
            }
        }
        self.read = read;
        Ok(())
    }

    /// Logs the subscribed subjects that this build does not handle.
    fn name_unhandled_subjects(&self, all: &[ConsumerProgress], processes: &[Process]) {
        for progress in all {
            let consumer = &progress.name;
            let Some(own) = self.own.iter().find(|it| it.name == *consumer) else {
                continue;
            };
            let live = processes.iter().filter(|it| it.is_live());
            let of_all = live
                .filter_map(|it| it.consumer(consumer))
                .flat_map(|it| &it.subjects);
            let of_no_build = subjects::unhandled(progress, &Vec::from_iter(of_all));
            for subject in subjects::unhandled(progress, &Vec::from_iter(&own.subjects)) {
                let remedy = format!(
                    "If the handler will not return, run `outbox remove-subject {consumer} '{subject}'`"
                );
                if of_no_build.contains(&subject) {
                    tracing::warn!(
                        consumer,
                        subject,
                        "no running build handles this subject, so its messages become dead letters. {remedy}"
                    );
                } else {
                    tracing::info!(
                        consumer,
                        subject,
                        "only another build handles this subject. {remedy}"
                    );
                }
            }
        }
    }

    fn unattended(&self, processes: &[Process]) -> Unattended {
        let mut ages = Unattended::new();
        for process in processes {
            for consumer in &process.description.consumers {
                let age = ages.entry(consumer.name.clone()).or_insert(Duration::MAX);
                *age = process.heartbeat_age.min(*age);
            }
        }
        ages.retain(|name, _| self.own.iter().all(|it| it.name != *name));
        ages.retain(|_, age| *age >= Periods::current().inactive);
        ages
    }

    async fn report_losses(&self) -> Result<Vec<Loss>, BoxError> {
        if self.broker.describe().is_database() {
            return Ok(Vec::new());
        }
        let losses = self.bus.store().losses().await?;
        let problems = losses.iter().filter_map(loss::problem);
        self.health.set_found("losses", problems);
        Ok(losses)
    }

    fn report_backlogs(&mut self, all: &[ConsumerProgress], ages: &Unattended, read: &[String]) {
        let mut problems = Vec::from_iter(all.iter().filter_map(expiry::expiring));
        let before = std::mem::take(&mut self.waiting_since);
        for consumer in all.iter().filter(|it| !read.contains(&it.name)) {
            let (name, waiting) = (&consumer.name, consumer.pending + consumer.ack_pending);
            self.health.sample_backlog(name, waiting);
            if let Some(&age) = ages.get(name).filter(|_| waiting > 0) {
                let since = before.get(name).copied().unwrap_or_else(Instant::now);
                self.waiting_since.insert(name.clone(), since);
                let oldest = consumer.oldest.unwrap_or_default().max(since.elapsed());
                let stage = Stage::new(Component::Consumer(name.clone()), waiting, oldest);
                problems.extend(stage.problem(Flow::Unattended(age), &[]));
            }
        }
        self.health.set_found("backlogs", problems);
    }
}
