//! Keeps a transfer from adding messages to a queue that lacks earlier ones, after a failover or a restore.

use std::{collections::HashSet, time::SystemTime};

use outbox_core::{
    broker::{BrokerError, StreamPosition},
    error::StoreError,
    internal::counted,
    store::Loss,
};

use crate::{
    SeaOrm,
    db::dialect::sql,
    process::{loss, position},
    queue::broker_error,
};

const READ: &str = "look for the messages that a consumer already has";

/// How a consumer gets messages back that its queue has lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Recovery {
    /// The runtime returns the consumer to its recorded position when it subscribes.
    BySubscription,
    /// The source returns to the queue's position when it is opened.
    BySource,
    /// The broker has deleted the messages.
    Impossible,
}

impl Recovery {
    /// Fails if the consumer has to subscribe again before its transfer begins, because its database may have lost commits.
    pub(super) async fn check(self, store: &SeaOrm, consumer: &str) -> Result<(), BrokerError> {
        if self != Self::BySubscription {
            return Ok(());
        }
        let row = position::row(store, consumer)
            .await
            .map_err(broker_error)?
            .unwrap_or_default();
        let server = position::server(store).await.map_err(broker_error)?;
        if row.rewind.is_some() || row.server.is_some_and(|recorded| recorded != server) {
            return Err(BrokerError::unavailable(
                "the database may have lost commits, so the consumer checks its position first",
            ));
        }
        Ok(())
    }

    /// Records that the consumer's queue has lost `count` messages. Returns the error that ends the transfer.
    pub(super) async fn begin(self, store: &SeaOrm, consumer: &str, count: u64) -> BrokerError {
        let lost = format!(
            "the database has lost its last commits, with {} of the consumer's queue",
            counted(count, "message")
        );
        match self.record(store, consumer, count, &lost).await {
            Ok(true) => store
                .inner
                .appended
                .forget(&store.service.qualify(consumer)),
            Ok(false) => {}
            Err(error) => return broker_error(error),
        }
        BrokerError::unavailable(lost)
    }

    async fn record(
        self,
        store: &SeaOrm,
        consumer: &str,
        count: u64,
        lost: &str,
    ) -> Result<bool, StoreError> {
        let row = position::row(store, consumer).await?;
        match self {
            Self::BySource => Ok(true),
            Self::BySubscription => position::request_rewind(store, consumer, row.as_ref()).await,
            Self::Impossible => {
                let old = row.as_ref().map(|row| &*row.checkpoint);
                let new = Loss {
                    consumer: consumer.to_owned(),
                    checkpoint: old.unwrap_or_default().to_owned(),
                    reason: Some(format!("{lost}, and the broker has deleted them")),
                    count,
                    ..Loss::default()
                };
                loss::save_baseline(store, old, &new).await
            }
        }
    }
}

/// The origins of the messages that a consumer has in its queue or as dead letters. The inbox would not drop their copies.
#[derive(Debug)]
pub(super) struct KnownOrigins(HashSet<(u64, SystemTime)>);

impl KnownOrigins {
    pub(super) async fn read(store: &SeaOrm, queue: &str) -> Result<Self, StoreError> {
        let tables = store.tables();
        let stored_at = store.micros("stored_at");
        let columns = sql!("origin_stream, origin_seq, {stored_at} AS stored_micros");
        let select = sql!(
            "SELECT {columns} FROM {tables.queue_message} WHERE queue = ${queue} \
             UNION ALL SELECT {columns} FROM {tables.dead_letter} WHERE consumer = ${queue} AND state IN ('dead', 'replaying') \
             AND COALESCE(blocking_seq, 0) >= 0"
        );
        let origins = store.fetch(READ, store.statement(select), |row| {
            row.origin()
                .map(|origin| (origin.sequence, origin.stored_at))
        });
        Ok(Self(origins.await?.into_iter().collect()))
    }

    pub(super) fn contains(&self, origin: &StreamPosition) -> bool {
        self.0.contains(&(origin.sequence, origin.stored_at))
    }
}
