//! This mode of the inbox serves handlers that take no transaction. Their inbox rows are written in `Context::begin`,
//! or after their success. A handler with its own transaction writes them there.
//!
//! A call to another service can take seconds. An open transaction would hold a connection meanwhile, and on SQLite
//! block all other writers. Without a transaction, no uncommitted inbox row locks the message. Instead, a lock in the
//! attempt log (an exclusive attempt, see `consumer/attempt_log.rs`) keeps copies of the message from running at the
//! same time.

use std::{any::TypeId, sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::session::{FAILED_BEFORE, InboxSession, InboxTransaction, roll_back, with_second_key};
use crate::{
    error::{BoxError, StoreError, StoreErrorKind},
    handler::{ClaimedCheckpoint, HandlerError, OfferedRow, TransactionCell, cannot_begin},
    middleware::{
        Delivery, DeliveryError, DeliveryOutcome, Phase, TransactionOwner, TransactionService,
    },
    policy::Backoff,
    store::{AnyTxGuard, CheckpointClaim, InboxRowPlace, InboxStore, Recorded},
    telemetry::Chain,
};

const RECORD: &str = "record a message in the inbox";
const NOT_COMMITTED: &str = "the handler has taken the statement of its `InboxRow` and returned `Ok`, but the row is not \
    in the inbox: run the statement, commit the transaction, and return each error of both";
const RETRY: Backoff = Backoff::exponential(Duration::from_millis(100), Duration::from_secs(2));
/// The time-out of one try to begin a transaction.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(45);

pub(super) async fn handle<S: InboxStore>(
    session: InboxSession<S>,
    mut delivery: Delivery,
    mut inner: TransactionService,
) -> Result<DeliveryOutcome, BoxError> {
    let mut recorded = look_up(&session, &delivery).await?;
    if recorded.iter().any(|recorded| recorded.is_taken()) {
        delivery = with_second_key(&delivery, &recorded)?;
        recorded = look_up(&session, &delivery).await?;
    }
    let Some(new) = delivery.only_new(&recorded)? else {
        return Ok(DeliveryOutcome::of(&recorded));
    };
    check_unlocked(&session, &new).await?;
    if new.owner == TransactionOwner::Handler {
        call_with_own_transaction(&session, &mut inner, &new).await?;
        return Ok(DeliveryOutcome::of(&recorded));
    }
    if !new.takes_groups {
        offer_checkpoint(&session, &new);
    }
    let cell = TransactionCell::lazy(Box::new({
        let session = session.clone();
        let new = new.clone();
        move |borrowed| Box::pin(begin_for_handler(session.clone(), new.clone(), borrowed))
    }));
    let tx = session.call(&mut inner, new.clone(), cell).await?;
    session.call_state.release_fetch_permit();
    match tx {
        Some(tx) => session.commit(tx, &new.messages).await?,
        None => record(&session, &new).await?,
    }
    Ok(DeliveryOutcome::of(&recorded))
}

/// Lets the handler claim the checkpoint of its message. A handler that does not ask for it pays no statement.
fn offer_checkpoint<S: InboxStore>(session: &InboxSession<S>, delivery: &Delivery) {
    let store = session.store().clone();
    let consumer = Arc::clone(delivery.inbox());
    let message = delivery.first().key;
    session.call_state.job.offer_checkpoint(Box::new(move || {
        let store = store.clone();
        let claim = CheckpointClaim {
            consumer: Arc::clone(&consumer),
            message,
            owner: Uuid::now_v7(),
        };
        Box::pin(async move {
            let value = store.claim_checkpoint(&claim).await?;
            Ok(ClaimedCheckpoint { claim, value })
        })
    }));
}

/// Calls a handler that takes `InboxRow`. The inbox cannot see that handler's commit, so it looks for the rows afterwards.
async fn call_with_own_transaction<S: InboxStore>(
    session: &InboxSession<S>,
    inner: &mut TransactionService,
    delivery: &Delivery,
) -> Result<(), BoxError> {
    let store = session.store();
    let keys = delivery.keys();
    let statement = store.record_statement(session.writer(), &keys).await;
    let row = OfferedRow::new(statement.map_err(DeliveryError::from)?);
    let cell = TransactionCell::offering(&row);
    let result = session.call(inner, delivery.clone(), cell).await.map(drop);
    session.call_state.release_fetch_permit();
    if !row.is_taken() {
        result?;
        record(session, delivery).await?;
        session.notify_relay();
        return Ok(());
    }
    session.notify_relay();
    let recorded = until_done(session, || store.look_up(delivery.inbox(), &keys)).await;
    if recorded
        .map_err(DeliveryError::from)?
        .iter()
        .any(|recorded| *recorded != Recorded::Duplicate)
    {
        check_server(session, delivery).await?;
        result?;
        return Err(DeliveryError::from(HandlerError::retry(NOT_COMMITTED)).into());
    }
    if result.is_err() {
        // The error is not logged here, because a database's message can quote the payload.
        tracing::warn!(
            consumer = &*delivery.consumer, message_id = %delivery.envelope().id,
            "the handler has failed, and its message counts as handled, because the inbox row is committed: \
             either the handler failed after its commit, or another process has handled a copy"
        );
    }
    Ok(())
}

async fn look_up<S: InboxStore>(
    session: &InboxSession<S>,
    delivery: &Delivery,
) -> Result<Vec<Recorded>, DeliveryError> {
    let keys = delivery.keys();
    Ok(session.store().look_up(delivery.inbox(), &keys).await?)
}

/// Fails if another transaction has inserted the inbox row of a message, and does not end. Such a transaction can
/// belong to an earlier attempt whose process is frozen. The check inserts the rows, and rolls back.
///
/// Without this check, the handler would repeat its effect outside the database first, and only then wait for that row.
async fn check_unlocked<S: InboxStore>(
    session: &InboxSession<S>,
    delivery: &Delivery,
) -> Result<(), DeliveryError> {
    let mut messages = delivery.messages.iter();
    if messages.any(|message| message.has_open_attempt) && !session.store().has_single_writer() {
        let probe = begin(session, delivery).await?;
        roll_back(probe.tx).await;
    }
    Ok(())
}

/// Fails if the database has another server than the one that has delivered an ordered message. The statement of an
/// `InboxRow` fails then, which must not use an attempt.
async fn check_server<S: InboxStore>(
    session: &InboxSession<S>,
    delivery: &Delivery,
) -> Result<(), DeliveryError> {
    if session.writer().server().is_none() {
        return Ok(());
    }
    match begin(session, delivery).await {
        Ok(probe) => roll_back(probe.tx).await,
        Err(error) if error.kind() == StoreErrorKind::ServerChanged => return Err(error.into()),
        Err(_) => {}
    }
    Ok(())
}

/// Begins the transaction that the handler asks for with `Context::begin`, and borrows as the type `borrowed`.
async fn begin_for_handler<S: InboxStore>(
    session: InboxSession<S>,
    delivery: Delivery,
    borrowed: TypeId,
) -> Result<Box<dyn AnyTxGuard>, StoreError> {
    let lendable = session.store().check_lendable(borrowed);
    lendable
        .map_err(|why| cannot_begin(format!("the handler asks for another database, and {why}")))?;
    session.writer().set_borrowed(Some(borrowed));
    let previous_phase = session.call_state.enter_phase(Phase::Beginning);
    let begun = until_done(&session, || begin(&session, &delivery)).await;
    session.call_state.enter_phase(previous_phase);
    let InboxTransaction { tx, recorded } =
        begun.map_err(|error| StoreError::new(StoreErrorKind::Busy, RECORD, error))?;
    delivery
        .check_not_cancelled(&recorded)
        .map_err(|error| StoreError::new(StoreErrorKind::Busy, RECORD, error))?;
    if recorded.iter().any(|recorded| *recorded != Recorded::New) {
        let reason = "another process has handled the message meanwhile";
        return Err(StoreError::new(StoreErrorKind::Busy, RECORD, reason));
    }
    if session.has_failed_before(&delivery, Some(tx.get())).await? {
        return Err(StoreError::new(StoreErrorKind::Busy, RECORD, FAILED_BEFORE));
    }
    tx.prepare(&session.call_state.job.begin_rule.preparations())
        .await?;
    let tx = Box::new(tx);
    let place = InboxRowPlace {
        message: delivery.first().key,
        addresses: Some(S::addresses(tx.get())),
    };
    session.call_state.job.begin_rule.note_inbox_row(place);
    Ok(tx)
}

/// Tries once to begin a transaction and to insert the inbox rows.
async fn begin<S: InboxStore>(
    session: &InboxSession<S>,
    delivery: &Delivery,
) -> Result<InboxTransaction<S>, StoreError> {
    let keys = delivery.keys();
    let begin_in_time = async {
        let beginning = session.store().begin_recorded(session.writer(), &keys);
        let begun = timeout(BEGIN_TIMEOUT, beginning).await;
        begun.map_err(|elapsed| StoreError::new(StoreErrorKind::Unavailable, RECORD, elapsed))?
    };
    session.begin(begin_in_time).await
}

/// Writes the inbox rows of a handler that has begun no transaction.
///
/// After a failover, an ordered message gets no row. The earlier messages of its key can run again, and it must follow them.
async fn record<S: InboxStore>(
    session: &InboxSession<S>,
    delivery: &Delivery,
) -> Result<(), DeliveryError> {
    let keys = delivery.keys();
    let write = || async {
        if session.store().try_record(session.writer(), &keys).await {
            return Ok(());
        }
        let tx = begin(session, delivery).await?.tx;
        tx.end(|tx| session.store().commit_recorded(tx, session.writer()))
            .await
    };
    Ok(until_done(session, write).await?)
}

/// Repeats a write until it succeeds or the database's server has changed, while the handler's time-out is paused.
///
/// The handler may already have had an effect outside the database. If the error were returned, the handler would run
/// again and repeat that effect.
async fn until_done<S: InboxStore, T, F>(
    session: &InboxSession<S>,
    write: impl Fn() -> F,
) -> Result<T, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let _paused = session.call_state.timer.pause();
    let mut failures = 0;
    loop {
        match write().await {
            // The earlier server does not return, so further tries would block the message's key forever.
            Err(error) if error.kind() != StoreErrorKind::ServerChanged => {
                session
                    .call_state
                    .set_store_error(Some(Chain(&error).to_string()));
            }
            result => {
                session.call_state.set_store_error(None);
                return result;
            }
        }
        failures += 1;
        sleep(RETRY.delay(failures)).await;
    }
}
