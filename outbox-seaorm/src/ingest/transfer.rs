//! Moves the messages of an [`Input`] into the queue of their consumer. A lease chooses the process that does so.
//!
//! A crash between the commit and the acknowledgement moves messages twice. The inbox drops the copies.

use std::{fmt, future::pending, time::Duration};

use outbox_core::{
    Backoff,
    broker::{BrokerError, BrokerErrorKind, BrokerInfo, ConsumerSpec, StreamPosition, WireMessage},
    error::{StoreError, StoreErrorKind},
    foreign::{self, KeyFunctions},
    internal::Chain,
    store::{Lease, RelayStore},
};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use uuid::Uuid;

use super::{
    input::{Input, Received},
    problems::Problems,
};
use crate::{
    SeaOrm,
    db::{error::is_untranslatable, text::ascii},
    outbox::lease,
    queue,
    store::Renewal,
};

const LEASE: Duration = Duration::from_secs(10);
/// How often the other processes check whether the lease is free.
const STANDBY: Duration = Duration::from_secs(1);
/// How long a stop waits for the broker and the database.
const STOP: Duration = Duration::from_secs(1);

const RETRY: Backoff = Backoff::exponential(Duration::from_millis(100), Duration::from_secs(2));

/// The transfer of one consumer in this process.
pub(super) struct Transfer {
    /// `None` while the task has it, and after the input has ended.
    idle: Option<Worker>,
    task: Option<AbortOnDropHandle<(Worker, Result<End, BrokerError>)>>,
    stop: CancellationToken,
}

impl fmt::Debug for Transfer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transfer").finish_non_exhaustive()
    }
}

impl Transfer {
    pub(super) fn new(
        store: &SeaOrm,
        spec: &ConsumerSpec,
        broker: &BrokerInfo,
        problems: &Problems,
        input: impl Input,
    ) -> Self {
        let queue = store.service.qualify(&spec.name);
        let worker = Worker {
            store: store.clone(),
            consumer: spec.name.clone(),
            keys: spec.keys.clone(),
            lease: queue::transfer_lease(&queue, broker),
            queue,
            problems: problems.clone(),
            input: Box::new(input),
        };
        Self {
            idle: Some(worker),
            task: None,
            stop: CancellationToken::new(),
        }
    }

    /// Moves messages, and returns when that fails. The transfer goes on when this future is dropped.
    pub(super) async fn failed(&mut self) -> BrokerError {
        loop {
            if let Some(worker) = self.idle.take() {
                self.stop = CancellationToken::new();
                let running = tokio::spawn(worker.run(self.stop.clone()));
                self.task = Some(AbortOnDropHandle::new(running));
            }
            let Some(task) = &mut self.task else {
                return pending().await;
            };
            let ended = task.await;
            self.task = None;
            match ended {
                Ok((_, Ok(End::Finished))) => {}
                Ok((worker, ended)) => {
                    self.idle = Some(worker);
                    if let Err(error) = ended {
                        return error;
                    }
                }
                Err(_) => {
                    let message = "moving messages into a queue in the database ended unexpectedly";
                    return BrokerError::new(BrokerErrorKind::Unavailable, message);
                }
            }
        }
    }

    /// Returns the messages that were not moved, and releases the lease.
    pub(super) async fn stop(&mut self) {
        self.stop.cancel();
        if let Some(task) = &mut self.task
            && let Ok(ended) = timeout(STOP, task).await
        {
            self.task = None;
            self.idle = ended.ok().map(|(worker, _)| worker);
        }
    }
}

impl Drop for Transfer {
    /// If the stop has not waited for a slow database, the worker still releases its lease.
    fn drop(&mut self) {
        if self.stop.is_cancelled()
            && let Some(task) = self.task.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(async { timeout(LEASE, task).await.is_ok() });
        }
    }
}

/// Why a worker is no longer the leader.
#[derive(PartialEq, Eq)]
enum End {
    /// It has lost the lease, or was told to stop.
    Interrupted,
    Stalled,
    Finished,
}

struct Worker {
    store: SeaOrm,
    consumer: String,
    keys: KeyFunctions,
    queue: String,
    /// The name of its lease.
    lease: String,
    problems: Problems,
    input: Box<dyn Input>,
}

impl Worker {
    async fn run(mut self, stop: CancellationToken) -> (Self, Result<End, BrokerError>) {
        loop {
            match self.lead(&stop).await {
                Ok(End::Interrupted) if !stop.is_cancelled() => {}
                // The other processes get the first chance.
                Ok(End::Stalled) => drop(stop.run_until_cancelled(sleep(STANDBY * 3)).await),
                ended => return (self, ended),
            }
        }
    }

    /// Waits for the lease, and moves messages while it has the lease.
    async fn lead(&mut self, stop: &CancellationToken) -> Result<End, BrokerError> {
        let lease = take_lease(&self.store, &self.queue, &self.lease, stop).await;
        let Some(lease) = lease.map_err(|error| self.failed(error))? else {
            return Ok(End::Interrupted);
        };
        let ended = self.transfer(&lease, stop).await;
        self.input.close().await;
        if let Err(error) = self.store.release(&lease).await {
            tracing::debug!(consumer = self.consumer, %error, "the lease of a transfer could not be released; another process takes over when it expires");
        }
        ended
    }

