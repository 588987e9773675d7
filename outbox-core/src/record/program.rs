//! This module describes the program that starts, and the facts that are looked up for it.

use std::collections::BTreeSet;

use crate::{
    consumer::Declarations,
    message::subject::covers,
    store::{RecordedHandler, ServiceRecord, TargetDescription},
};

/// A runtime that wants to start.
#[derive(Debug, Clone, Default)]
pub(crate) struct Program {
    pub(crate) service: String,
    /// The targets whose broker the runtime publishes to, or reads from.
    pub(crate) targets: Vec<TargetDescription>,
    /// The names in `replaces_broker`.
    pub(crate) replaced_brokers: Vec<String>,
    /// The consumers, without those on every instance.
    pub(crate) consumers: Vec<ProgramConsumer>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct ProgramConsumer {
    pub(crate) name: String,
    pub(crate) subjects: Vec<String>,
    pub(crate) handlers: Vec<RecordedHandler>,
    pub(crate) declared: Declarations,
    pub(crate) starts_now: bool,
}

/// What is looked up only if a program would otherwise be refused.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    /// The program's consumers that no process runs, and that have had no message.
    pub(crate) unused_consumers: BTreeSet<String>,
    /// The names of the sagas that have open runs.
    pub(crate) open_sagas: BTreeSet<String>,
}

impl ProgramConsumer {
    pub(super) fn takes(&self, subject: &str) -> bool {
        self.subjects.iter().any(|own| covers(own, subject))
    }

    /// Adds the consumer's handlers, and what it declares as independent.
    pub(super) fn record_in(&self, record: &mut ServiceRecord) {
        for handler in &self.handlers {
            match record
                .handlers
                .iter_mut()
                .find(|known| known.is_same(handler))
            {
                None => record.handlers.push(handler.clone()),
                Some(known) => {
                    known.function.clone_from(&handler.function);
                    if handler.saga.is_some() && known.saga != handler.saga {
                        let former = std::mem::replace(&mut known.saga, handler.saga.clone());
                        known.former_sagas.extend(former);
                    }
                }
            }
        }
        let independent = &self.declared.independent_of;
        if independent.is_empty() {
            record.independent.remove(&self.name);
        } else {
            record
                .independent
                .insert(self.name.clone(), independent.clone());
        }
    }
}
