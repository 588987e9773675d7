//! The publishing side of the broker in the database. It collects messages, so that many share one commit.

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
    db::{batches::Batches, tables::Table},
};

/// The most requests of one commit.
const REQUESTS: usize = 1000;

/// The time from the start of a commit with so many requests to the start of the next one.
///
/// A commit costs the server as much as dozens of messages. Above 500 requests per second, the interval grows to 20 ms. Below that
/// rate, it shrinks to nothing. A backlog fills its commits without a pause.
const fn interval(requests: usize) -> Duration {
    Duration::from_millis(match requests {
        0..2 | 256.. => 0,
        2..10 => 2 * requests as u64,
        10..256 => 20,
    })
}

type Answer<T> = Result<T, PublishFailure>;

/// Stores messages whose rows its caller deletes. A relay of the same database uses a [`RowWriter`] instead.
#[derive(Debug)]
pub(super) struct DatabasePublisher {
    store: SeaOrm,
    gate: Arc<Mutex<SourceGate>>,
    messages: Batches<WireMessage, Answer<PublishAck>>,
}

impl DatabasePublisher {
    pub(super) fn new(store: &SeaOrm) -> Self {
        let gate = Arc::<Mutex<SourceGate>>::default();
        let shared = (store.clone(), Arc::clone(&gate));
        let messages = Batches::paced(REQUESTS, interval, move |messages| {
            let (store, gate) = shared.clone();
            async move { publish(&store, &mut *gate.lock().await, messages).await }
        });
        Self {
            store: store.clone(),
            gate,
            messages,
        }
    }
}

impl Publisher for DatabasePublisher {
    fn publish(&self, message: WireMessage) -> BoxFuture<'static, Answer<PublishAck>> {
        let messages = self.messages.clone();
        let connected = check_connected(&self.store);
        Box::pin(async move {
            connected?;
            subject::validate(&message.subject)
                .map_err(|error| PublishFailure::new(FailureKind::Rejected, error.to_string()))?;
            messages.ask(message).await.unwrap_or_else(no_answer)
        })
    }

    fn connection(&self) -> Option<u64> {
        check_connected(&self.store).is_ok().then_some(1)
    }
}

/// Moves the rows of one outbox into the queues.
struct RowWriter {
    store: SeaOrm,
    runs: Batches<Vec<EncodedRow>, Answer<WriteOutcome>>,
}

/// The writer for the outbox of `target`, if `publisher` belongs to the broker of `store`.
pub(crate) fn writer(
    store: &SeaOrm,
    target: &str,
    publisher: &dyn Publisher,
) -> Option<Arc<dyn QueueWriter>> {
    let publisher = (publisher as &dyn Any).downcast_ref::<DatabasePublisher>()?;
    if !Arc::ptr_eq(&publisher.store.inner, &store.inner) {
        return None;
    }
    let outbox = store.tables().outbox(target)?;
    let shared = (store.clone(), Arc::clone(&publisher.gate), outbox.clone());
    let runs = Batches::paced(REQUESTS, interval, move |runs| {
        let (store, gate, outbox) = shared.clone();
        async move { write(&store, &mut *gate.lock().await, &outbox, runs).await }
    });
    Some(Arc::new(RowWriter {
        store: store.clone(),
        runs,
    }))
}

impl QueueWriter for RowWriter {
    fn write(&self, rows: Vec<EncodedRow>) -> BoxFuture<'static, Answer<WriteOutcome>> {
        let runs = self.runs.clone();
        let connected = check_connected(&self.store);
        Box::pin(async move {
            connected?;
            runs.ask(rows).await.unwrap_or_else(no_answer)
        })
    }
}

/// Stores the messages that `gate` lets pass. Returns an answer for each message.
async fn publish(
    store: &SeaOrm,
    gate: &mut SourceGate,
    messages: Vec<WireMessage>,
) -> Vec<Answer<PublishAck>> {
    let stored = async {
        gate.refresh(store).await?;
        let passing = Vec::from_iter(
            messages
                .iter()
                .filter(|message| pass(gate, message).is_ok()),
        );
        match passing.is_empty() {
            true => Ok(0),
            false => enqueue::store_messages(store, &passing).await,
        }
    };
    let mut sequence = match stored.await {
        Ok(before_first) => before_first.cast_unsigned(),
        Err(error) => return vec![Err(failure(&error)); messages.len()],
    };
    let answer = |message| {
        pass(gate, message)?;
        sequence += 1;
        Ok(PublishAck {
            stream: STREAM.into(),
            sequence,
            duplicate: false,
        })
    };
    messages.iter().map(answer).collect()
}

/// Moves the runs that `gate` lets pass. Returns an answer for each run.
async fn write(
    store: &SeaOrm,
    gate: &mut SourceGate,
    outbox: &Table,
    runs: Vec<Vec<EncodedRow>>,
) -> Vec<Answer<WriteOutcome>> {
    if let Err(error) = gate.refresh(store).await {
        return vec![Err(failure(&error)); runs.len()];
    }
    let pass_run = |run: &Vec<EncodedRow>| run.iter().try_for_each(|row| pass(gate, &row.message));
    let passing = Vec::from_iter(runs.iter().filter(|run| pass_run(run).is_ok()).flatten());
    let outcome = match passing.is_empty() {
        true => Ok(WriteOutcome::Moved),
        false => path::move_rows(store, outbox, &passing).await,
    };
    let outcome = outcome.map_err(|error| failure(&error));
    runs.iter()
        .map(|run| pass_run(run).and(outcome.clone()))
        .collect()
}

fn pass(gate: &SourceGate, message: &WireMessage) -> Answer<()> {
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
fn check_connected(store: &SeaOrm) -> Answer<()> {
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

fn no_answer<T>() -> Answer<T> {
    let message = "the tokio runtime has ended, or the database driver panicked";
    Err(PublishFailure::new(FailureKind::Disconnected, message))
}

fn failure(error: &StoreError) -> PublishFailure {
    let kind = match error.kind() {
        StoreErrorKind::Unavailable | StoreErrorKind::Busy | StoreErrorKind::CommitUnknown => {
            FailureKind::Disconnected
        }
        _ => FailureKind::Unavailable,
    };
    let cause = std::error::Error::source(error).map(ToString::to_string);
    PublishFailure::new(kind, format!("{error}: {}", cause.unwrap_or_default()))
}