    async fn transfer(
        &mut self,
        lease: &Lease,
        stop: &CancellationToken,
    ) -> Result<End, BrokerError> {
        let max = self.input.page_size();
        let error = loop {
            let received = tokio::select! {
                biased;
                () = stop.cancelled() => return Ok(End::Interrupted),
                received = self.input.receive(max) => received?,
                error = keep_renewing(&self.store, lease) => break error,
            };
            let (mut messages, caught_up) = match received {
                Received::Messages {
                    messages,
                    caught_up,
                } => (messages, caught_up),
                Received::Stalled => return Ok(End::Stalled),
                Received::Ended => return Ok(End::Finished),
            };
            // The queue needs their ids and ordering keys.
            for (message, origin) in &mut messages {
                foreign::normalize(message, origin);
                self.keys.apply(message, origin);
            }
            let stored = match messages.as_slice() {
                [] if caught_up => lease::renew_caught_up(&self.store, lease).await,
                [] => self.store.renew(lease).await,
                _ => self.add(&mut messages, lease, caught_up, stop).await,
            };
            if let Err(error) = stored {
                break error;
            }
            self.input.ack().await;
        };
        match error.kind() {
            StoreErrorKind::Fenced => Ok(End::Interrupted),
            _ => Err(self.failed(error)),
        }
    }

    /// Repeats a failed insert while this process has the lease. A redelivery would count towards the broker's delivery limit.
    #[allow(clippy::needless_pass_by_ref_mut, reason = "an input is not `Sync`")]
    async fn add(
        &mut self,
        messages: &mut [(WireMessage, StreamPosition)],
        lease: &Lease,
        caught_up: bool,
        stop: &CancellationToken,
    ) -> Result<(), StoreError> {
        let renewal = if caught_up {
            Renewal::CaughtUp
        } else {
            Renewal::Plain
        };
        let mut failures = 0;
        let result = loop {
            let error =
                match queue::append_transferred(&self.store, &self.queue, messages, lease, renewal)
                    .await
                {
                    Err(error) if error.kind() != StoreErrorKind::Fenced => error,
                    result => break result,
                };
            if is_untranslatable(&error) {
                messages
                    .iter_mut()
                    .for_each(|(message, _)| to_ascii(message));
            }
            let text = Chain(&error).to_string();
            if failures == 0 {
                tracing::warn!(
                    consumer = self.consumer,
                    error = text,
                    "messages cannot be stored in the consumer's queue; trying again"
                );
            }
            self.problems.set_of_transfer(Some(text));
            failures += 1;
            // The next insert finds out whether the lease is lost.
            let _ = self.store.renew(lease).await;
            // Only a new subscription creates a deleted queue again.
            let is_deleted = matches!(queue::exists(&self.store, &self.consumer).await, Ok(false));
            if is_deleted
                || stop
                    .run_until_cancelled(sleep(RETRY.delay(failures)))
                    .await
                    .is_none()
            {
                break Err(error);
            }
        };
        self.problems.set_of_transfer(None);
        result
    }

    fn failed(&self, error: StoreError) -> BrokerError {
        let message = format!(
            "the messages of consumer `{}` cannot be moved into its queue in the database",
            self.consumer
        );
        BrokerError::new(BrokerErrorKind::Unavailable, message).with_source(error)
    }
}

/// Lets a database of any encoding store a message. Otherwise one foreign header would stop the consumer.
fn to_ascii(message: &mut WireMessage) {
    let headers = message.headers.iter();
    message.headers = headers
        .map(|(name, value)| (ascii(name), ascii(value)))
        .collect();
    message.subject = ascii(&message.subject);
}

/// Keeps the lease while an input is slow.
async fn keep_renewing(store: &SeaOrm, lease: &Lease) -> StoreError {
    loop {
        sleep(LEASE / 2).await;
        if let Err(error) = store.renew(lease).await {
            return error;
        }
    }
}

/// Waits until the queue has its older messages from the database, and until no other process has the lease. `None` after a stop.
///
/// A stop interrupts only the pauses. A cancelled statement can still take the lease, and no process would release it.
async fn take_lease(
    store: &SeaOrm,
    queue: &str,
    name: &str,
    stop: &CancellationToken,
) -> Result<Option<Lease>, StoreError> {
    while !stop.is_cancelled() && queue::is_backfilling(store, queue).await? {
        stop.run_until_cancelled(sleep(STANDBY / 5)).await;
    }
    let (target, owner) = (name.to_owned(), Uuid::new_v4());
    let mut read_at = Instant::now();
    while !stop.is_cancelled() {
        let is_taken;
        (is_taken, read_at) = lease::is_taken(store, name, read_at).await?;
        if !is_taken && lease::acquire(store, &target, owner, LEASE).await? {
            return Ok(Some(Lease {
                target,
                owner,
                length: LEASE,
                per_minute: 0,
                first_seq: 0,
            }));
        }
        stop.run_until_cancelled(sleep_until(read_at + STANDBY))
            .await;
    }
    Ok(None)
}
