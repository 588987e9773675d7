//! This module finds services that use one outbox with different brokers.
//!
//! One relay publishes the events of all services in a target's outbox. With different brokers, the events of all but one
//! service would go to the wrong broker.

use std::collections::BTreeSet;

use crate::{
    broker::BrokerInfo,
    store::{Process, TargetDescription},
};

/// Another service of the database has another broker for the same target.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "service `{service}` uses {broker} for target `{target}`, and service `{other_service}` ({other_host}) uses \
     {other_broker}; one relay publishes the events of both. Give both the same broker, with a common address. Or separate \
     them with `.target(..)` or `.prefix(..)` in `SeaOrm::builder`. If `{other_service}` is retired or changes its broker, \
     too, stop it, and run `outbox forget --service {other_service}`"
)]
pub struct BrokerConflict {
    target: String,
    service: String,
    broker: Box<BrokerInfo>,
    other_service: String,
    other_host: String,
    other_broker: Box<BrokerInfo>,
}

/// Compares the targets of a runtime of `service` with the targets of the other services, and returns the first
/// conflict.
pub(super) fn find(
    service: &str,
    targets: &[TargetDescription],
    processes: &[Process],
) -> Option<BrokerConflict> {
    let mut others: BTreeSet<_> = processes.iter().map(|process| &*process.service).collect();
    others.remove(service);
    let mut pairs = targets
        .iter()
        .flat_map(|own| others.iter().map(move |other| (own, *other)));
    pairs.find_map(|(own, other)| {
        let uses = uses_of(other, &own.name, processes);
        let agrees = |usage: &TargetUse<'_>| usage.target.broker.is_same(&own.broker);
        // During a move to another broker, a runtime without a relay may still read from the old broker. So if any
        // runtime of the other service has our broker, a different broker is a conflict only if both runtimes have a
        // relay.
        let shares_broker = uses.iter().any(agrees);
        let conflicting = uses
            .into_iter()
            .find(|usage| !agrees(usage) && (!shares_broker || own.relay && usage.target.relay))?;
        Some(BrokerConflict {
            target: own.name.clone(),
            service: service.to_owned(),
            broker: own.broker.clone().into(),
            other_service: other.to_owned(),
            other_host: conflicting.process.description.host.clone(),
            other_broker: conflicting.target.broker.clone().into(),
        })
    })
}

/// Describes a live runtime of the own `service` whose relay has another broker than one of `targets`. The start cannot
/// refuse that, because a change of the broker and its rollback look the same.
pub(super) fn within_service(
    service: &str,
    targets: &[TargetDescription],
    processes: &[Process],
) -> Option<String> {
    targets.iter().filter(|own| own.relay).find_map(|own| {
        let differs = |usage: &TargetUse<'_>| {
            // Addresses do not count, because each process can name another server of one cluster.
            let [ours, theirs] = [own, usage.target].map(|it| (&it.broker.kind, &it.broker.namespace));
            usage.process.is_live() && usage.target.relay && ours != theirs
        };
        let other = uses_of(service, &own.name, processes).into_iter().find(differs)?;
        Some(format!(
            "one process of service `{service}` publishes target `{}` to {}, and another ({}) to {}. Each event reaches only the \
             broker of the leading relay, so consumers can miss it. Give each runtime the same `.broker(..)`",
            own.name, own.broker, other.process.description.host, other.target.broker
        ))
    })
}

/// One runtime, and its description of one target.
struct TargetUse<'a> {
    process: &'a Process,
    target: &'a TargetDescription,
}

/// Returns how the live runtimes of a service use a target. If no runtime is live, the service's latest runtime counts,
/// because events of the service can still wait in the outbox.
fn uses_of<'a>(service: &str, target: &str, processes: &'a [Process]) -> Vec<TargetUse<'a>> {
    let mut all = processes
        .iter()
        .filter(|process| process.service == service);
    let mut current: Vec<_> = all.clone().filter(|process| process.is_live()).collect();
    if current.is_empty() {
        current.extend(all.next_back());
    }
    let with_target = |process: &'a Process| {
        let mut targets = process.description.targets.iter();
        let target = targets.find(|described| described.name == target)?;
        Some(TargetUse { process, target })
    };
    current.into_iter().filter_map(with_target).collect()
}
