//! Chooses the service, and reads what its runtimes have recorded.

use std::collections::BTreeSet;

use outbox_core::{broker::BrokerInfo, store::Process};
use outbox_seaorm::admin::{MessageFilter, MessageState};

use crate::{
    Bus, SeaOrm,
    cli::{error::Error, output::format},
};

/// The name of a bus that reads or creates only what all services share.
pub(super) const ANY_SERVICE: &str = "outbox-cli";

pub(super) struct Service {
    pub(super) bus: Bus,
    processes: Vec<Process>,
}

impl Service {
    /// With `may_be_new`, the database does not have to know the name.
    pub(super) async fn choose(
        store: SeaOrm,
        named: Option<&str>,
        may_be_new: bool,
    ) -> Result<Self, Error> {
        let mut processes = Bus::new(ANY_SERVICE, store.clone())
            .admin()
            .processes()
            .await?;
        let known: BTreeSet<_> = processes.iter().map(|it| it.service.clone()).collect();
        let list = format::names(&known);
        let name = match (named.filter(|name| !name.is_empty()), known.first()) {
            (Some(name), _) => name,
            (None, Some(only)) if known.len() == 1 => only,
            (None, Some(_)) => {
                return Err(Error::usage(format!(
                    "this database has several services: {list}. Choose one with `--service`"
                )));
            }
            (None, None) => {
                let message = "no runtime has run in this database, so no event is published. Start the service, or name it with `--service`";
                return Err(Error::new("unknown", message));
            }
        };
        let mut bus = Bus::new(name, store);
        if !(may_be_new || known.is_empty() || known.contains(name) || has_events(&bus).await?) {
            return Err(Error::not_found(format!(
                "this database has no service `{name}`: it has {list}"
            )));
        }
        processes.retain(|process| process.service == name);
        if let Some(target) = processes
            .last()
            .and_then(|it| it.description.targets.first())
        {
            bus = bus.with_target(target.name.as_str());
        }
        Ok(Self { bus, processes })
    }

    /// The latest external broker of its consumers, even if the service has left it.
    pub(super) fn last_broker(&self) -> Option<&BrokerInfo> {
        self.broker()
            .or_else(|| self.processes.iter().rev().find_map(external_broker))
    }

    /// The external broker of its live processes, or of its latest one.
    pub(super) fn broker(&self) -> Option<&BrokerInfo> {
        let mut live = self
            .processes
            .iter()
            .rev()
            .filter(|it| it.is_live())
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

/// A service that only publishes has no process, but it can have held or discarded events.
async fn has_events(bus: &Bus) -> Result<bool, Error> {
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
