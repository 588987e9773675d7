//! The entry point of the administration API.

use std::{collections::BTreeSet, sync::Arc};

use outbox_core::{
    broker::{
        Broker, BrokerError, BrokerInfo, IntoBroker, PublishingBroker, ServerInfo,
        SubscribingBroker,
    },
    error::StoreError,
    internal::one_line,
    store::{Backlog, Process, QueueStore, RuntimeStore},
    subject,
};

use super::{error::AdminError, sql};
use crate::{Bus, SeaOrm, process::registry, queue::queue_row};

/// Shows and changes the messages of one service, for all targets of its store. Created with [`Bus::admin`]. Cheap to clone.
///
/// For another service in the same database, create a bus with that service's name.
///
/// # Errors
///
/// Each method that returns [`AdminError`] fails if the database or the broker is unavailable. A method that needs the
/// broker also fails with [`WrongBroker`](AdminError::WrongBroker) if the service's runtimes use another one.
#[derive(Debug, Clone)]
pub struct Admin {
    pub(super) bus: Bus,
    pub(super) broker: Broker,
}

impl Bus {
    /// The administration of this service, with the broker in the database. For another broker, call [`Admin::broker`].
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin {
            bus: self.clone(),
            broker: self.broker(),
        }
    }
}

impl Admin {
    /// Uses the broker of the service's runtimes.
    #[must_use]
    pub fn broker(self, broker: impl IntoBroker) -> Self {
        Self {
            broker: broker.into_broker(),
            ..self
        }
    }

    /// The bus of the service.
    #[must_use]
    pub const fn bus(&self) -> &Bus {
        &self.bus
    }

    /// The runtimes of all services in this database, in the order of their starts. Those that have ended in the last hour
    /// are included.
    pub async fn processes(&self) -> Result<Vec<Process>, AdminError> {
        Ok(registry::list(self.store(), true).await?)
    }

    /// Counts the events that wait in the outbox of the bus's target.
    pub async fn backlog(&self) -> Result<Backlog, AdminError> {
        Ok(self.store().backlog(self.bus.target()).await?)
    }

    /// Describes the servers of the database and of the broker: their versions, and what to correct. That includes settings with
    /// which they can lose committed data or published events, and a wrong clock.
    pub async fn servers(&self) -> Result<[ServerInfo; 2], AdminError> {
        let database = sql::server::server(self.store()).await?;
        let broker = match self.direct().await? {
            Some(direct) => direct.server().await?,
            None => ServerInfo::default(),
        };
        Ok([database, broker])
    }

    /// Checks whether the user of this connection may insert, update and delete in each table. Each missing permission is a
    /// sentence. This takes some sixty statements.
    pub async fn check_permissions(&self) -> Result<Vec<String>, AdminError> {
        Ok(sql::server::missing_permissions(self.store()).await?)
    }

    /// The subjects that the service's processes have published, and that no consumer of any service reads.
    ///
    /// Such a subject is no problem, unless it was renamed by mistake. With RabbitMQ and Kafka, the list is empty.
    pub async fn subjects_without_consumer(&self) -> Result<Vec<String>, AdminError> {
        let (own, all) = (self.own_processes().await?, self.store().processes().await?);
        self.compare_broker(&own)?;
        if current(&own)
            .filter_map(|it| it.description.targets.first())
            .any(|it| it.broker.is_source)
        {
            return Ok(Vec::new());
        }
        let queues = queue_row::all(self.store()).await?;
        let instances = all
            .iter()
            .filter(|it| it.is_live())
            .flat_map(|it| &it.description.instance_consumers);
        let filters: Vec<_> = queues
            .iter()
            .flat_map(|it| &it.subjects)
            .chain(instances.flat_map(|it| &it.subjects))
            .collect();
        let mut subjects: BTreeSet<_> = own.into_iter().flat_map(|it| it.status.subjects).collect();
        subjects.retain(|it| !filters.iter().any(|filter| subject::overlaps(filter, it)));
        let (direct, mut unread) = (self.direct().await?, Vec::new());
        for subject in subjects {
            if let Some(direct) = &direct
                && direct.has_consumer(&subject).await?
            {
                continue;
            }
            unread.push(one_line(&subject, 200));
        }
        Ok(unread)
    }

    /// The broker, if it has its own consumers.
    pub(super) async fn direct(&self) -> Result<Option<Arc<dyn SubscribingBroker>>, BrokerError> {
        self.store().direct_broker(&self.broker).await
    }

    pub(super) fn store(&self) -> &SeaOrm {
        self.bus.store()
    }

    pub(super) async fn own_processes(&self) -> Result<Vec<Process>, StoreError> {
        let mut processes = registry::list(self.store(), true).await?;
        processes.retain(|process| process.service == self.bus.service());
        Ok(processes)
    }

    /// Refuses to go on if the service's consumers are in a broker that this value does not have.
    pub(super) async fn check_broker(&self) -> Result<(), AdminError> {
        self.compare_broker(&self.own_processes().await?)
    }

    /// The broker in which messages wait for the service's queues, if this value cannot ask it.
    pub(super) fn unseen_broker<'a>(&self, processes: &'a [Process]) -> Option<&'a BrokerInfo> {
        let own = self.broker.describe().kind;
        let targets = current(processes).filter_map(|process| process.description.targets.first());
        let mut brokers = targets.map(|target| &target.broker);
        brokers.find(|broker| broker.is_source && broker.kind != own)
    }

    /// Addresses are not compared: an operator can reach the same server by another way.
    pub(super) fn compare_broker(&self, processes: &[Process]) -> Result<(), AdminError> {
        let own = self.broker.describe();
        let place = |info: &BrokerInfo| {
            let dead_letters = info.settings.get("dead_letter_stream").cloned();
            (info.kind.clone(), info.namespace.clone(), dead_letters)
        };
        let brokers = current(processes).filter_map(|process| process.description.targets.first());
        // The queues in the database are visible beside each broker.
        let mut external =
            brokers.filter(|target| !target.broker.is_database() && !target.broker.is_source);
        match external.find(|target| place(&target.broker) != place(&own)) {
            Some(target) => Err(AdminError::WrongBroker {
                service: self.bus.service().to_owned(),
                used: target.broker.clone().into(),
                given: own.into(),
            }),
            None => Ok(()),
        }
    }
}

/// The live processes of a service, or its latest one.
pub(super) fn current(processes: &[Process]) -> impl DoubleEndedIterator<Item = &Process> + Clone {
    let none_is_live = !processes.iter().any(Process::is_live);
    let latest = processes.last().filter(|_| none_is_live);
    processes.iter().filter(|it| it.is_live()).chain(latest)
}
