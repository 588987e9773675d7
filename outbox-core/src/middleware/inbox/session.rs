//! This module has the steps that all modes of the inbox use: begin a transaction, call the handler, and commit.

use std::sync::Arc;

use tower::Service;

use crate::{
    bus::Bus,
    error::{BoxError, StoreError, StoreErrorKind},
    handler::{EventSink, HandlerError, ReceivedMessage, TransactionCell},
    message::request::REPLY_TO,
    middleware::{
        CallState, Delivery, DeliveryError, IDLE_MARGIN, Phase, ROLLBACK_WAIT, TransactionEnded,
        TransactionOwner, TransactionService, TransactionalDelivery,
    },
    store::{CallFailure, CallerKind, InboxRowPlace, InboxStore, InboxWriter, Recorded, TxGuard},
};

const OTHER_RESPONSE: &str = "a layer inside the inbox returned the response to another delivery";
pub(super) const FAILED_BEFORE: &str =
    "the message is a copy of a request whose failure has been announced, and does not run again";
const STILL_BORROWED: &str = "the transaction is still in use after the handler has returned: do not move a `Context` \
    to another task after `begin`, and give that task a clone";

/// The state of one call of the inbox's service.
#[derive(Clone)]
pub(super) struct InboxSession<S: InboxStore> {
    bus: Arc<Bus<S>>,
    sink: EventSink,
    writer: Arc<InboxWriter>,
    pub(super) call_state: Arc<CallState>,
}

/// An open transaction that has tried to insert the inbox rows of its messages.
pub(super) struct InboxTransaction<S: InboxStore> {
    pub(super) tx: TxGuard<S>,
    /// What the inbox knew of each message before the insert.
    pub(super) recorded: Vec<Recorded>,
}

impl<S: InboxStore> InboxSession<S> {
    pub(super) fn new(bus: &Arc<Bus<S>>, delivery: &Delivery) -> Self {
        let idle_limit = delivery
            .call_state
            .timer
            .timeout()
            .saturating_add(IDLE_MARGIN);
        delivery
            .call_state
            .job
            .begin_rule
            .note_caller(CallerKind::Handler);
        // The first message was fetched first.
        let server = delivery
            .messages
            .iter()
            .find_map(|message| message.ordered_on);
        let writer = InboxWriter::new(Arc::clone(delivery.inbox()))
            .only_on(server)
            .with_isolation(delivery.isolation);
        if let TransactionOwner::Inbox { borrowed } = delivery.owner {
            writer.set_borrowed(borrowed);
        }
        Self {
            bus: Arc::clone(bus),
            sink: EventSink::new(Arc::clone(bus)),
            writer: Arc::new(writer.with_idle_limit(idle_limit)),
            call_state: Arc::clone(&delivery.call_state),
        }
    }

    pub(super) fn store(&self) -> &S {
        self.bus.store()
    }

    pub(super) fn writer(&self) -> &InboxWriter {
        &self.writer
    }

    /// Waits until the consumer may use another database connection, and then awaits `begin`, which begins the
    /// transaction and inserts the inbox rows.
    pub(super) async fn begin(
        &self,
        begin: impl Future<Output = Result<(S::Tx, Vec<Recorded>), StoreError>>,
    ) -> Result<InboxTransaction<S>, StoreError> {
        let permit = self.call_state.connection().await;
        let (tx, recorded) = begin.await?;
        Ok(InboxTransaction {
            tx: TxGuard::of(self.store(), tx, permit),
            recorded,
        })
    }

    /// Calls the ready service `inner` in the open transaction `tx`. Rolls back if the call fails.
    pub(super) async fn call_in(
        &self,
        inner: &mut TransactionService,
        delivery: Delivery,
        tx: TxGuard<S>,
    ) -> Result<TxGuard<S>, BoxError> {
        // The transaction is idle while the inner layers wait. The database server ends a transaction that is idle for
        // too long, so the layers' wait must time out before that.
        let timer = &self.call_state.timer;
        timer.start_within(timer.timeout().max(IDLE_MARGIN));
        let tx = self
            .call(inner, delivery, TransactionCell::open(tx))
            .await?;
        Ok(tx.ok_or(STILL_BORROWED)?)
    }

