//! Removes a consumer that is no longer deployed, a broker that was replaced, and the processes of a retired service.

use outbox_core::{
    broker::{Broker, BrokerInfo, PublishingBroker},
    internal::counted,
    store::{Component, Process, QueueStore, RuntimeStore, ServiceRecord},
};

use super::{error::AdminError, handle::Admin, names::check_name, plan::Plan};
use crate::{
    dead_letter::replay::schedule, inbox::prune, ingest::source, moves, queue::consumers, registry,
    service_record, service_record::subscriptions,
};

impl Admin {
    /// Checks that the consumer `name` can be removed, and adds warnings about the messages that the removal deletes.
    pub(super) async fn plan_removal(&self, name: &str, plan: &mut Plan) -> Result<(), AdminError> {
        self.check_consumer(name).await?;
        // This `Admin` must have the broker that the consumer has used. With another broker, the removal would delete
        // the inbox rows, but leave the consumer in its real broker.
        let processes = self.ended_processes(Some(name)).await?;
        self.compare_broker(&processes)?;
        plan.subject = Component::Consumer(name.to_owned()).to_string();
        let consumers = self.store().consumers(&self.broker).await?.into_iter();
        let count = consumers
            .filter(|progress| progress.name == name)
            .map(|progress| progress.pending + progress.ack_pending)
            .sum();
        let recorded = subscriptions::read(self.store()).await?;
        let (moved, own): (Vec<_>, Vec<_>) = recorded
            .current()
            .filter(|entry| entry.consumer == name)
            .partition(|entry| recorded.partners(name, &entry.subject).next().is_some());
        plan.warnings.extend(moved.iter().flat_map(|entry| recorded.partners(name, &entry.subject)).map(|partner| {
            format!(
                "This finishes the move of `{}`: consumer `{}` keeps the inbox, and has its own copy of each waiting message \
                 and dead letter. A build that gives the subject to `{name}` then needs `moved_from`.",
                partner.subject, partner.consumer
            )
        }));
        if moved.is_empty() || !own.is_empty() {
            plan.warnings.push(format!(
                "This deletes the consumer's inbox, and {} that it has not handled. Its dead letters stay. A later \
                 consumer with this name handles the whole stream again. The asker of a \
                 request that no other consumer answers gets the failure `cancelled`.",
                counted(count, "message")
            ));
        }
        plan.warnings
            .extend(self.unseen_broker(&processes).map(|broker| {
            format!(
                "This tool has no connection to {broker}, and has not counted the messages there. \
                 Also delete the queue or group \
                 whose name ends with `{}.{name}`. Otherwise it keeps collecting messages.",
                self.bus.service()
            )
        }));
        Ok(())
    }

    pub(super) async fn remove_consumer(&self, name: &str) -> Result<(), AdminError> {
        // A process of the consumer can have started since the plan was made.
        self.ended_processes(Some(name)).await?;
        let store = self.store();
        let processes = self.own_processes().await?;
        self.fail_backlog(name).await?;
        if let Some(direct) = self.direct_to_change().await? {
            direct.remove_consumer(name).await?;
        }
        if let Broker::Source(broker) = &self.broker {
            source::remove(store, broker, name).await?;
        }
        consumers::remove(store, name).await?;
        schedule::withdraw_all(store, name).await?;
        moves::letters::delete_shared(store, name, |_| true).await?;
        prune::forget_consumer(store, name).await?;
        let recorded = subscriptions::read(store).await?;
        for inbox in recorded.inboxes(name) {
            if recorded
                .0
                .iter()
                .all(|entry| entry.consumer == name || entry.inbox != inbox)
            {
                prune::forget_inbox(store, inbox).await?;
            }
        }
        store.resume(&Component::Consumer(name.to_owned())).await?;
        // The row of each ended process still names the consumer. The name is removed there too, because the command
        // and the dashboard would otherwise keep listing the consumer.
        for process in processes
            .iter()
            .filter(|process| process.consumer(name).is_some())
        {
            let mut description = process.description.clone();
            description
                .consumers
                .retain(|consumer| consumer.name != name);
            registry::set_description(store, process.id, &description).await?;
        }
        Ok(moves::change(store, |record| record.remove_consumer(name)).await?)
    }

    /// Checks that the broker `name` is one of two in a target, and that no process uses it.
    pub(super) async fn plan_broker_removal(
        &self,
        name: &str,
        plan: &mut Plan,
    ) -> Result<(), AdminError> {
        plan.subject = format!("broker {name} of service {}", plan.service);
        let store = self.store();
        let record = service_record::of(store, service_record::read(store).await?);
        let changing = Vec::from_iter(
            record
                .brokers
                .iter()
                .filter(|(_, brokers)| brokers.len() > 1),
        );
        if changing.is_empty() {
            return Err(AdminError::Refused(format!(
                "service `{}` does not change its broker",
                plan.service
            )));
        }
        let names = changing
            .iter()
            .flat_map(|(_, brokers)| brokers.iter().map(BrokerInfo::name));
        check_name("broker", name, Vec::from_iter(names))?;
        for process in self
            .own_processes()
            .await?
            .iter()
            .filter(|process| process.is_live())
        {
            let mut targets = process.description.used_targets();
            if targets.any(|target| {
                target.broker.name() == name
                    && changing.iter().any(|(changes, _)| **changes == target.name)
            }) {
                return Err(AdminError::Refused(format!(
                    "a process still uses the broker `{name}` ({}): stop it first. A killed process counts as running for 50 seconds",
                    process.description.host
                )));
            }
        }
        if self.broker.describe().name() == name && self.direct().await?.is_some() {
            let consumers = store.consumers(&self.broker).await?;
            if let Some(busy) = consumers.iter().find(|it| it.pending + it.ack_pending > 0) {
                return Err(AdminError::Refused(format!(
                    "consumer `{}` still has messages in `{name}`: let a runtime with that broker and `.without_relay()` handle them first",
                    busy.name
                )));
            }
        }
        plan.warnings.push(format!(
            "No runtime can start with `{name}` afterwards. Messages that still wait there are not handled."));
        Ok(())
    }

    pub(super) async fn forget_broker(&self, name: &str) -> Result<(), AdminError> {
        let forget = |record: &mut ServiceRecord| {
            for brokers in record
                .brokers
                .values_mut()
                .filter(|brokers| brokers.len() > 1)
            {
                brokers.retain(|broker| broker.name() != name);
            }
        };
        Ok(moves::change(self.store(), forget).await?)
    }

    pub(super) async fn forget_service(&self) -> Result<(), AdminError> {
        for process in self.ended_processes(None).await? {
            self.store().delete_process(process.id).await?;
        }
        Ok(moves::change(self.store(), |record| record.brokers.clear()).await?)
    }

    /// Returns the processes of one consumer, or of the whole service. Fails if one of these processes is live.
    pub(super) async fn ended_processes(
        &self,
        consumer: Option<&str>,
    ) -> Result<Vec<Process>, AdminError> {
        let mut processes = self.own_processes().await?;
        processes.retain(|process| consumer.is_none_or(|name| process.consumer(name).is_some()));
        let Some(live) = processes.iter().find(|process| process.is_live()) else {
            return Ok(processes);
        };
        let owner = match consumer {
            Some(name) => format!("consumer `{name}`"),
            None => format!("service `{}`", self.bus.service()),
        };
        Err(AdminError::Refused(format!(
            "{owner} still runs ({}): stop it first. A killed process counts as running for 50 seconds",
            live.description.host
        )))
    }
}
