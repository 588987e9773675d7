//! Defines [`Admin`], the entry point of the administration API, and checks that it has the service's broker.

use std::{collections::BTreeSet, sync::Arc};

use outbox_core::{
    broker::{
        Broker, BrokerError, BrokerInfo, IntoBroker, PublishingBroker, ServerInfo,
        SubscribingBroker,
    },
    error::StoreError,
    internal::one_line,
    store::{Backlog, Component, Process, QueueStore, RuntimeStore},
    subject,
};

use super::{AuditEntry, error::AdminError, sql};
use crate::{Bus, SeaOrm, queue::queue_row, registry};

/// Shows and changes the messages of one service, for all targets (named brokers) that the bus's store has. Created
/// with [`Bus::admin`]. Cheap to clone.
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
    /// The broker's address is from the tables. In a copy of the database, that is the broker of the original.
    is_broker_guessed: bool,
}

impl Bus {
    /// Returns the administration API of this service. The API assumes that the service uses the broker in the
    /// database. For another broker, call [`Admin::broker`].
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin {
            bus: self.clone(),
            broker: self.broker(),
            is_broker_guessed: false,
        }
    }
}

impl Admin {
    /// Sets the broker. Pass the broker that the service's runtimes use.
    #[must_use]
    pub fn broker(self, broker: impl IntoBroker) -> Self {
        Self {
            broker: broker.into_broker(),
            is_broker_guessed: false,
            ..self
        }
    }

    /// Sets a broker whose address is known only from the tables. Actions read it, and never change it.
    #[doc(hidden)]
    #[must_use]
    pub fn recorded_broker(self, broker: impl IntoBroker) -> Self {
        Self {
            is_broker_guessed: true,
            ..self.broker(broker)
        }
    }

    /// Returns the bus of the service.
    #[must_use]
    pub const fn bus(&self) -> &Bus {
        &self.bus
    }

    /// Lists the runtimes of all services in this database, in the order of their starts. Runtimes that have ended in
    /// the last hour are included.
    pub async fn processes(&self) -> Result<Vec<Process>, AdminError> {
        Ok(registry::list(self.store(), registry::Statuses::OfOwnService).await?)
    }

    /// Counts the events that wait in the outbox to which this bus publishes.
    pub async fn backlog(&self) -> Result<Backlog, AdminError> {
        Ok(self.store().backlog(self.bus.target()).await?)
    }

    /// Describes the database server and the broker's server: their versions, and what to correct. The warnings include
    /// a wrong clock, and settings with which a server can lose committed data or published events.
    pub async fn servers(&self) -> Result<[ServerInfo; 2], AdminError> {
        let database = sql::server::server(self.store()).await?;
        let broker = match self.direct().await? {
            Some(direct) => direct.server().await?,
            None => ServerInfo::default(),
        };
        Ok([database, broker])
    }

    /// Checks whether the user of this connection may insert, update and delete in each table. Returns a sentence for
    /// each missing permission. The check takes about sixty statements.
    pub async fn check_permissions(&self) -> Result<Vec<String>, AdminError> {
        Ok(sql::server::missing_permissions(self.store()).await?)
    }

    /// Lists the subjects that the service's processes have published, and that no consumer of any service reads.
    ///
    /// Such a subject is no problem, unless it was renamed by mistake. With RabbitMQ and Kafka, the list is empty.
    pub async fn subjects_without_consumer(&self) -> Result<Vec<String>, AdminError> {
        let own_processes = self.own_processes().await?;
        self.compare_broker(&own_processes)?;
        let published = own_processes
            .iter()
            .flat_map(|process| process.status.subjects.clone());
        let unread = self
            .unread_subjects(&own_processes, published.collect())
            .await?;
        Ok(unread
            .iter()
            .map(|subject| one_line(subject, 200))
            .collect())
    }

    /// Returns those of `subjects` that no consumer of any service reads. With RabbitMQ and Kafka, the list is empty.
    pub(super) async fn unread_subjects(
        &self,
        own_processes: &[Process],
        mut subjects: BTreeSet<String>,
    ) -> Result<Vec<String>, AdminError> {
        if recorded_brokers(own_processes).any(|broker| broker.is_source) {
            return Ok(Vec::new());
        }
        let all_processes = self.store().processes().await?;
        let queues = queue_row::all(self.store()).await?;
        let instances = all_processes
            .iter()
            .filter(|process| process.is_live())
            .flat_map(|process| &process.description.instance_consumers);
        let filters: Vec<_> = queues
            .iter()
            .flat_map(|queue| &queue.subjects)
            .chain(instances.flat_map(|consumer| &consumer.subjects))
            .collect();
        subjects.retain(|subject| {
            !filters
                .iter()
                .any(|filter| subject::overlaps(filter, subject))
        });
        let direct = self.direct().await?;
        let mut unread = Vec::new();
        for subject in subjects {
            if let Some(direct) = &direct
                && direct.has_consumer(&subject).await?
            {
                continue;
            }
            unread.push(subject);
        }
        Ok(unread)
    }

