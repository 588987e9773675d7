//! The handle of one consumer's queue. Other files add their operations to [`Queue`].

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use outbox_core::{
    DeadKeyPolicy,
    broker::{ConsumerLimits, DeliveryMode, Replayed, SagaRouting, ServerMark},
    error::StoreError,
    foreign::KeyFunctions,
};
use parking_lot::Mutex;
use sea_orm::{DbErr, Statement};

use super::chain_watermarks::ChainWatermarks;
use crate::{
    SeaOrm,
    db::{
        dialect::{Fragment, padded, sql},
        rows::SqlRow,
        system_transaction::SystemTransaction,
    },
};

pub(super) const SETTLE: &str = "delete settled messages";

/// The name of a consumer's queue, with the settings that this process has for the consumer.
#[derive(Debug, Clone)]
pub(crate) struct Queue {
    pub(crate) store: SeaOrm,
    pub(crate) name: Arc<str>,
    /// The subjects that this process needs. The queue's row can have more, which other versions of the service have
    /// added.
    pub(crate) subjects: Arc<[String]>,
    pub(crate) ack_wait: Duration,
    pub(crate) mode: DeliveryMode,
    /// The policy of an ordered consumer for dead messages. It is `None` if the consumer is not ordered.
    pub(crate) order: Option<DeadKeyPolicy>,
    pub(crate) limits: Arc<ConsumerLimits>,
    pub(crate) sagas: Arc<SagaRouting>,
    pub(super) chain_watermarks: Arc<Mutex<ChainWatermarks>>,
    /// The `key` functions of a consumer with chains, if it has any.
    pub(crate) keys: Option<Arc<KeyFunctions>>,
    /// The function that deletes a dead letter when its replay is acknowledged. It is `None` in a handle from
    /// [`Queue::named`].
    pub(crate) resolve_replay: Option<ResolveReplay>,
}

/// A function that deletes the dead letter of a replay that was handled.
///
/// The queue calls it through a function pointer, because `dead_letter` imports this module and the reverse import
/// would be a cycle.
pub(crate) type ResolveReplay = fn(&Queue, Replayed) -> BoxFuture<'_, Result<(), StoreError>>;

/// The number of bytes that a read of one message takes.
pub(crate) struct MessageSize {
    pub(crate) seq: i64,
    pub(crate) bytes: u64,
}

impl MessageSize {
    pub(crate) fn read(row: SqlRow<'_>) -> Result<Self, DbErr> {
        Ok(Self {
            seq: row.get("seq")?,
            bytes: row.get("size")?,
        })
    }
}

impl Queue {
    /// Returns a handle that knows only the queue's name. It suffices for statements, but not for a subscription.
    pub(crate) fn named(store: &SeaOrm, name: impl Into<Arc<str>>) -> Self {
        Self {
            store: store.clone(),
            name: name.into(),
            subjects: Arc::default(),
            ack_wait: Duration::ZERO,
            mode: DeliveryMode::Plain,
            order: None,
            limits: Arc::default(),
            sagas: Arc::default(),
            chain_watermarks: Arc::default(),
            keys: None,
            resolve_replay: None,
        }
    }

    /// Returns whether the consumer keeps the order of each saga's messages.
    pub(crate) fn orders_sagas(&self) -> bool {
        self.order.is_some() && !self.sagas.is_empty()
    }

    /// Notifies the subscriptions to this queue, in all processes, that they may have messages.
    pub(crate) fn notify(&self) {
        self.store.notify_queues(&[&self.name]);
    }

    /// Deletes messages, and their claims. Fails if `server` is set, and another one has the database.
    pub(crate) async fn delete(
        &self,
        tx: &SystemTransaction<'_>,
        seqs: &[i64],
        server: Option<ServerMark>,
    ) -> Result<(), StoreError> {
        let tables = self.store.tables();
        let has_seq = self.has_seq(seqs);
        let is_on_server = self.store.is_on_server(server);
        tx.execute_all(vec![
            self.store.statement(sql!(
                "DELETE FROM {tables.queue_message} WHERE {has_seq} AND {is_on_server}"
            )),
            self.store
                .statement(sql!("DELETE FROM {tables.queue_claim} WHERE {has_seq}")),
        ])
        .await
    }

    /// Returns the query for the [`MessageSize`] of each of the messages `seqs`, in their order. `size` is an SQL expression.
    pub(crate) fn select_sizes(&self, seqs: &[i64], size: &Fragment) -> Statement {
        self.store.statement(sql!(
            "SELECT seq, {size} AS size FROM {self.store.tables().queue_message} WHERE {self.has_seq(seqs)} ORDER BY seq"
        ))
    }

    /// Returns the condition for the messages with the numbers `seqs`.
    pub(crate) fn has_seq(&self, seqs: &[i64]) -> Fragment {
        // A number occurs twice if two deliveries of one message are settled together. Duplicates are removed, because
        // `without_gaps` below relies on the length of the list.
        let mut seqs = seqs.to_vec();
        seqs.sort_unstable();
        seqs.dedup();
        let first = seqs.first().copied().unwrap_or_default();
        let last = seqs.last().copied().unwrap_or_default();
        // Without `BETWEEN`, PostgreSQL may read the whole queue if its statistics are those of an empty one.
        let in_range = sql!("queue = ${self.name} AND seq BETWEEN ${first} AND ${last}");
        let without_gaps = usize::try_from(last - first).is_ok_and(|span| span < seqs.len());
        if without_gaps {
            return in_range;
        }
        sql!("{in_range} AND seq IN ({Fragment::list(padded(&seqs))})")
    }
}
