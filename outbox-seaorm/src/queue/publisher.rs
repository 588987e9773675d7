//! The publishing side of the broker in the database. It collects messages into batches, so that many share one commit.
//!
//! By default, a relay uses a [`RowWriter`], which also deletes the outbox rows in that commit. That requires that the
//! outbox and the broker come from the same [`SeaOrm`] value or its clones, and that `keep_confirmed` is not set. Any
//! other caller uses the [`DatabasePublisher`].

use std::{any::Any, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use outbox_core::{
    broker::{FailureKind, PublishAck, PublishFailure, Publisher, WireMessage},
    error::{StoreError, StoreErrorKind},
    store::{EncodedRow, QueueWriter, WriteOutcome},
    subject,
};
use tokio::sync::Mutex;

use super::{delivery::path, enqueue, message::STREAM, source_gate::SourceGate};
use crate::{
    SeaOrm,
    db::{batches::Batches, opaque::Opaque, tables::Table},
};

/// The largest number of requests that share one commit.
const MAX_BATCH: usize = 1000;

/// Returns the shortest time from the start of one batch to the start of the next. `requests` is the size of the first
/// of those batches.
///
/// A commit costs the server as much as dozens of messages, so under load a pause lets more requests share the next
/// commit. From 10 requests per batch on, the interval is 20 ms, which corresponds to 500 requests per second. Smaller
/// batches get a shorter interval, and a single request gets none, which keeps the latency low. A batch of 256 or more
/// indicates a backlog, which fills the next batch without a pause.
const fn commit_interval(requests: usize) -> Duration {
    Duration::from_millis(match requests {
        0..2 | 256.. => 0,
        2..10 => 2 * requests as u64,
        10..256 => 20,
    })
}

/// Stores messages in the stream and the queues. The caller deletes their outbox rows after the confirmation, as with
/// any other broker.
#[derive(Debug)]
pub(super) struct DatabasePublisher {
    store: SeaOrm,
    gate: Arc<Mutex<SourceGate>>,
    batches: Batches<WireMessage, Result<PublishAck, PublishFailure>>,
}

impl DatabasePublisher {
    pub(super) fn new(store: &SeaOrm) -> Self {
        let gate = Arc::<Mutex<SourceGate>>::default();
        let batches = Batches::paced(MAX_BATCH, commit_interval, {
            let store = store.clone();
            let gate = Arc::clone(&gate);
            move |messages| {
                let store = store.clone();
                let gate = Arc::clone(&gate);
                async move { publish_batch(&store, &mut *gate.lock().await, messages).await }
            }
        });
        Self {
            store: store.clone(),
            gate,
            batches,
        }
    }
}

impl Publisher for DatabasePublisher {
    fn publish(
        &self,
        message: WireMessage,
    ) -> BoxFuture<'static, Result<PublishAck, PublishFailure>> {
        let batches = self.batches.clone();
        let connected = check_connected(&self.store);
        Box::pin(async move {
            connected?;
            subject::validate(&message.subject)
                .map_err(|error| PublishFailure::new(FailureKind::Rejected, error.to_string()))?;
            batches.ask(message).await.unwrap_or_else(no_answer)
        })
    }

    fn connection(&self) -> Option<u64> {
        check_connected(&self.store).is_ok().then_some(1)
    }
}

/// Moves the rows of one outbox into the queues. Each request is a *run*: rows that move together and in their order.
struct RowWriter {
    store: SeaOrm,
    batches: Batches<Vec<EncodedRow>, Result<WriteOutcome, PublishFailure>>,
}

/// Returns the writer for the outbox of `target`, or `None` if `publisher` does not belong to the broker of `store`.
pub(crate) fn writer(
    store: &SeaOrm,
    target: &str,
    publisher: &dyn Publisher,
) -> Option<Arc<dyn QueueWriter>> {
    let publisher = (publisher as &dyn Any).downcast_ref::<DatabasePublisher>()?;
    if !Opaque::ptr_eq(&publisher.store.inner, &store.inner) {
        return None;
    }
    let outbox = store.tables().outbox(target)?.clone();
    let gate = Arc::clone(&publisher.gate);
    let batches = Batches::paced(MAX_BATCH, commit_interval, {
        let store = store.clone();
        move |runs| {
            let store = store.clone();
            let gate = Arc::clone(&gate);
            let outbox = outbox.clone();
            async move { write_batch(&store, &mut *gate.lock().await, &outbox, runs).await }
        }
    });
    Some(Arc::new(RowWriter {
        store: store.clone(),
        batches,
    }))
}

