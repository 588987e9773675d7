//! Checks a consumer in its broker before a source is read.
//!
//! The broker can change at any time, so the checks run whenever reading begins.

use std::{collections::BTreeMap, sync::Arc};

use outbox_core::{
    broker::{BrokerError, BrokerErrorKind, Source, SourceBacklog, SourceBroker, SourceSpec},
    store::{Loss, RuntimeStore},
    subject::overlaps,
};

use crate::{ingest::time_limit::with_time_limit, queue::broker_error, store::SeaOrm};

/// Whether the consumer has existed in its broker before, for example as a queue of RabbitMQ. If the broker lacks the
/// consumer now, this decides whether a loss of messages is reported.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Declared {
    /// No transfer has read the consumer from this broker, so a missing consumer is just new.
    Never,
    /// The consumer has existed in this broker. If it is missing, it was deleted together with its messages.
    Before,
}

/// Checks that no other installation owns the consumer, and records whether the broker has lost messages. Then declares
/// the consumer, which creates it in the broker if necessary.
pub(super) async fn prepare(
    store: &SeaOrm,
    broker: &Arc<dyn SourceBroker>,
    spec: &mut SourceSpec,
    declared: Declared,
) -> Result<(), BrokerError> {
    if let Some(owner) = store.owner().await.map_err(broker_error)? {
        with_time_limit(broker, broker.claim(spec, owner.installation)).await?;
    }
    spec.subjects_by_type = subjects_by_type(store, spec).await?;
    spec.checkpoint = baseline(store, spec).await?;
    observe(store, broker, spec, declared).await?;
    with_time_limit(broker, broker.declare(spec)).await?;
    spec.idle_for = None;
    Ok(())
}

/// Asks the broker for the consumer's backlog. Saves a new baseline, and any loss of messages, in `outbox_loss`.
///
/// A *baseline* is a text in which the broker's adapter describes the broker's state. The adapter gets it back with
/// the next request, and compares it with the new state to find messages that were deleted unread.
pub(super) async fn observe(
    store: &SeaOrm,
    broker: &Arc<dyn SourceBroker>,
    spec: &mut SourceSpec,
    declared: Declared,
) -> Result<SourceBacklog, BrokerError> {
    loop {
        let backlog = with_time_limit(broker, broker.backlog(spec)).await?;
        spec.exists = !backlog.is_missing;
        let deleted = (backlog.is_missing && declared == Declared::Before).then(|| {
            format!(
                "the queue of `{}` was missing in {}, although the consumer had read one before",
                spec.name,
                broker.describe()
            )
        });
        let reason = deleted.or(backlog.loss.clone());
        let next_baseline = backlog.checkpoint.clone().or(spec.checkpoint.clone());
        if reason.is_none() && next_baseline == spec.checkpoint {
            return Ok(backlog);
        }
        let new = Loss {
            consumer: consumer(store, spec).to_owned(),
            checkpoint: next_baseline.unwrap_or_default(),
            reason,
            ..Loss::default()
        };
        let saved = store
            .save_checkpoint(spec.checkpoint.as_deref(), &new)
            .await;
        if saved.map_err(broker_error)? {
            spec.checkpoint = Some(new.checkpoint);
            return Ok(backlog);
        }
        // Another process has saved a baseline meanwhile, so the broker is asked again with that baseline.
        let stored = baseline(store, spec).await?;
        let is_unchanged = stored == spec.checkpoint;
        spec.checkpoint = stored;
        if is_unchanged {
            return Ok(backlog);
        }
    }
}

/// Saves in the baseline what `source` has skipped. This must succeed before the source acknowledges these messages.
#[expect(
    clippy::needless_pass_by_ref_mut,
    reason = "a source is not `Sync`, so a shared reference would keep the future from being `Send`"
)]
pub(super) async fn save_skipped(
    store: &SeaOrm,
    spec: &mut SourceSpec,
    source: &mut dyn Source,
) -> Result<(), BrokerError> {
    while let Some(amended) = source.amend_checkpoint(spec.checkpoint.as_deref()) {
        let new = Loss {
            consumer: consumer(store, spec).to_owned(),
            checkpoint: amended,
            ..Loss::default()
        };
        let saved = store.save_checkpoint(spec.checkpoint.as_deref(), &new);
        if saved.await.map_err(broker_error)? {
            spec.checkpoint = Some(new.checkpoint);
            break;
        }
        // Another process has saved a baseline meanwhile, so that one is amended.
        let stored = baseline(store, spec).await?;
        if stored == spec.checkpoint {
            let message = format!("the checkpoint of `{}` could not be saved", spec.name);
            return Err(BrokerError::new(BrokerErrorKind::Unavailable, message));
        }
        spec.checkpoint = stored;
    }
    Ok(())
}

/// Returns the subjects of the event types that any known build of the consumer handles, and that `spec` subscribes to.
/// The process that reads the source can have an older build.
async fn subjects_by_type(
    store: &SeaOrm,
    spec: &SourceSpec,
) -> Result<BTreeMap<String, String>, BrokerError> {
    let name = consumer(store, spec);
    let processes = store.processes().await.map_err(broker_error)?;
    let handlers = processes
        .iter()
        .filter(|process| store.service.name() == Some(&process.service))
        .filter_map(|process| process.consumer(name))
        .flat_map(|described| &described.handlers);
    let mut subjects = BTreeMap::new();
    for handler in handlers {
        let subject = handler.event_subject.as_ref().or(handler.subject.as_ref());
        if let Some((event_type, subject)) = handler.event_type.as_ref().zip(subject)
            && spec.subjects.iter().any(|filter| overlaps(filter, subject))
        {
            subjects.insert(event_type.clone(), subject.clone());
        }
    }
    Ok(subjects)
}

/// Returns the consumer's name without the prefix of its service.
pub(super) fn consumer<'a>(store: &SeaOrm, spec: &'a SourceSpec) -> &'a str {
    store.service.unqualify(&spec.name).unwrap_or(&spec.name)
}

async fn baseline(store: &SeaOrm, spec: &SourceSpec) -> Result<Option<String>, BrokerError> {
    let losses = store.losses().await.map_err(broker_error)?;
    Ok(losses
        .into_iter()
        .find(|loss| loss.consumer == consumer(store, spec))
        .map(|loss| loss.checkpoint))
}