    /// Returns the broker if consumers read from it directly, as they do from JetStream. Returns `None` for the
    /// database, RabbitMQ and Kafka, whose consumers read from queues in the database.
    pub(super) async fn direct(&self) -> Result<Option<Arc<dyn SubscribingBroker>>, BrokerError> {
        self.store().direct_broker(&self.broker).await
    }

    /// Works like [`direct`](Self::direct), for a change in the broker.
    pub(super) async fn direct_to_change(
        &self,
    ) -> Result<Option<Arc<dyn SubscribingBroker>>, AdminError> {
        if self.is_broker_guessed {
            return Err(AdminError::Refused(format!(
                "this changes {}, whose address only the database names. A copy of the database names the same one, so set \
                 NATS_URL to the broker that you mean",
                self.broker.describe()
            )));
        }
        // An outage shows in the change itself.
        let check = outbox_core::internal::CopyCheck::new(self.bus.as_ref(), self.broker.clone());
        if let Ok(Some(why)) = Box::pin(check.find_original()).await {
            return Err(AdminError::Refused(why));
        }
        Ok(self.direct().await?)
    }

    pub(super) fn store(&self) -> &SeaOrm {
        self.bus.store()
    }

    /// Lists the processes of this service, including the ones that have ended recently.
    pub(super) async fn own_processes(&self) -> Result<Vec<Process>, StoreError> {
        let mut processes = registry::list(self.store(), registry::Statuses::OfOwnService).await?;
        processes.retain(|process| process.service == self.bus.service());
        Ok(processes)
    }

    /// Fails if the service's runtimes use another broker than this `Admin`.
    pub(super) async fn check_broker(&self) -> Result<(), AdminError> {
        self.compare_broker(&self.own_processes().await?)
    }

    /// Returns the broker that feeds the service's queues (RabbitMQ or Kafka), if this `Admin` has no connection to that
    /// broker. Messages can then wait where this `Admin` cannot count them.
    pub(super) fn unseen_broker<'a>(&self, processes: &'a [Process]) -> Option<&'a BrokerInfo> {
        let own_kind = self.broker.describe().kind;
        recorded_brokers(processes).find(|broker| broker.is_source && broker.kind != own_kind)
    }

    /// Returns the gap that each search has if the service uses RabbitMQ or Kafka. Their messages can be found only after
    /// they were moved into a queue in the database.
    pub(super) async fn source_gap(&self) -> Result<Option<String>, StoreError> {
        let processes = self.own_processes().await?;
        let source = recorded_brokers(&processes).find(|broker| broker.is_source);
        Ok(source.map(|broker| format!("messages in {broker} cannot be searched")))
    }

    /// Fails if `processes` use another broker than this `Admin`.
    pub(super) fn compare_broker(&self, processes: &[Process]) -> Result<(), AdminError> {
        let given = self.broker.describe();
        // Only brokers such as JetStream are compared. With the database, RabbitMQ and Kafka, the consumers' queues are
        // in the database, so every `Admin` can read the queues without the service's broker.
        let mut direct_brokers =
            recorded_brokers(processes).filter(|broker| !broker.is_database() && !broker.is_source);
        match direct_brokers.find(|used| !is_same_broker(used, &given)) {
            Some(used) => Err(AdminError::WrongBroker {
                service: self.bus.service().to_owned(),
                used: used.clone().into(),
                given: given.into(),
            }),
            None => Ok(()),
        }
    }
}

/// The reason why a consumer takes no messages until an operator acts.
pub(super) enum ConsumerHalt {
    Paused,
    NoProcess,
}

impl ConsumerHalt {
    /// Returns `None` if the consumer `name` runs in a live process and is not paused.
    pub(super) fn of(name: &str, processes: &[Process], pauses: &[AuditEntry]) -> Option<Self> {
        let subject = Component::Consumer(name.to_owned()).to_string();
        let runs_consumer =
            |process: &Process| process.is_live() && process.consumer(name).is_some();
        if pauses.iter().any(|pause| pause.subject == subject) {
            Some(Self::Paused)
        } else if processes.iter().any(runs_consumer) {
            None
        } else {
            Some(Self::NoProcess)
        }
    }
}

/// Returns `true` if two brokers have the same kind, namespace and dead-letter stream. The addresses are not compared,
/// because an operator can reach the same server under another address.
fn is_same_broker(a: &BrokerInfo, b: &BrokerInfo) -> bool {
    a.kind == b.kind
        && a.namespace == b.namespace
        && a.settings.get("dead_letter_stream") == b.settings.get("dead_letter_stream")
}

/// Returns the broker from which the consumers of each [current] process read. That is the broker of the process's
/// first target.
fn recorded_brokers(processes: &[Process]) -> impl Iterator<Item = &BrokerInfo> {
    current(processes)
        .filter_map(|process| process.description.targets.first())
        .map(|target| &target.broker)
}

/// Returns the processes that describe the current deployment: the live processes, or the latest one if none is live.
pub(super) fn current(processes: &[Process]) -> impl DoubleEndedIterator<Item = &Process> + Clone {
    let none_is_live = !processes.iter().any(Process::is_live);
    let latest = processes.last().filter(|_| none_is_live);
    processes
        .iter()
        .filter(|process| process.is_live())
        .chain(latest)
}
