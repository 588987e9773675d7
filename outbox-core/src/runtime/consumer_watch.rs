//! This periodic job records the positions of a service's consumers, and watches them for lost messages. A running consumer counts its own backlog, so
//! this job counts the backlogs of consumers that are paused or have no process.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::wrong_subjects::WrongSubjects;
use crate::{
    broker::{Broker, ConsumerProgress, ConsumerSpec, PublishingBroker, SubscribingBroker},
    bus::Bus,
    component::Component,
    error::BoxError,
    health::Health,
    loss::{self, ReadActivity, expiry},
    periods::Periods,
    position::PositionKeeper,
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
    pub(super) positions: PositionKeeper<S>,
    /// The consumers of this runtime that the broker remembers across restarts: all except those that run on every
    /// instance.
    pub(super) own: Vec<ConsumerSpec>,
    /// The time since which each consumer without a process has had messages. RabbitMQ and Kafka do not report the age
    /// of a message, so this time replaces the age.
    pub(super) waiting_since: BTreeMap<String, Instant>,
    /// The consumers that this process was reading at the last observation.
    pub(super) previously_read: Vec<String>,
    /// Whether the subscribed subjects for which this runtime has no handler have been logged. They are logged once per
    /// start.
    pub(super) has_logged_subjects: bool,
    pub(super) wrong_subjects: WrongSubjects,
}

impl<S: RuntimeStore> ConsumerWatch<S> {
    /// Observes the consumers once, and reports their problems. After an error, the problems of the previous tick stay.
    pub(super) async fn tick(&mut self) -> Result<(), BoxError> {
        let mut processes = self.bus.store().processes().await?;
        // The handler of an event can belong to another service in this database.
        let published = self.health.take_published();
        let wrong_subjects = self.wrong_subjects.update(published, &processes);
        self.health.set_found("subjects", wrong_subjects);
        processes.retain(|process| process.service == self.bus.service());
        let unattended = self.unattended(&processes);
        let read = self.currently_read();
        let mut losses = self.report_losses().await?;
        let server = self.positions.server(&self.own).await?;
        let direct = self.bus.store().direct_broker(&self.broker).await?;
        let observed_at = Instant::now();
        let progress = self
            .fetch_progress(direct.as_deref(), &unattended, &read)
            .await?;
        let mut abandoned = unattended.clone();
        if !abandoned.is_empty() {
            // The operators' overview reports a consumer whose handlers have moved.
            let recorded = self.bus.store().subscriptions().await?;
            abandoned.retain(|name, _| recorded.shared_subjects(name).is_empty());
        }
        self.report_backlogs(&progress, &abandoned, &read);
        if !self.has_logged_subjects {
            self.has_logged_subjects = true;
            self.log_unhandled_subjects(&progress, &processes).await?;
        }

        if let Some(broker) = direct {
            for name in self
                .own
                .iter()
                .map(|spec| &spec.name)
                .chain(unattended.keys())
            {
                self.update_baseline(&*broker, name, &mut losses, &progress)
                    .await?;
            }
        }
        // One consumer that fails must not keep the positions of the others from advancing.
        let mut watched = Ok(());
        for (spec, server) in self.own.iter().zip(server.iter().cycle()) {
            watched = watched
                .and(Box::pin(self.positions.watch(&spec.name, &losses, server, &progress)).await);
        }
        for consumer in progress
            .iter()
            .filter(|consumer| read.contains(&consumer.name))
        {
            let recorded = loss::retries::record_deleted(
                self.bus.store(),
                &consumer.name,
                &consumer.windows,
                observed_at,
            );
            if recorded.await? {
                self.report_losses().await?;
            }
        }
        self.previously_read = read;
        watched
    }

    /// Returns the names of the durable consumers that this process reads now.
    fn currently_read(&self) -> Vec<String> {
        let mut consumers = self.health.report().consumers;
        consumers.retain(|consumer| !consumer.paused && !consumer.every_instance);
        consumers
            .into_iter()
            .map(|consumer| consumer.name)
            .collect()
    }

