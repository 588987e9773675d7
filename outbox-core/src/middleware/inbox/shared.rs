//! In this mode of the inbox, several messages share one transaction, and the handler is called once per message.
//!
//! Any failure rolls back all messages, and the executor runs them again in smaller groups.
//!
//! From the second call on, the transaction holds the locks of earlier messages. A call that waits can then be in a
//! deadlock with another transaction or with a layer. So the later calls must be quick, or the messages run alone.

use std::{
    pin::{Pin, pin},
    slice,
    sync::Arc,
    time::Duration,
};

use tokio::time::{Instant, Sleep, sleep, timeout};
use tower::ServiceExt;

use super::session::{InboxSession, InboxTransaction};
use crate::{
    error::BoxError,
    handler::ReceivedMessage,
    middleware::{
        Contended, Delivery, DeliveryError, DeliveryOutcome, MessageOutcome, TransactionEnded,
        TransactionService,
    },
    store::{InboxStore, MessageKey, Recorded, TxGuard},
    telemetry,
};

/// After a call of this length, the transaction commits without the remaining messages.
const SLOW_CALL: Duration = Duration::from_millis(400);
/// The time limit of each call after the first. It is below one second, after which PostgreSQL would report a deadlock
/// to the handler.
const LONGEST_CALL: Duration = Duration::from_millis(900);
/// The longest wait of a statement for a lock. When a call is cancelled, its statement still waits on the server. This
/// limit ends that statement, so that the transaction can roll back.
const LONGEST_LOCK_WAIT: Duration = Duration::from_millis(980);
/// If the inner layers are not ready within this time, the transaction commits without the remaining messages.
const LAYER_WAIT: Duration = Duration::from_millis(20);

pub(super) async fn handle<S: InboxStore>(
    session: InboxSession<S>,
    delivery: Delivery,
    mut inner: TransactionService,
) -> Result<DeliveryOutcome, BoxError> {
    let store = session.store();
    let writer = session.writer();
    let keys = delivery.keys();
    let begun = session.begin(store.begin_shared(writer, &keys)).await;
    let InboxTransaction {
        mut tx,
        mut recorded,
    } = begun.map_err(DeliveryError::from)?;
    delivery.check_not_cancelled(&recorded)?;
    let mut done = 0;
    // One `Sleep` serves as the limit of all calls, because a reset is cheaper than a new `Sleep`.
    let mut limit = pin!(sleep(LONGEST_CALL));
    let mut last_duration = None;
    let mut last_called: &[ReceivedMessage] = &[];
    for message in &*delivery.messages {
        if let Some(duration) = last_duration {
            session.call_state.timer.restart();
            if duration > SLOW_CALL || !is_ready_soon(&mut inner).await {
                break;
            }
        }
        if done > 0 {
            // Between two messages, `renew_guard` checks that the last handler has not ended the transaction. If
            // `begin_shared` has inserted only the first inbox row, `renew_guard` also inserts the row of this message.
            let unrecorded = (done == recorded.len()).then_some(message.key);
            // The limit on lock waits lasts until the transaction ends, so it is set only once.
            let lock_wait = (done == 1).then_some(LONGEST_LOCK_WAIT);
            let checked = store
                .renew_guard(tx.get(), writer, unrecorded, lock_wait)
                .await;
            recorded.extend(checked.map_err(|error| session.error_after_call(error, last_called))?);
        }
        match recorded.get(done) {
            Some(Recorded::New) => {
                let began = Instant::now();
                limit.as_mut().reset(began + LONGEST_CALL);
                let limit = (done > 0).then_some(limit.as_mut());
                tx = call(&session, &mut inner, &delivery, message, tx, limit).await?;
                last_duration = Some(began.elapsed());
                last_called = slice::from_ref(message);
            }
            Some(Recorded::Duplicate) => {}
            Some(Recorded::Unfinished) => return Err(TransactionEnded.into()),
            _ => return Err(DeliveryError::reused_id(&message.envelope).into()),
        }
        done += 1;
    }
    // A layer can have reserved capacity in `poll_ready` that no call will use. Dropping the service releases it.
    drop(inner);
    if done == keys.len() {
        session.call_state.release_fetch_permit();
    }
    let skipped = new_rows_after(done, &keys, &recorded);
    if !skipped.is_empty() {
        let deleted = store.unrecord(tx.get(), writer, &skipped).await;
        deleted.map_err(|error| session.error_after_call(error, last_called))?;
    }
    session.commit(tx, last_called).await?;
    let mut outcome = DeliveryOutcome::of(&recorded[..done]);
    outcome.0.resize(keys.len(), MessageOutcome::Skipped);
    Ok(outcome)
}

/// Returns whether the inner layers become ready within [`LAYER_WAIT`].
async fn is_ready_soon(inner: &mut TransactionService) -> bool {
    matches!(timeout(LAYER_WAIT, inner.ready()).await, Ok(Ok(_)))
}

/// Returns the inbox rows that were inserted for messages after the first `done`.
///
/// The handlers of these messages have not run. If the rows were committed, the messages would count as duplicates.
fn new_rows_after(done: usize, keys: &[MessageKey], recorded: &[Recorded]) -> Vec<MessageKey> {
    keys.iter()
        .zip(recorded)
        .skip(done)
        .filter(|(_, recorded)| **recorded == Recorded::New)
        .map(|(key, _)| *key)
        .collect()
}

/// Calls the handler with one message of the delivery, and cancels the call when `limit` expires.
async fn call<S: InboxStore>(
    session: &InboxSession<S>,
    inner: &mut TransactionService,
    delivery: &Delivery,
    message: &ReceivedMessage,
    tx: TxGuard<S>,
    limit: Option<Pin<&mut Sleep>>,
) -> Result<TxGuard<S>, BoxError> {
    let span = telemetry::handling_part(
        delivery.messaging_system,
        &delivery.consumer,
        &message.envelope,
    );
    let single = delivery.with_messages(Arc::new([message.clone()]));
    let calling = session.call_in(inner, single, tx);
    let calling = telemetry::in_span(calling, span, &message.envelope.trace);
    let result = if let Some(limit) = limit {
        // In a busy process, the limit can have expired and the call can have failed with a deadlock at the same poll.
        // `biased` then reports the limit.
        tokio::select! {
            biased;
            () = limit => Err(Contended.into()),
            result = calling => result,
        }
    } else {
        calling.await
    };
    result.inspect_err(|_| session.call_state.set_failed_message(message))
}
