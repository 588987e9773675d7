//! The queue of one consumer, and what its statements have in common.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use outbox_core::{DeadKeyPolicy, broker::Replayed, error::StoreError, foreign::KeyFunctions};
use sea_orm::Value;

use crate::{
    SeaOrm,
    db::{
        dialect::{binds, padded},
        system_transaction::SystemTransaction,
    },
};

pub(super) const SETTLE: &str = "delete settled messages";

/// The queue of a consumer.
#[derive(Debug, Clone)]
pub(crate) struct Queue {
    pub(crate) store: SeaOrm,
    pub(crate) name: Arc<str>,
    /// The subjects that this process needs in it.
    pub(crate) subjects: Arc<[String]>,
    pub(crate) ack_wait: Duration,
    /// Set if the messages of each key are delivered one after the other.
    pub(crate) order: Option<DeadKeyPolicy>,
    /// The `key` functions of an ordered consumer, if it has any.
    pub(crate) keys: Option<Arc<KeyFunctions>>,
    /// Set for a subscription.
    pub(crate) resolve_replay: Option<ResolveReplay>,
}

/// Deletes the dead letter of a replay that was handled.
pub(crate) type ResolveReplay = fn(&Queue, Replayed) -> BoxFuture<'_, Result<(), StoreError>>;

impl Queue {
    /// A queue without the settings of a subscription.
    pub(crate) fn named(store: &SeaOrm, name: impl Into<Arc<str>>) -> Self {
        Self {
            store: store.clone(),
            name: name.into(),
            subjects: Arc::default(),
            ack_wait: Duration::ZERO,
            order: None,
            keys: None,
            resolve_replay: None,
        }
    }

    /// Tells the subscriptions of all processes that they may have messages.
    pub(crate) fn notify(&self) {
        self.store.notify_queues(&[&self.name]);
    }

    /// Deletes messages, and their claims.
    pub(crate) async fn delete(
        &self,
        tx: &SystemTransaction<'_>,
        seqs: &[i64],
    ) -> Result<(), StoreError> {
        let tables = self.store.tables();
        let (these, values) = self.these(seqs);
        let delete = |table| {
            self.store.sql(
                &format!("DELETE FROM {table} WHERE {these}"),
                values.clone(),
            )
        };
        tx.execute_all(vec![
            delete(&tables.queue_message),
            delete(&tables.queue_claim),
        ])
        .await
    }

    /// The condition for the messages with these numbers, and its values.
    pub(crate) fn these(&self, seqs: &[i64]) -> (String, Vec<Value>) {
        // Two deliveries of one message may be settled together.
        let mut seqs = seqs.to_vec();
        seqs.sort_unstable();
        seqs.dedup();
        let first = seqs.first().copied().unwrap_or_default();
        let last = seqs.last().copied().unwrap_or_default();
        // Without the range, PostgreSQL may read the whole queue if its statistics are those of an empty one.
        let mut condition = "queue = ? AND seq BETWEEN ? AND ?".to_owned();
        let mut values = vec![self.name.as_ref().into(), first.into(), last.into()];
        let without_gaps = usize::try_from(last - first).is_ok_and(|span| span < seqs.len());
        if !without_gaps {
            let seqs = padded(&seqs).map(|seq| Value::from(*seq));
            condition.push_str(&format!(" AND seq IN ({})", binds(seqs.clone().count())));
            values.extend(seqs);
        }
        (condition, values)
    }
}