    /// Fetches the progress of consumers from the broker.
    ///
    /// All consumers of the service are listed only if this tick needs the list, for example because a consumer has no
    /// process. Otherwise a direct broker is asked about this runtime's consumers, and other brokers are not asked.
    async fn fetch_progress(
        &self,
        direct: Option<&dyn SubscribingBroker>,
        unattended: &Unattended,
        read: &[String],
    ) -> Result<Vec<ConsumerProgress>, BoxError> {
        let has_paused = read.len() < self.own.len();
        let must_log_subjects = !self.has_logged_subjects && !self.own.is_empty();
        let needs_list =
            !unattended.is_empty() || direct.is_none() && (has_paused || must_log_subjects);
        if needs_list {
            let list = self.bus.store().consumers(&self.broker).await;
            // In NATS, the list needs another permission, which the service can lack. So if the list fails with a
            // direct broker, the code below asks for each of this runtime's consumers separately.
            if list.is_ok() || direct.is_none() {
                return Ok(list?);
            }
        }
        let Some(broker) = direct else {
            return Ok(Vec::new());
        };
        let requests = self
            .own
            .iter()
            .map(|spec| broker.progress(&spec.name, &spec.subjects));
        Ok(try_join_all(requests)
            .await?
            .into_iter()
            .flatten()
            .collect())
    }

    /// Looks for lost messages by comparing a consumer's progress with its baseline, the previous observation in the
    /// database. Saves the progress as the next baseline, and reports a new loss.
    async fn update_baseline(
        &self,
        broker: &dyn SubscribingBroker,
        consumer: &String,
        losses: &mut [Loss],
        progress: &[ConsumerProgress],
    ) -> Result<(), BoxError> {
        let stored = losses.iter_mut().find(|loss| loss.consumer == *consumer);
        let old = stored.as_ref().map(|loss| &*loss.checkpoint);
        let activity = if self.previously_read.contains(consumer) {
            ReadActivity::Read
        } else {
            ReadActivity::Unread
        };
        if let Some(new) =
            loss::observe(broker, consumer, stored.as_deref(), progress, activity).await?
            && self.bus.store().save_checkpoint(old, &new).await?
        {
            if new.reason.is_some() || new.repaired.is_some() {
                self.report_losses().await?;
            }
            if let Some(stored) = stored {
                stored.checkpoint = new.checkpoint;
            }
        }
        Ok(())
    }

    /// Logs the subjects that this runtime's consumers are subscribed to, and for which this runtime has no handler.
    async fn log_unhandled_subjects(
        &self,
        all: &[ConsumerProgress],
        processes: &[Process],
    ) -> Result<(), BoxError> {
        for progress in all {
            let consumer = &progress.name;
            let Some(own) = self.own.iter().find(|spec| spec.name == *consumer) else {
                continue;
            };
            let live = processes.iter().filter(|process| process.is_live());
            let of_all = live
                .filter_map(|process| process.consumer(consumer))
                .flat_map(|described| &described.subjects);
            let of_no_build = subjects::unhandled(progress, &Vec::from_iter(of_all));
            for subject in subjects::unhandled(progress, &Vec::from_iter(&own.subjects)) {
                if self
                    .bus
                    .store()
                    .subscriptions()
                    .await?
                    .partners(consumer, subject)
                    .next()
                    .is_some()
                {
                    tracing::info!(
                        consumer,
                        subject,
                        "the handler of this subject has moved. To finish the move, run `outbox remove-subject {consumer} '{subject}'`"
                    );
                    continue;
                }
                let remedy = format!(
                    "If the handler will not return, run `outbox remove-subject {consumer} '{subject}' --discard`"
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
        Ok(())
    }

    /// Returns the service's consumers that this runtime lacks, and whose processes have all stopped sending
    /// heartbeats.
    fn unattended(&self, processes: &[Process]) -> Unattended {
        let mut ages = Unattended::new();
        for process in processes {
            for consumer in &process.description.consumers {
                let age = ages.entry(consumer.name.clone()).or_insert(Duration::MAX);
                *age = process.heartbeat_age.min(*age);
            }
        }
        ages.retain(|name, _| self.own.iter().all(|spec| spec.name != *name));
        ages.retain(|_, age| *age >= Periods::current().inactive);
        ages
    }

    /// Reads the recorded losses, and puts them into the health report. The broker in the database loses no messages.
    async fn report_losses(&self) -> Result<Vec<Loss>, BoxError> {
        if self.broker.describe().is_database() {
            return Ok(Vec::new());
        }
        let losses = self.bus.store().losses().await?;
        let problems = losses.iter().filter_map(loss::problem);
        self.health.set_found("losses", problems);
        Ok(losses)
    }

    /// Reports messages that will soon expire, and messages that wait for a consumer without a process.
    fn report_backlogs(&mut self, all: &[ConsumerProgress], ages: &Unattended, read: &[String]) {
        let mut problems = Vec::from_iter(all.iter().filter_map(expiry::expiring));
        let before = std::mem::take(&mut self.waiting_since);
        for consumer in all.iter().filter(|consumer| !read.contains(&consumer.name)) {
            let name = &consumer.name;
            let waiting = consumer.pending + consumer.ack_pending;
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
