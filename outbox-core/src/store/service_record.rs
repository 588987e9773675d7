//! This module defines what the database records about each service. `record` compares a starting program with it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{ConsumerDescription, SubjectRecord};
use crate::{
    broker::BrokerInfo,
    message::subject::{intersection, overlaps},
};

/// The records of all services in a database, by their names.
pub type ServiceRecords = BTreeMap<String, ServiceRecord>;

/// What the programs of one service have been. Only an operator's command removes something.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceRecord {
    /// The brokers of each target, the newest last. A target has several during a change of its broker.
    pub brokers: BTreeMap<String, Vec<BrokerInfo>>,
    /// The installation in which the service has last started.
    pub installation: Option<Installation>,
    /// The handlers of all consumers.
    pub handlers: Vec<RecordedHandler>,
    /// For each consumer, the names in the `independent_of` of its latest build.
    pub independent: BTreeMap<String, BTreeSet<String>>,
    /// The subjects and inboxes of the consumers. They have a separate table, which release 0.2 writes, too.
    #[serde(skip)]
    pub subjects: SubjectRecord,
}

/// One set of outbox's tables.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installation {
    /// A copy of the tables has another id if its database has another name.
    pub id: Uuid,
    /// The name of the database.
    pub database: String,
}

/// The messages that one handler of a consumer takes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordedHandler {
    /// The consumer's name.
    pub consumer: String,
    /// The subject, which can have wildcards.
    pub subject: String,
    /// The type of the events. `None` if the handler takes each type.
    pub event_type: Option<String>,
    /// The name that the handler's function has had last.
    pub function: String,
    /// The saga that the handler has taken last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub saga: Option<String>,
    /// The sagas that the handler has taken before.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub former_sagas: BTreeSet<String>,
}

impl ServiceRecord {
    /// Forgets a consumer that an operator has removed.
    pub fn remove_consumer(&mut self, name: &str) {
        self.subjects.0.retain(|entry| entry.consumer != name);
        self.handlers.retain(|handler| handler.consumer != name);
        self.independent.remove(name);
    }
}

impl RecordedHandler {
    /// Lists the handlers of `consumer`, each once per subject on which it gets messages.
    pub(crate) fn all_of(consumer: &ConsumerDescription) -> Vec<Self> {
        let mut all = Vec::new();
        for handler in &consumer.handlers {
            let declared = handler.subject.as_ref().or(handler.event_subject.as_ref());
            let declared = declared.map_or(">", String::as_str);
            let taken = consumer
                .subjects
                .iter()
                .filter(|subject| overlaps(subject, declared));
            all.extend(taken.map(|subject| Self {
                consumer: consumer.name.clone(),
                subject: intersection(subject, declared),
                event_type: handler.event_type.clone(),
                function: handler.name.clone(),
                saga: handler.saga.clone(),
                former_sagas: BTreeSet::new(),
            }));
        }
        all
    }

    /// Returns whether both entries describe the same handler, possibly with different sagas.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.consumer == other.consumer
            && self.subject == other.subject
            && self.event_type == other.event_type
    }

    /// Returns whether both handlers are for one type, on a common subject.
    pub(crate) fn takes_events_of(&self, other: &Self) -> bool {
        self.event_type == other.event_type && overlaps(&self.subject, &other.subject)
    }
}
