//! Actions that concern a whole consumer or service: a removed consumer, and a retired service.

use outbox_core::{
    broker::Broker,
    internal::counted,
    store::{Component, Process, QueueStore, RuntimeStore},
};

use super::{error::AdminError, handle::Admin, plan::Plan};
use crate::{
    dead_letter::replay::schedule, inbox::prune, ingest::source, process::registry,
    queue::consumers,
};

impl Admin {
    pub(super) async fn plan_removal(&self, name: &str, plan: &mut Plan) -> Result<(), AdminError> {
        self.check_consumer(name).await?;
        // With another broker, the inbox would be deleted, and the consumer would stay.
        let processes = self.ended_processes(Some(name)).await?;
        self.compare_broker(&processes)?;
        plan.subject = Component::Consumer(name.to_owned()).to_string();
        let progress = self.store().consumers(&self.broker).await?.into_iter();
        let count = progress
            .filter(|it| it.name == name)
            .map(|it| it.pending + it.ack_pending)
            .sum();
        plan.warnings.push(format!(
            "This deletes the consumer's inbox, and {} that it has not handled. Its dead letters stay.",
            counted(count, "message")
        ));
        plan.warnings.extend(self.unseen_broker(&processes).map(|broker| {
            format!(
                "This tool has no connection to {broker}, and has not counted the messages there. Also delete the queue or group \
                 whose name ends with `{}.{name}`. Otherwise it keeps collecting messages.",
                self.bus.service()
            )
        }));
        Ok(())
    }

    pub(super) async fn remove_consumer(&self, name: &str) -> Result<(), AdminError> {
        self.ended_processes(Some(name)).await?;
        let (store, own) = (self.store(), self.own_processes().await?);
        if let Some(direct) = self.direct().await? {
            direct.remove_consumer(name).await?;
        }
        if let Broker::Source(broker) = &self.broker {
            source::remove(store, broker, name).await?;
        }
        consumers::remove(store, name).await?;
        schedule::withdraw_all(store, name).await?;
        prune::forget(store, name).await?;
        store
            .set_pause(&Component::Consumer(name.to_owned()), None)
            .await?;
        // Otherwise the tools would still list the consumer.
        for process in own
            .iter()
            .filter(|process| process.consumer(name).is_some())
        {
            let mut description = process.description.clone();
            description
                .consumers
                .retain(|consumer| consumer.name != name);
            registry::set_description(store, process.id, &description).await?;
        }
        Ok(())
    }

    pub(super) async fn forget_service(&self) -> Result<(), AdminError> {
        for process in self.ended_processes(None).await? {
            self.store().delete_process(process.id).await?;
        }
        Ok(())
    }

    /// The processes of one consumer, or of the service. Refuses if one of them is live.
    pub(super) async fn ended_processes(
        &self,
        consumer: Option<&str>,
    ) -> Result<Vec<Process>, AdminError> {
        let mut processes = self.own_processes().await?;
        processes.retain(|process| consumer.is_none_or(|name| process.consumer(name).is_some()));
        let Some(live) = processes.iter().find(|process| process.is_live()) else {
            return Ok(processes);
        };
        let what = match consumer {
            Some(name) => format!("consumer `{name}`"),
            None => format!("service `{}`", self.bus.service()),
        };
        Err(AdminError::Refused(format!(
            "{what} still runs ({}): stop it first. A killed process counts as running for 50 seconds",
            live.description.host
        )))
    }
}