impl QueueWriter for RowWriter {
    fn write(
        &self,
        rows: Vec<EncodedRow>,
    ) -> BoxFuture<'static, Result<WriteOutcome, PublishFailure>> {
        let batches = self.batches.clone();
        let connected = check_connected(&self.store);
        Box::pin(async move {
            connected?;
            batches.ask(rows).await.unwrap_or_else(no_answer)
        })
    }
}

/// Stores the messages that `gate` does not hold back. Returns one result per message.
async fn publish_batch(
    store: &SeaOrm,
    gate: &mut SourceGate,
    messages: Vec<WireMessage>,
) -> Vec<Result<PublishAck, PublishFailure>> {
    if let Err(error) = gate.refresh(store).await {
        return vec![Err(publish_failure(&error)); messages.len()];
    }
    let admitted: Vec<_> = messages
        .iter()
        .filter(|message| check_gate(gate, message).is_ok())
        .collect();
    let mut sequence = 0;
    if !admitted.is_empty() {
        match enqueue::store_messages(store, &admitted).await {
            Ok(before_first) => sequence = before_first.cast_unsigned(),
            Err(error) => return vec![Err(publish_failure(&error)); messages.len()],
        }
    }
    let confirm = |message| {
        check_gate(gate, message)?;
        sequence += 1;
        Ok(PublishAck {
            stream: STREAM.into(),
            sequence,
            duplicate: false,
        })
    };
    messages.iter().map(confirm).collect()
}

/// Moves `runs` from the outbox into the queues, with one commit. A run is a list of rows that must move together, so a
/// whole run fails if `gate` holds back one of its rows. Returns one result per run.
async fn write_batch(
    store: &SeaOrm,
    gate: &mut SourceGate,
    outbox: &Table,
    runs: Vec<Vec<EncodedRow>>,
) -> Vec<Result<WriteOutcome, PublishFailure>> {
    if let Err(error) = gate.refresh(store).await {
        return vec![Err(publish_failure(&error)); runs.len()];
    }
    let check_run = |run: &Vec<EncodedRow>| {
        run.iter()
            .try_for_each(|row| check_gate(gate, &row.message))
    };
    let admitted = Vec::from_iter(runs.iter().filter(|run| check_run(run).is_ok()).flatten());
    let outcome = if admitted.is_empty() {
        Ok(WriteOutcome::Moved)
    } else {
        let moved = path::move_rows(store, outbox, &admitted).await;
        moved.map_err(|error| publish_failure(&error))
    };
    runs.iter()
        .map(|run| check_run(run).and(outcome.clone()))
        .collect()
}

/// Fails if the message has to wait, because the service has switched to the broker in the database, and an ordered
/// consumer of the subject may still have earlier events in its previous broker.
fn check_gate(gate: &SourceGate, message: &WireMessage) -> Result<(), PublishFailure> {
    let Some(consumer) = gate.holder_of(&message.subject) else {
        return Ok(());
    };
    let why = format!(
        "the ordered consumer `{consumer}` first gets the earlier events from its other broker. If this lasts, check \
         that this broker is available and the consumer is not paused, or stop the runtimes that use this broker"
    );
    Err(PublishFailure::new(FailureKind::Unavailable, why))
}

#[cfg_attr(
    not(feature = "testing"),
    allow(unused_variables, reason = "only a test can disconnect this broker")
)]
fn check_connected(store: &SeaOrm) -> Result<(), PublishFailure> {
    #[cfg(feature = "testing")]
    if store
        .inner
        .faults
        .disconnected
        .load(std::sync::atomic::Ordering::Relaxed)
    {
        let message = "a test has disconnected the broker";
        return Err(PublishFailure::new(FailureKind::Disconnected, message));
    }
    Ok(())
}

fn no_answer<T>() -> Result<T, PublishFailure> {
    let message = "the tokio runtime has ended, or the database driver panicked";
    Err(PublishFailure::new(FailureKind::Disconnected, message))
}

/// Converts the error of a batch. The error concerns the whole batch, so it never rejects a message.
fn publish_failure(error: &StoreError) -> PublishFailure {
    let kind = match error.kind() {
        StoreErrorKind::Unavailable | StoreErrorKind::Busy | StoreErrorKind::CommitUnknown => {
            FailureKind::Disconnected
        }
        _ => FailureKind::Unavailable,
    };
    let cause = std::error::Error::source(error).map(ToString::to_string);
    PublishFailure::new(kind, format!("{error}: {}", cause.unwrap_or_default()))
}
