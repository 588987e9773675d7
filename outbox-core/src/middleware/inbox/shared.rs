//! Shared transactions: one transaction around one call per message.
//!
//! Any failure rolls back all messages, and the executor splits them.
//!
//! From its second call on, the transaction has locks that the handler would not have alone. A wait can then be a
//! deadlock with another transaction or with a layer. So these calls must be quick, or the messages run alone.

use std::{
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use tokio::time::{Instant, Sleep, sleep, timeout};
use tower::ServiceExt;
use tracing::Instrument;

use super::session::Session;
use crate::{
    error::BoxError,
    handler::Message,
    middleware::{
        Contended, Delivery, DeliveryError, DeliveryOutcome, MessageOutcome, TransactionEnded,
        TransactionService,
    },
    store::{InboxStore, Recorded, TxGuard},
    telemetry,
};

/// After a call of this length, the transaction commits without the remaining messages.
const SLOW_CALL: Duration = Duration::from_millis(400);
/// A call after the first is cancelled at this age. PostgreSQL would report a deadlock to the handler after a second.
const LONGEST_CALL: Duration = Duration::from_millis(900);
/// Ends the statement of a cancelled call, so that the transaction can roll back.
const LONGEST_LOCK_WAIT: Duration = Duration::from_millis(980);
/// If the inner layers are not ready within this time, the transaction commits without the remaining messages.
const LAYER_WAIT: Duration = Duration::from_millis(20);

pub(super) async fn handle<S: InboxStore>(
    session: Session<S>,
    delivery: Delivery,
    mut inner: TransactionService,
) -> Result<DeliveryOutcome, BoxError> {
    let (store, writer, keys) = (session.store(), session.writer(), delivery.keys());
    let begun = session.begin(store.begin_shared(writer, &keys)).await;
    let (mut tx, mut recorded) = begun.map_err(DeliveryError::from)?;
    let mut done = 0;
    // One timer for all calls: moving it is cheaper than a new one.
    let mut limit = pin!(sleep(LONGEST_CALL));
    let mut last_call = None;
    for message in &*delivery.messages {
        if let Some(took) = last_call {
            session.progress.timer.restart();
            if took > SLOW_CALL || !matches!(timeout(LAYER_WAIT, inner.ready()).await, Ok(Ok(_))) {
                break;
            }
        }
        if done > 0 {
            let unrecorded = (done == recorded.len()).then_some(message.key);
            let lock_wait = (done == 1).then_some(LONGEST_LOCK_WAIT);
            let checked = store
                .checkpoint(tx.get(), writer, unrecorded, lock_wait)
                .await;
            recorded.extend(checked.map_err(|error| session.failed(error))?);
        }
        match recorded.get(done) {
            Some(Recorded::New) => {
                let began = Instant::now();
                limit.as_mut().reset(began + LONGEST_CALL);
                let limit = (done > 0).then_some(limit.as_mut());
                tx = call(&session, &mut inner, &delivery, message, tx, limit).await?;
                last_call = Some(began.elapsed());
            }
            Some(Recorded::Duplicate) => {}
            Some(Recorded::Unfinished) => return Err(TransactionEnded.into()),
            _ => return Err(DeliveryError::reused_id(&message.envelope).into()),
        }
        done += 1;
    }
    // Releases a layer's permit that no call will use.
    drop(inner);
    if done == keys.len() {
        session.fetch_next();
    }
    let skipped = keys.iter().zip(&recorded).skip(done);
    let skipped = skipped.filter(|(_, recorded)| **recorded == Recorded::New);
    let skipped: Vec<_> = skipped.map(|(key, _)| *key).collect();
    if !skipped.is_empty() {
        let deleted = store.unrecord(tx.get(), writer, &skipped).await;
        deleted.map_err(|error| session.failed(error))?;
    }
    session.commit(tx).await?;
    let mut outcome = DeliveryOutcome::of(&recorded[..done]);
    outcome.0.resize(keys.len(), MessageOutcome::Skipped);
    Ok(outcome)
}

async fn call<S: InboxStore>(
    session: &Session<S>,
    inner: &mut TransactionService,
    delivery: &Delivery,
    message: &Message,
    tx: TxGuard<S>,
    limit: Option<Pin<&mut Sleep>>,
) -> Result<TxGuard<S>, BoxError> {
    let span = telemetry::handling_part(&delivery.consumer, &message.envelope);
    let single = delivery.of(Arc::new([message.clone()]));
    let calling = session.call_in(inner, single, tx).instrument(span);
    let result = if let Some(limit) = limit {
        // Biased: a busy process can see the deadlock's error and the limit at the same time.
        tokio::select! {
            biased;
            () = limit => Err(Contended.into()),
            result = calling => result,
        }
    } else {
        calling.await
    };
    result.inspect_err(|_| session.progress.state().failed = Some(message.clone()))
}
