//! The checks before a source is read. The broker can change at any time, so they run whenever reading begins.

use std::sync::Arc;

use outbox_core::{
    broker::{BrokerError, SourceBacklog, SourceBroker, SourceSpec},
    store::{Loss, RuntimeStore},
};

use crate::{ingest::time_limit::answer, queue::broker_error, store::SeaOrm};

/// Checks the owner, records a loss, and declares the consumer. `was_declared` says that a missing consumer was deleted.
pub(super) async fn prepare(
    store: &SeaOrm,
    broker: &Arc<dyn SourceBroker>,
    spec: &mut SourceSpec,
    was_declared: bool,
) -> Result<(), BrokerError> {
    if let Some(owner) = store.owner().await.map_err(broker_error)? {
        answer(broker, broker.claim(spec, owner.installation)).await?;
    }
    spec.checkpoint = checkpoint(store, spec).await?;
    observe(store, broker, spec, was_declared).await?;
    answer(broker, broker.declare(spec)).await?;
    spec.idle_for = None;
    Ok(())
}

/// Asks the broker for the backlog, and records its checkpoint and its loss.
pub(super) async fn observe(
    store: &SeaOrm,
    broker: &Arc<dyn SourceBroker>,
    spec: &mut SourceSpec,
    was_declared: bool,
) -> Result<SourceBacklog, BrokerError> {
    loop {
        let backlog = answer(broker, broker.backlog(spec)).await?;
        spec.exists = !backlog.is_missing;
        let deleted = (backlog.is_missing && was_declared).then(|| {
            format!(
                "the queue of `{}` was missing in {}, although the consumer had read one before",
                spec.name,
                broker.describe()
            )
        });
        let (reason, next) = (
            deleted.or(backlog.loss.clone()),
            backlog.checkpoint.clone().or(spec.checkpoint.clone()),
        );
        if reason.is_none() && next == spec.checkpoint {
            return Ok(backlog);
        }
        let new = Loss {
            consumer: consumer(store, spec).to_owned(),
            checkpoint: next.unwrap_or_default(),
            reason,
            ..Loss::default()
        };
        if store
            .save_checkpoint(spec.checkpoint.as_deref(), &new)
            .await
            .map_err(broker_error)?
        {
            spec.checkpoint = Some(new.checkpoint);
            return Ok(backlog);
        }
        // Another process has recorded a checkpoint at its start.
        let stored = checkpoint(store, spec).await?;
        if stored == std::mem::replace(&mut spec.checkpoint, stored.clone()) {
            return Ok(backlog);
        }
    }
}

pub(super) fn consumer<'a>(store: &SeaOrm, spec: &'a SourceSpec) -> &'a str {
    store.service.unqualify(&spec.name).unwrap_or(&spec.name)
}

async fn checkpoint(store: &SeaOrm, spec: &SourceSpec) -> Result<Option<String>, BrokerError> {
    let losses = store.losses().await.map_err(broker_error)?;
    Ok(losses
        .into_iter()
        .find(|it| it.consumer == consumer(store, spec))
        .map(|it| it.checkpoint))
}
