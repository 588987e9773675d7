//! Settles the delivery of a replayed dead letter.

use std::time::Duration;

use async_trait::async_trait;
use outbox_core::broker::{BrokerError, DeliveryHandle, Replayed};

use super::{handled::HandledReplays, schedule};
use crate::{
    SeaOrm,
    db::dialect::sql,
    dead_letter::resolve,
    queue::{broker_error, consumer_queue::Queue},
    state::in_flight::InFlightToken,
};

/// The first word of a [receipt](DeliveryHandle::receipt), the text by which [`redeliver`] finds a delivery again. The
/// consumer, the letter's number and the count of its replays follow.
const RECEIPT: &str = "replay";

#[derive(Debug)]
pub(super) struct ReplayDelivery {
    pub(super) store: SeaOrm,
    pub(super) consumer: String,
    pub(super) replay: Replayed,
    pub(super) ack_wait: Duration,
    pub(super) handled: HandledReplays,
    pub(super) _in_flight: InFlightToken,
}

impl ReplayDelivery {
    /// Makes the letter due after `delay`.
    async fn postpone(&self, delay: Duration) -> Result<(), BrokerError> {
        postpone(&self.store, self.replay.number, self.replay.count, delay).await
    }
}

#[async_trait]
impl DeliveryHandle for ReplayDelivery {
    fn receipt(&self) -> Option<String> {
        let Replayed { number, count, .. } = self.replay;
        Some(format!("{RECEIPT} {} {number} {count}", self.consumer))
    }

    async fn ack(&self) -> Result<(), BrokerError> {
        if self.handled.ask(self.replay).await == Some(true) {
            return Ok(());
        }
        let queue = Queue::named(&self.store, self.store.service.qualify(&self.consumer));
        resolve::handled(&queue, self.replay)
            .await
            .map_err(broker_error)
    }

    async fn nak(&self, delay: Duration) -> Result<(), BrokerError> {
        self.postpone(delay).await?;
        schedule::notify(&self.store, &self.consumer);
        Ok(())
    }

    async fn in_progress(&self) -> Result<(), BrokerError> {
        self.postpone(self.ack_wait).await
    }

    /// Does nothing. The consumer has stored the failure before this call, and that has set the letter's row back to
    /// `dead`.
    async fn terminate(&self, _: &str) -> Result<(), BrokerError> {
        Ok(())
    }
}

/// Makes the letter of a receipt due now. Returns `false` if the receipt is not from a replay.
pub(crate) async fn redeliver(store: &SeaOrm, receipt: &str) -> Result<bool, BrokerError> {
    let words: Vec<_> = receipt.split(' ').collect();
    let [RECEIPT, consumer, number, count] = words[..] else {
        return Ok(false);
    };
    let (Ok(number), Ok(count)) = (number.parse(), count.parse()) else {
        return Ok(false);
    };
    postpone(store, number, count, Duration::ZERO).await?;
    schedule::notify(store, consumer);
    Ok(true)
}

/// Makes the replay of the letter `number` due after `delay`.
///
/// `count` says which replay of the letter is meant. If the letter has been replayed again since, nothing changes.
async fn postpone(
    store: &SeaOrm,
    number: u64,
    count: u32,
    delay: Duration,
) -> Result<(), BrokerError> {
    let update = sql!(
        "UPDATE {store.tables().dead_letter} SET replay_at = {store.after(delay)} \
         WHERE number = ${number} AND replays = ${count} AND paced_by = 0"
    );
    let done = store
        .execute("change when a replay is due", store.statement(update))
        .await;
    done.map(drop).map_err(broker_error)
}
