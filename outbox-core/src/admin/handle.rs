//! The entry point of the administration API.

use std::fmt;

use super::error::AdminError;
use crate::{
    broker::IntoBroker,
    broker::{Broker, BrokerInfo, PublishingBroker, ServerInfo},
    bus::Bus,
    error::StoreError,
    store::{AdminStore, Backlog, OrderedStore, Process, Store},
};

/// Shows and changes the messages of one service, for all targets of its store. Created with [`Bus::admin`]. Cheap to clone.
///
/// For another service in the same database, create a bus with that service's name.
///
/// # Errors
///
/// Each method that returns [`AdminError`] fails if the database or the broker is unavailable. A method that needs the
/// broker also fails with [`WrongBroker`](AdminError::WrongBroker) if the service's runtimes use another one.
pub struct Admin<S: AdminStore + OrderedStore, B: Broker = <S as Store>::Broker> {
    pub(super) bus: Bus<S>,
    /// With the queues and dead letters that ordered consumers have in the database.
    pub(super) broker: S::Ordered<B>,
}

impl<S: AdminStore + OrderedStore> Bus<S> {
    /// The administration of this service, with the broker in the database. For another broker, call [`Admin::broker`].
    #[must_use]
    pub fn admin(&self) -> Admin<S>
    where
        S::Broker: Broker,
    {
        Admin::new(self, self.broker())
    }
}

#[allow(clippy::missing_errors_doc, reason = "the type describes them")]
impl<S: AdminStore + OrderedStore, B: Broker> Admin<S, B> {
    pub(crate) fn new(bus: &Bus<S>, broker: B) -> Self {
        Self {
            broker: bus.store().ordered(broker),
            bus: bus.clone(),
        }
    }

    /// Uses the broker of the service's runtimes.
    #[must_use]
    pub fn broker<Other: IntoBroker<S, Kind>, Kind>(
        self,
        broker: Other,
    ) -> Admin<S, Other::Broker> {
        Admin::new(&self.bus, broker.into_broker(self.bus.store()))
    }

    /// The bus of the service.
    #[must_use]
    pub const fn bus(&self) -> &Bus<S> {
        &self.bus
    }

    /// The runtimes of all services in this database, in the order of their starts. Those that have ended in the last hour
    /// are included.
    pub async fn processes(&self) -> Result<Vec<Process>, AdminError> {
        Ok(self.store().processes_with_status().await?)
    }

    /// Counts the events that wait in the outbox of the bus's target.
    pub async fn backlog(&self) -> Result<Backlog, AdminError> {
        Ok(self.store().backlog(self.bus.target()).await?)
    }

    /// Describes the servers of the database and of the broker: their versions, and what to correct. That includes settings with
    /// which they can lose committed data or published events, and a wrong clock.
    pub async fn servers(&self) -> Result<[ServerInfo; 2], AdminError> {
        let database = self.store().server().await?;
        Ok([
            database,
            crate::broker::SubscribingBroker::server(&self.broker).await?,
        ])
    }

    /// Checks whether the user of this connection may insert, update and delete in each table. Each missing permission is a
    /// sentence. This takes some sixty statements.
    pub async fn check_permissions(&self) -> Result<Vec<String>, AdminError> {
        Ok(self.store().check_permissions().await?)
    }

    pub(super) fn store(&self) -> &S {
        self.bus.store()
    }

    pub(super) async fn own_processes(&self) -> Result<Vec<Process>, StoreError> {
        let mut processes = self.store().processes_with_status().await?;
        processes.retain(|process| process.service == self.bus.service());
        Ok(processes)
    }

    /// Refuses to go on if the service's consumers and dead letters are in a broker that this value does not have.
    pub(super) async fn check_broker(&self) -> Result<(), AdminError> {
        self.compare_broker(&self.own_processes().await?)
    }

    /// The broker in which messages wait for the service's queues, if this value cannot ask it.
    pub(super) fn unseen_broker<'a>(&self, processes: &'a [Process]) -> Option<&'a BrokerInfo> {
        let own = self.broker.describe().kind;
        let targets = current(processes).filter_map(|process| process.description.targets.first());
        let mut brokers = targets.map(|target| &target.broker);
        brokers.find(|broker| broker.queues_in().is_some() && broker.kind != own)
    }

    /// The kind of the broker that numbers the dead letters.
    pub(super) fn dead_letter_broker(&self) -> String {
        let info = self.broker.describe();
        info.queues_in().unwrap_or(&info.kind).to_owned()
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
        let mut external = brokers.filter(|target| {
            !target.broker.addresses.is_empty() && target.broker.queues_in().is_none()
        });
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

impl<S: AdminStore + OrderedStore, B: Broker> Clone for Admin<S, B> {
    fn clone(&self) -> Self {
        Self {
            bus: self.bus.clone(),
            broker: self.broker.clone(),
        }
    }
}

impl<S: AdminStore + OrderedStore, B: Broker> fmt::Debug for Admin<S, B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admin")
            .field("bus", &self.bus)
            .finish_non_exhaustive()
    }
}