    /// Calls the ready service `inner`, and returns the transaction of `cell` if one is open. Rolls back if the call
    /// fails.
    pub(super) async fn call(
        &self,
        inner: &mut TransactionService,
        delivery: Delivery,
        cell: Arc<TransactionCell>,
    ) -> Result<Option<TxGuard<S>>, BoxError> {
        // A retry layer can call again after a failure. The failed call's handler may have ended its transaction, and
        // only the rollback shows that. So this call waits for the rollback, and then refuses to run a handler that
        // could repeat an effect.
        self.call_state.until_rolled_back(ROLLBACK_WAIT).await;
        if self.call_state.has_ended_transaction() {
            return Err(TransactionEnded.into());
        }
        let has_failed = self.has_failed_before(&delivery, cell.get()).await;
        if has_failed.map_err(DeliveryError::from)? {
            if let Some(tx) = Arc::into_inner(cell).and_then(TransactionCell::into_guard::<S>) {
                roll_back(tx).await;
            }
            return Err(DeliveryError::from(HandlerError::reject(FAILED_BEFORE)).into());
        }
        let mut guard = AbortGuard {
            session: self,
            messages: Arc::clone(&delivery.messages),
            cell: Some(Arc::clone(&cell)),
            failure: CallFailure::Cancelled,
        };
        #[cfg(feature = "failpoints")]
        let called = delivery.with_messages(Arc::clone(&delivery.messages));
        let message = delivery.first().key;
        let addresses = cell.get().map(S::addresses);
        let has_row = addresses.is_some() || delivery.owner == TransactionOwner::Handler;
        let request = TransactionalDelivery::new(delivery, self.sink.clone(), cell);
        if has_row {
            self.call_state
                .job
                .begin_rule
                .note_inbox_row(InboxRowPlace { message, addresses });
        }
        let calling = async move {
            request.prepare_with(self.bus.preparations()).await?;
            inner.call(request).await
        };
        let result = calling.await.and_then(|handled| {
            #[cfg(feature = "failpoints")]
            self.inject_faults(&called)?;
            let is_ours = |cell: &mut _| Arc::ptr_eq(&handled.0.transaction, cell);
            Ok(guard.cell.take_if(is_ours).ok_or(OTHER_RESPONSE)?)
        });
        let error = match result {
            Ok(cell) => return Ok(Arc::into_inner(cell).ok_or(STILL_BORROWED)?.into_guard()),
            Err(error) => error,
        };
        // If the handler has not returned, a layer has cancelled or refused the call. The guard then reports
        // `Cancelled`, and the executor waits for the rollback.
        if self.call_state.phase() == Phase::Returned {
            guard.failure = match self.store().classify(error.as_ref()) {
                None | Some(StoreErrorKind::TransactionLost) => CallFailure::Other,
                Some(_) => CallFailure::Database,
            };
            drop(guard);
            self.call_state.until_rolled_back(ROLLBACK_WAIT).await;
        }
        Err(error)
    }

    /// Returns whether the delivery is a copy of a request whose asker has been told that it has failed. Only an
    /// operator's replay may run such a request again.
    ///
    /// `tx` has the inbox row. The transaction that stores the failure locks that row too, so the answer stays true until
    /// `tx` ends.
    pub(super) async fn has_failed_before(
        &self,
        delivery: &Delivery,
        tx: Option<&S::Tx>,
    ) -> Result<bool, StoreError> {
        let message = delivery.first();
        let has_asker = message.envelope.attribute(REPLY_TO).is_some();
        if !delivery.is_answered || !has_asker || message.is_replayed() {
            return Ok(false);
        }
        let store = self.store();
        store
            .is_announced(tx, &delivery.consumer, message.key)
            .await
    }

    /// Lets a test end the process or fail the attempt, after the handler has returned and before the commit.
    #[cfg(feature = "failpoints")]
    fn inject_faults(&self, delivery: &Delivery) -> Result<(), DeliveryError> {
        let consumer = &delivery.consumer;
        let subject = &delivery.first().envelope.subject;
        crate::failpoint::Failpoint::after(|| {
            format!("consumer `{consumer}` handles `{subject}`: RETURN")
        })
        .passed();
        if let Some(loses_success) = &self.bus.hooks().loses_success
            && loses_success(consumer, &delivery.keys())
        {
            let reason = "a test lets the handler run twice";
            return Err(
                StoreError::new(StoreErrorKind::Busy, "commit a transaction", reason).into(),
            );
        }
        Ok(())
    }

