//! Reads the backlogs of a service's consumers without the permission to list the broker's consumers.

use std::collections::BTreeMap;

use outbox_core::{
    broker::{BrokerError, ConsumerProgress, SubscribingBroker},
    store::RuntimeStore,
};

use crate::{SeaOrm, queue::broker_error};

/// Asks the broker for each consumer of a registered process. Fails if the service has a further consumer, whose
/// subjects the database no longer knows.
pub(super) async fn progress(
    store: &SeaOrm,
    broker: &dyn SubscribingBroker,
) -> Result<Vec<ConsumerProgress>, BrokerError> {
    let processes = store.processes().await.map_err(broker_error)?;
    let own = processes
        .iter()
        .filter(|process| store.service.name() == Some(&process.service));
    let mut subjects: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for consumer in own.flat_map(|process| &process.description.consumers) {
        let known = subjects.entry(&consumer.name).or_default();
        known.extend(consumer.subjects.iter().cloned());
    }
    let observed = store.losses().await.map_err(broker_error)?;
    let mut names = observed.iter().map(|loss| loss.consumer.as_str());
    if let Some(name) = names.find(|name| !subjects.contains_key(name)) {
        return Err(BrokerError::unavailable(format!(
            "the backlog of consumer `{name}` is unknown, because it runs in no process, and the broker does not list it"
        )));
    }
    let mut all = Vec::new();
    for (name, mut subjects) in subjects {
        subjects.sort_unstable();
        subjects.dedup();
        all.extend(broker.progress(name, &subjects).await?);
    }
    Ok(all)
}
