//! The steps of one inbox transaction: begin, call the handler, commit.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;
use tower::Service;

use crate::{
    bus::Bus,
    error::{BoxError, StoreError, StoreErrorKind},
    handler::{Message, Publisher, TransactionSlot},
    middleware::{
        Delivery, DeliveryError, Phase, Progress, TransactionService, TransactionalDelivery,
        Uncommitted,
    },
    store::{InboxStore, InboxWriter, Recorded, TxGuard},
};

/// How long the check after a handler's failure waits for the database.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
const OTHER_RESPONSE: &str = "a layer inside the inbox returned the response to another delivery";
const STILL_BORROWED: &str = "the transaction is still in use after the handler has returned: do not move a `Context` \
    to another task after `begin`, and give that task a clone";

/// One call of the inbox.
#[derive(Clone)]
pub(super) struct Session<S: InboxStore> {
    bus: Arc<Bus<S>>,
    publisher: Publisher,
    consumer: Arc<str>,
    transaction: i64,
    pub(super) progress: Arc<Progress>,
}

impl<S: InboxStore> Session<S> {
    pub(super) fn new(bus: &Arc<Bus<S>>, delivery: &Delivery) -> Self {
        Self {
            bus: Arc::clone(bus),
            publisher: Publisher::new(Arc::clone(bus)),
            consumer: Arc::clone(&delivery.consumer),
            // Not `fastrand`: two processes can give it the same seed.
            transaction: uuid::Uuid::new_v4().as_u64_pair().1.cast_signed(),
            progress: Arc::clone(&delivery.progress),
        }
    }

    pub(super) fn store(&self) -> &S {
        self.bus.store()
    }

    pub(super) fn writer(&self) -> InboxWriter<'_> {
        InboxWriter {
            consumer: &self.consumer,
            transaction: self.transaction,
        }
    }

    /// Runs `begin` on a connection of the consumer's share.
    pub(super) async fn begin(
        &self,
        begin: impl Future<Output = Result<(S::Tx, Vec<Recorded>), StoreError>>,
    ) -> Result<(TxGuard<S>, Vec<Recorded>), StoreError> {
        let permit = self.progress.connection().await;
        let (tx, recorded) = begin.await?;
        Ok((TxGuard::of(self.store(), tx, permit), recorded))
    }

    /// Notes that the handler of `delivery` gets the transaction.
    pub(super) fn track(&self, delivery: &Delivery) {
        self.progress.untrack(self.transaction);
        self.progress.state().uncommitted.push(Uncommitted {
            transaction: self.transaction,
            messages: Arc::clone(&delivery.messages),
            autocommit: false,
        });
    }

    /// Calls `inner`, which is ready, in `tx`. Rolls back if the call fails.
    pub(super) async fn call_in(
        &self,
        inner: &mut TransactionService,
        delivery: Delivery,
        tx: TxGuard<S>,
    ) -> Result<TxGuard<S>, BoxError> {
        self.track(&delivery);
        let tx = self
            .call(inner, delivery, TransactionSlot::open(tx))
            .await?;
        Ok(tx.ok_or(STILL_BORROWED)?)
    }

    /// Calls `inner`, which is ready. Returns the transaction if one is open. Rolls back if the call fails.
    pub(super) async fn call(
        &self,
        inner: &mut TransactionService,
        delivery: Delivery,
        slot: Arc<TransactionSlot>,
    ) -> Result<Option<TxGuard<S>>, BoxError> {
        let request =
            TransactionalDelivery::new(delivery, self.publisher.clone(), Arc::clone(&slot));
        let result = inner.call(request).await.and_then(|handled| {
            let is_ours = Arc::ptr_eq(&handled.0.transaction, &slot);
            Ok(is_ours.then_some(()).ok_or(OTHER_RESPONSE)?)
        });
        match (
            result,
            Arc::into_inner(slot).map(TransactionSlot::into_guard),
        ) {
            (Ok(()), tx) => Ok(tx.ok_or(STILL_BORROWED)?),
            (Err(error), Some(Some(tx))) => {
                Box::pin(self.abort(tx, &error)).await;
                Err(error)
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Rolls back after `error`, and finds out whether the transaction was still open.
    async fn abort(&self, tx: TxGuard<S>, error: &BoxError) {
        // After a layer's time-out, a statement can still be running. The dropped guard rolls back in the background.
        if self.progress.state().phase != Phase::Returned {
            return;
        }
        let _paused = self.progress.timer.pause();
        let kind = self.store().classify(error.as_ref());
        let statement_failed = kind.is_some_and(|kind| kind != StoreErrorKind::TransactionLost);
        match timeout(CHECK_TIMEOUT, self.store().checkpoint(tx.get(), None, None)).await {
            Err(_) => return,
            Ok(Ok(_)) => drop(self.progress.untrack(self.transaction)),
            Ok(Err(lost)) => self.note_autocommit(&lost, statement_failed),
        }
        roll_back(tx).await;
    }

    /// Converts the error of a checkpoint or a commit that follows a successful call.
    pub(super) fn failed(&self, error: StoreError) -> DeliveryError {
        self.note_autocommit(&error, false);
        error.into()
    }

    fn note_autocommit(&self, error: &StoreError, statement_failed: bool) {
        if self.store().is_autocommit(error, statement_failed) {
            for tx in &mut self.progress.state().uncommitted {
                tx.autocommit |= tx.transaction == self.transaction;
            }
        }
    }

    /// Lets the consumer fetch the next message.
    pub(super) fn fetch_next(&self) {
        self.progress.state().fetch_permit = None;
    }

    pub(super) async fn commit(&self, tx: TxGuard<S>) -> Result<(), DeliveryError> {
        let _paused = self.progress.timer.pause();
        // Before the commit, which continues if this future is dropped.
        let tracked = self.progress.untrack(self.transaction);
        if let Err(error) = tx.commit().await {
            if error.kind() != StoreErrorKind::CommitUnknown {
                self.progress.state().uncommitted.extend(tracked);
            }
            return Err(self.failed(error));
        }
        if self.publisher.was_used() {
            self.bus.notify_relay();
        }
        Ok(())
    }
}

/// The delivery to record after an id was found to be reused. Only a replay gets a second key.
pub(super) fn with_second_key(delivery: &Delivery) -> Result<Delivery, DeliveryError> {
    let message = delivery.first();
    if !message.replayed {
        return Err(DeliveryError::reused_id(&message.envelope));
    }
    Ok(delivery.of(Arc::new([Message {
        key: message.key.apart(),
        ..message.clone()
    }])))
}

pub(super) async fn roll_back<S: InboxStore>(tx: TxGuard<S>) {
    if let Err(error) = tx.rollback().await {
        tracing::debug!(%error, "a handler's transaction could not be rolled back; the database rolls it back when the connection closes");
    }
}
