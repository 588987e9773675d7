//! Chooses the service, and reads what its runtimes have recorded.

use std::collections::BTreeSet;

use outbox_core::{broker::BrokerInfo, store::Process};
use outbox_seaorm::admin::{MessageFilter, MessageState};

use crate::{
    Bus, SeaOrm,
    cli::{error::CommandError, output::format},
};

/// A placeholder for the service's name. A bus needs a name, even for work that concerns no single service, such as a
/// migration or listing all processes.
pub(super) const ANY_SERVICE: &str = "outbox-cli";

/// The treatment of a service's name that the database does not know.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UnknownService {
    /// The name is accepted, because the service may not have run yet.
    Accept,
    /// The name is refused, because it is probably mistyped.
    Refuse,
}

/// A service, with the processes that it has recorded in the database.
pub(super) struct RecordedService {
    pub(super) bus: Bus,
    processes: Vec<Process>,
}

impl RecordedService {
    /// Returns the placeholder for a command that concerns all services.
    pub(super) fn none(store: SeaOrm) -> Self {
        Self {
            bus: Bus::new(ANY_SERVICE, store),
            processes: Vec::new(),
        }
    }

    /// Chooses the service that `--service` has `named`, or else the only service of the database.
    pub(super) async fn choose(
        store: SeaOrm,
        named: Option<&str>,
        unknown: UnknownService,
    ) -> Result<Self, CommandError> {
        let mut processes = Bus::new(ANY_SERVICE, store.clone())
            .admin()
            .processes()
            .await?;
        let known: BTreeSet<_> = processes
            .iter()
            .map(|process| process.service.clone())
            .collect();
        let list = format::names(&known);
        let name = match (named.filter(|name| !name.is_empty()), known.first()) {
            (Some(name), _) => name,
            (None, Some(only)) if known.len() == 1 => only,
            (None, Some(_)) => {
                return Err(CommandError::usage(format!(
                    "this database has several services: {list}. Choose one with `--service`"
                )));
            }
            (None, None) => {
                let message = "no runtime has run in this database, so no event is published. \
                    Start the service, or name it with `--service`";
                return Err(CommandError::new("unknown", message));
            }
        };
        let mut bus = Bus::new(name, store);
        let is_accepted = unknown == UnknownService::Accept
            || known.is_empty()
            || known.contains(name)
            || has_events(&bus).await?;
        if !is_accepted {
            return Err(CommandError::not_found(format!(
                "this database has no service `{name}`: it has {list}"
            )));
        }
        processes.retain(|process| process.service == name);
        if let Some(target) = processes
            .last()
            .and_then(|process| process.description.targets.first())
        {
            bus = bus.with_target(target.name.as_str());
        }
        Ok(Self { bus, processes })
    }

    /// Returns the latest broker other than the database, such as NATS, that the service has used. Unlike
    /// [`broker`](Self::broker), this also finds a broker that the service no longer uses.
    pub(super) fn last_broker(&self) -> Option<&BrokerInfo> {
        self.broker()
            .or_else(|| self.processes.iter().rev().find_map(external_broker))
    }

    /// Returns the broker that the live processes use, or the broker of the latest process if none is live. Returns
    /// `None` if that is the broker in the database.
    pub(super) fn broker(&self) -> Option<&BrokerInfo> {
        let mut live = self
            .processes
            .iter()
            .rev()
            .filter(|process| process.is_live())
            .peekable();
        match live.peek() {
            Some(_) => live.find_map(external_broker),
            None => self.processes.last().and_then(external_broker),
        }
    }
}

fn external_broker(process: &Process) -> Option<&BrokerInfo> {
    let broker = &process.description.targets.first()?.broker;
    (!broker.is_database()).then_some(broker)
}

/// Returns `true` if the service has held, dead or discarded events. A service that only publishes starts no runtime
/// and records no process, so only its events show that it exists.
async fn has_events(bus: &Bus) -> Result<bool, CommandError> {
    let admin = bus.admin();
    let mut first = MessageFilter::default();
    first.limit = 1;
    for state in [
        MessageState::Retrying,
        MessageState::Blocked,
        MessageState::Scheduled,
    ] {
        if !admin.messages(state, &first).await?.is_empty() {
            return Ok(true);
        }
    }
    Ok(!admin.dead_letters(&first).await?.is_empty() || !admin.discarded(&first).await?.is_empty())
}
