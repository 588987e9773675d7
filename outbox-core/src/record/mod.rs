//! This module compares a starting program with the [record](ServiceRecord) of its service. It reads and writes nothing.
//!
//! A change that can lose or repeat an effect is refused, unless the program declares it. What the program lacks is no
//! change, because a service can have several programs.
//!
//! | file | compares | declaration |
//! |---|---|---|
//! | `brokers.rs` | the kind and the namespace of each target's broker, and the database's name | `replaces_broker` |
//! | `consumers.rs` | the subjects, handlers and inboxes of the consumers | `moved_from`, `independent_of` |
//! | `sagas.rs` | the saga of each handler | `renamed_from` |

mod brokers;
mod consumers;
mod earlier;
mod program;
mod sagas;
#[cfg(test)]
mod tests;

pub use self::{
    brokers::BrokerConflict, consumers::REPLY_CONSUMER, earlier::with_earlier_releases,
};
pub(crate) use self::{
    brokers::{check_relay, unfinished_change},
    earlier::lacks,
    program::{Program, ProgramConsumer, Usage},
};
use crate::{
    consumer::ConsumerError,
    store::{Installation, Move, Process, ServiceRecord, ServiceRecords},
};

/// The record after an accepted start, and the moves that lead to it.
#[derive(Debug)]
pub(crate) struct Accepted {
    pub(crate) record: ServiceRecord,
    pub(crate) moves: Vec<Move>,
}

/// Why a program must not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refused {
    #[error(transparent)]
    Broker(#[from] BrokerConflict),
    #[error(transparent)]
    Consumer(#[from] ConsumerError),
}

/// Decides whether `program` may start. Without `usage`, each consumer and each saga counts as in use.
pub(crate) fn compare(
    program: &Program,
    installation: &Installation,
    stored: &ServiceRecords,
    processes: &[Process],
    usage: Option<&Usage>,
) -> Result<Accepted, Refused> {
    brokers::check_installation(stored, installation)?;
    let mut others = with_earlier_releases(stored, processes);
    let before = others.remove(&program.service).unwrap_or_default();
    let mut record = ServiceRecord {
        installation: Some(installation.clone()),
        ..before.clone()
    };
    brokers::compare(program, &mut record)?;
    brokers::compare_with_others(program, &others, processes)?;
    consumers::check_namesakes(program, &before, &others, processes)?;
    let moves = consumers::compare(program, &mut record, usage)?;
    sagas::compare(program, &record, processes, usage)?;
    for consumer in &program.consumers {
        consumer.record_in(&mut record);
    }
    Ok(Accepted { record, moves })
}
