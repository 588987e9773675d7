//! Carries out cancellations that the inbox would see too late: those of running messages, and of messages that wait for a
//! retry. The poll for pauses calls this module while the service has cancellations.

use crate::{
    Health,
    broker::{Broker, ConsumerSpec},
    error::BoxError,
    store::RuntimeStore,
};

/// Interrupts the running calls of cancelled messages, and redelivers the cancelled messages that wait for a retry.
pub(super) async fn carry_out(
    store: &impl RuntimeStore,
    broker: &Broker,
    health: &Health,
    with_inbox: &[ConsumerSpec],
) -> Result<(), BoxError> {
    for consumer in health.consumers() {
        let name = consumer.name();
        let running = consumer.running().keys();
        let mut cancelled = Vec::new();
        for (inbox, keys) in running {
            cancelled.extend(store.marked_for_cancellation(&inbox, &keys).await?);
        }
        if with_inbox.iter().any(|spec| spec.name == name) {
            consumer.running().interrupt(&cancelled);
        } else if let Some(key) = cancelled.first() {
            tracing::warn!(
                consumer = name, message_id = %key.id(),
                "a consumer without an inbox cannot cancel a message; its handler continues"
            );
        }
    }
    if with_inbox.is_empty() {
        return Ok(());
    }
    store.redeliver_cancelled(broker, with_inbox).await
}
