//! This module completes the records with what releases before 0.3 have run. They have described it only in the entries of
//! their processes.

use crate::store::{
    Process, ProcessDescription, RecordedHandler, ServiceRecord, ServiceRecords, Subscribed,
};

/// Returns the `stored` records, with the brokers and the handlers of the `processes` that write no record.
#[must_use]
pub fn with_earlier_releases(stored: &ServiceRecords, processes: &[Process]) -> ServiceRecords {
    let mut records = stored.clone();
    let newest_first = || {
        processes
            .iter()
            .rev()
            .filter(|process| !process.description.has_record)
    };
    for process in newest_first() {
        let record = records.entry(process.service.clone()).or_default();
        add_consumers(record, &process.description);
    }
    // An entry that has ended can be from before a change of the broker, so it counts only if no other one names a broker.
    let live = newest_first().filter(|process| process.is_live());
    for process in live.chain(newest_first()) {
        let stored = stored.get(&process.service);
        let record = records.entry(process.service.clone()).or_default();
        for target in process.description.used_targets() {
            let is_stored = stored.is_some_and(|stored| stored.brokers.contains_key(&target.name));
            let brokers = record.brokers.entry(target.name.clone()).or_default();
            let is_new = brokers
                .iter()
                .all(|known| known.name() != target.broker.name());
            if !is_stored && is_new && (brokers.is_empty() || process.is_live()) {
                brokers.insert(0, target.broker.clone());
            }
        }
    }
    records
}

fn add_consumers(record: &mut ServiceRecord, description: &ProcessDescription) {
    for consumer in &description.consumers {
        let name = &consumer.name;
        for subject in &consumer.subjects {
            if !description.records_subjects && record.subjects.entry(name, subject).is_none() {
                record.subjects.0.push(Subscribed::new(name, subject, name));
            }
        }
        for handler in RecordedHandler::all_of(consumer) {
            if record.handlers.iter().all(|known| !known.is_same(&handler)) {
                record.handlers.push(handler);
            }
        }
    }
}

/// Returns whether `record` lacks a broker, a subject or a handler of a process.
pub(crate) fn lacks(record: &ServiceRecord, description: &ProcessDescription) -> bool {
    let lacks_broker = description.used_targets().any(|target| {
        let mut brokers = record.brokers.get(&target.name).into_iter().flatten();
        brokers.all(|known| known.name() != target.broker.name())
    });
    let mut handlers = description
        .consumers
        .iter()
        .flat_map(RecordedHandler::all_of);
    lacks_broker
        || handlers.any(|handler| {
            let entry = record.subjects.entry(&handler.consumer, &handler.subject);
            entry.is_none_or(|entry| entry.is_removed)
                || record.handlers.iter().all(|known| !known.is_same(&handler))
        })
}
