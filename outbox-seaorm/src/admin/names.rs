//! Refuses unknown names, and suggests similar ones.

use std::collections::BTreeSet;

use outbox_core::{
    internal::one_line,
    store::{Component, QueueStore, Store},
};

use super::{error::AdminError, handle::Admin};
use crate::dead_letter::read;

/// The least Jaro similarity of a suggested name. clap uses this threshold for its suggestions, too.
const SIMILAR: f64 = 0.7;

impl Admin {
    pub(super) async fn check_component(&self, component: &Component) -> Result<(), AdminError> {
        match component {
            Component::Consumer(name) => self.check_consumer(name).await,
            Component::Relay(name) => check_name("target", name, self.store().targets()),
            _ => Ok(()),
        }
    }

    /// Fails if the service has no consumer `name`. A consumer is known if a process has described it, if the broker
    /// lists it, or if it has dead letters.
    pub(super) async fn check_consumer(&self, name: &str) -> Result<(), AdminError> {
        let processes = self.own_processes().await?.into_iter();
        let described = processes.flat_map(|process| {
            let description = process.description;
            description
                .consumers
                .into_iter()
                .chain(description.instance_consumers)
        });
        let mut known: Vec<_> = described.map(|consumer| consumer.name).collect();
        if known.iter().any(|known| known == name) {
            return Ok(());
        }
        let consumers = self
            .store()
            .consumers(&self.broker)
            .await
            .unwrap_or_default();
        known.extend(consumers.into_iter().map(|consumer| consumer.name));
        let recorded = crate::service_record::subscriptions::read(self.store())
            .await
            .unwrap_or_default();
        known.extend(recorded.0.into_iter().map(|entry| entry.consumer));
        if outbox_core::internal::check_name(name).is_ok() {
            let letters = read::list(self.store(), Some(name), 0, 1)
                .await
                .unwrap_or_default();
            known.extend(letters.into_iter().map(|(_, letter)| letter.consumer));
        }
        check_name("consumer", name, known)
    }
}

/// Fails if `name` is not among the `known` names. The error suggests the most similar known name.
pub(super) fn check_name(
    kind: &'static str,
    name: &str,
    known: impl IntoIterator<Item = String>,
) -> Result<(), AdminError> {
    let known: BTreeSet<_> = known.into_iter().collect();
    if known.contains(name) {
        return Ok(());
    }
    let suggestion = known
        .iter()
        .map(|candidate| (strsim::jaro(name, candidate), candidate))
        .max_by(|(a, _), (b, _)| a.total_cmp(b))
        .filter(|(similarity, _)| *similarity > SIMILAR)
        .map(|(_, candidate)| candidate.clone());
    Err(AdminError::UnknownName {
        kind,
        name: one_line(name, 80),
        suggestion,
        known: known.into_iter().collect(),
    })
}