    /// Converts the error of a statement that follows the successful call with the messages `called`.
    ///
    /// If the error shows that the handler has ended its transaction, this records the messages for the executor.
    pub(super) fn error_after_call(
        &self,
        error: StoreError,
        called: &[ReceivedMessage],
    ) -> DeliveryError {
        if let Some(end) = self.store().shows_ended_transaction(&error) {
            self.call_state.record_ended_transaction(end, called);
        }
        error.into()
    }

    /// Commits, and wakes the relay if a handler has published. `called` has the messages of the handler's last call.
    pub(super) async fn commit(
        &self,
        tx: TxGuard<S>,
        called: &[ReceivedMessage],
    ) -> Result<(), DeliveryError> {
        let _paused = self.call_state.timer.pause();
        let committed = tx.end(|tx| self.store().commit_recorded(tx, &self.writer));
        committed
            .await
            .map_err(|error| self.error_after_call(error, called))?;
        self.notify_relay();
        Ok(())
    }

    /// Wakes the relay if a handler has published.
    pub(super) fn notify_relay(&self) {
        if self.sink.was_used() {
            self.bus.notify_relay();
        }
    }
}

/// Rolls back when a call fails or is cancelled, and notes whether the handler had ended its transaction.
struct AbortGuard<'a, S: InboxStore> {
    session: &'a InboxSession<S>,
    /// The messages of the guarded call.
    messages: Arc<[ReceivedMessage]>,
    /// The call's transaction. A successful call takes the cell, which disarms the guard.
    cell: Option<Arc<TransactionCell>>,
    failure: CallFailure,
}

impl<S: InboxStore> Drop for AbortGuard<'_, S> {
    fn drop(&mut self) {
        let cell = self.cell.take().and_then(Arc::into_inner);
        let Some(tx) = cell.and_then(TransactionCell::into_guard::<S>) else {
            return;
        };
        let session = self.session.clone();
        let failure = self.failure;
        let messages = Arc::clone(&self.messages);
        self.session.call_state.spawn_rollback(async move {
            let aborting = tx.end(|tx| session.store().abort(tx, &session.writer, failure));
            match aborting.await {
                Ok(aborted) => session.call_state.record_rollback(aborted, &messages),
                Err(error) => log_failed_rollback(&error),
            }
        });
    }
}

/// Returns the delivery with another inbox key for its message, after the inbox has found a different message with the
/// same source and id. The new key also depends on the content (`MessageKey::apart`), so both messages can have an
/// inbox row.
///
/// This is done only if an operator has replayed the message from a `reused-id` dead letter, and has thus confirmed
/// that it is no copy. Any other message fails with `ReusedId`, and becomes such a dead letter.
pub(super) fn with_second_key(
    delivery: &Delivery,
    recorded: &[Recorded],
) -> Result<Delivery, DeliveryError> {
    let message = delivery.first();
    let is_of_other_tenant = recorded.contains(&Recorded::OtherTenant);
    let key = match (message.may_reuse_id(), is_of_other_tenant) {
        (false, false) => return Err(DeliveryError::reused_id(&message.envelope)),
        (false, true) => return Err(DeliveryError::id_of_other_tenant()),
        (true, false) => message.key,
        (true, true) => message.key.of_own_tenant(),
    };
    Ok(delivery.with_messages(Arc::new([ReceivedMessage {
        key: key.apart(),
        ..message.clone()
    }])))
}

pub(super) async fn roll_back<S: InboxStore>(tx: TxGuard<S>) {
    if let Err(error) = tx.rollback().await {
        log_failed_rollback(&error);
    }
}

fn log_failed_rollback(error: &StoreError) {
    tracing::debug!(
        %error,
        "a handler's transaction could not be rolled back; the database rolls it back when the connection closes"
    );
}
