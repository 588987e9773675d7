//! This module compares the broker of each target. An event reaches only the broker of the leading relay, so all programs
//! that share an outbox need the same one.

use super::program::Program;
use crate::{
    broker::BrokerInfo,
    store::{Installation, Process, ServiceRecord, ServiceRecords, TargetDescription},
};

/// The runtime has another broker than its service has used, or than another service of the database. The text says what to
/// change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BrokerConflict(String);

/// Adds the program's brokers to the record of its service.
pub(super) fn compare(program: &Program, record: &mut ServiceRecord) -> Result<(), BrokerConflict> {
    let service = &program.service;
    let is_replaced = |broker: &BrokerInfo| program.replaced_brokers.contains(&broker.name());
    // Several targets can have one broker, so only a broker that all of them still use contradicts the declaration.
    if let Some(target) = program.targets.first()
        && program
            .targets
            .iter()
            .all(|target| is_replaced(&target.broker))
    {
        return Err(BrokerConflict(format!(
            "the runtime has `.replaces_broker(\"{}\")`, and uses that broker itself. Add the `.broker(..)` of the new one, or \
             remove the declaration",
            target.broker.name()
        )));
    }
    for TargetDescription { name, broker, .. } in &program.targets {
        let recorded = record.brokers.entry(name.clone()).or_default();
        if let Some(known) = recorded
            .iter_mut()
            .find(|known| known.name() == broker.name())
        {
            follow_addresses(known, broker);
            continue;
        }
        if let Some(old) = recorded.last().filter(|old| !is_replaced(old)) {
            return Err(BrokerConflict(format!(
                "service `{service}` uses {old} for target `{name}`, and this runtime has {broker}, so consumers would miss its \
                 events. Correct the runtime's `.broker(..)`. If this database is a copy, run `outbox prepare-copy` on it. To change \
                 the service's broker, add `.replaces_broker(\"{}\")`",
                old.name()
            )));
        }
        recorded.push(broker.clone());
    }
    Ok(())
}

/// Refuses a dump that was loaded under another name. It would send its original's events again, and repeat its calls.
pub(super) fn check_installation(
    records: &ServiceRecords,
    own: &Installation,
) -> Result<(), BrokerConflict> {
    for (service, record) in records {
        // The broker in the database is copied with it.
        let has_server = record
            .brokers
            .values()
            .flatten()
            .any(|broker| !broker.is_database());
        if let Some(recorded) = record
            .installation
            .as_ref()
            .filter(|recorded| has_server && recorded.id != own.id)
        {
            return Err(BrokerConflict(format!(
                "service `{service}` has run in database `{}`, and these tables are in database `{}`. If it is a copy, run \
                 `outbox prepare-copy` on it, and give it another broker or namespace. Only if this database replaces the other \
                 one, run `outbox take-over --service {service}`",
                recorded.database, own.database
            )));
        }
    }
    Ok(())
}

/// Compares a relay without a runtime, which declares and records nothing.
pub(crate) fn check_relay(
    records: &ServiceRecords,
    installation: &Installation,
    target: &str,
    broker: &BrokerInfo,
) -> Result<(), BrokerConflict> {
    check_installation(records, installation)?;
    for (service, record) in records {
        let recorded = record.brokers.get(target).map_or_default(Vec::as_slice);
        if let Some(used) = recorded.last()
            && recorded.iter().all(|known| known.name() != broker.name())
        {
            return Err(BrokerConflict(format!(
                "service `{service}` uses {used} for target `{target}`, and this relay has {broker}, so consumers would miss its \
                 events. Give the relay the same broker. To change the broker, start a runtime with `.replaces_broker(\"{}\")` first",
                used.name()
            )));
        }
    }
    Ok(())
}

/// Each process can name other servers of one cluster. Without a common one, the broker has moved.
fn follow_addresses(known: &mut BrokerInfo, used: &BrokerInfo) {
    if !known.is_same(used) {
        known.addresses.clear();
    }
    for address in &used.addresses {
        if !known.addresses.contains(address) {
            known.addresses.push(address.clone());
        }
    }
}

/// Refuses a broker that another service of the database does not have for the same target.
pub(super) fn compare_with_others(
    program: &Program,
    others: &ServiceRecords,
    processes: &[Process],
) -> Result<(), BrokerConflict> {
    for own in &program.targets {
        for (other, record) in others {
            let Some(brokers) = record.brokers.get(&own.name) else {
                continue;
            };
            // During its change of the broker, the other service can still have a relay with the old one.
            let running = processes
                .iter()
                .filter(|process| process.service == *other && process.is_live());
            let mut relays = running
                .flat_map(|process| &process.description.targets)
                .filter(|target| own.relay && target.relay && target.name == own.name)
                .map(|target| &target.broker);
            let differing = if brokers.iter().any(|known| known.is_same(&own.broker)) {
                relays.find(|used| used.name() != own.broker.name())
            } else {
                brokers.last()
            };
            if let Some(differing) = differing {
                return Err(BrokerConflict(format!(
                    "service `{}` uses {} for target `{}`, and service `{other}` uses {differing}; one relay publishes the events \
                     of both. Give both the same broker, with a common address. Or separate them with `.target(..)` or \
                     `.prefix(..)` in `SeaOrm::builder`. If `{other}` is retired or changes its broker, too, stop it, and run \
                     `outbox forget --service {other}`",
                    program.service, own.broker, own.name
                )));
            }
        }
    }
    Ok(())
}

/// Describes a change of the broker that no operator has ended.
pub(crate) fn unfinished_change(record: &ServiceRecord) -> Option<String> {
    record.brokers.iter().find_map(|(target, brokers)| {
        let [old, .., new] = brokers.as_slice() else {
            return None;
        };
        Some(format!(
            "target `{target}` changes from {old} to {new}. A runtime can start with each of them, and an event reaches only the \
             broker of the leading relay. When the old broker has no messages left, run `outbox forget-broker {}`. After a \
             rollback, run `outbox forget-broker {}`",
            old.name(),
            new.name()
        ))
    })
}
