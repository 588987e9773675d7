//! Moves the messages of an [`Input`] into the queue of their consumer. A lease chooses the process that does so.
//!
//! A crash between the commit and the acknowledgement moves messages twice. The inbox drops the copies.
//!
//! | state of the worker | the worker | leaves the state |
//! |---|---|---|
//! | standby | polls the lease | when it has acquired the lease |
//! | leader | compares if that is due (`lost_commits.rs`), receives a page, commits the page, acknowledges the page | for a [`TransferEnd`] or an error |

use std::{fmt, future::pending, time::Duration};

use outbox_core::{
    Backoff,
    broker::{BrokerError, BrokerErrorKind, BrokerInfo, ConsumerSpec},
    error::{StoreError, StoreErrorKind},
    foreign::{self, KeyFunctions},
    internal::Chain,
    store::{KnownOrigins, Lease, RelayStore},
};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use uuid::Uuid;

use super::{
    input::{Input, Received, ReceivedPage},
    lost_commits::{self, Recovery},
    problems::IngestProblems,
};
use crate::{
    SeaOrm,
    db::error::is_untranslatable,
    outbox::lease,
    process::position,
    queue::{self, TransferredPage},
    store::Renewal,
    task::{detach, spawn},
};

const LEASE_LENGTH: Duration = Duration::from_secs(10);
/// The time between two checks of a standby whether the lease is free.
const STANDBY_POLL: Duration = Duration::from_secs(1);
/// The time for which a stop waits for the broker and the database.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The letters whose messages a new durable delivers in vain. A letter that a move has copied still needs its message in the queue.
const OPEN_LETTERS: &str = "state IN ('dead', 'replaying') AND COALESCE(blocking_seq, 0) >= 0";

const RETRY: Backoff = Backoff::exponential(Duration::from_millis(100), Duration::from_secs(2));

/// The transfer of one consumer in this process.
pub(super) struct Transfer {
    store: SeaOrm,
    /// The worker while it is not running. It is `None` while the task owns the worker, and after the input has ended.
    idle: Option<TransferWorker>,
    task: Option<AbortOnDropHandle<WorkerExit>>,
    stop: CancellationToken,
}

/// The result of a worker's task. The task returns the worker, so that the transfer can start it again.
struct WorkerExit {
    worker: TransferWorker,
    result: Result<TransferEnd, BrokerError>,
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
        problems: &IngestProblems,
        input: impl Input,
        recovery: Recovery,
    ) -> Self {
        let queue = store.service.qualify(&spec.name);
        let worker = TransferWorker {
            store: store.clone(),
            consumer: spec.name.clone(),
            keys: spec.keys.clone(),
            lease_name: queue::transfer_lease(&queue, broker),
            queue,
            problems: problems.clone(),
            input: Box::new(input),
            recovery,
        };
        Self {
            store: store.clone(),
            idle: Some(worker),
            task: None,
            stop: CancellationToken::new(),
        }
    }

    /// Starts the worker if it is not running, and returns its next error.
    ///
    /// The worker has its own task, so it keeps moving messages when this future is dropped.
    pub(super) async fn run_until_error(&mut self) -> BrokerError {
        loop {
            if let Some(worker) = self.idle.take() {
                self.stop = CancellationToken::new();
                let running = spawn(worker.run(self.stop.clone()));
                self.task = Some(AbortOnDropHandle::new(running));
            }
            let Some(task) = &mut self.task else {
                return pending().await;
            };
            let joined = task.await;
            self.task = None;
            let Ok(WorkerExit { worker, result }) = joined else {
                let message = "moving messages into a queue in the database ended unexpectedly";
                return BrokerError::new(BrokerErrorKind::Unavailable, message);
            };
            match result {
                Ok(TransferEnd::Finished) => {}
                Ok(TransferEnd::Interrupted | TransferEnd::Stalled) => self.idle = Some(worker),
                Err(error) => {
                    self.idle = Some(worker);
                    return error;
                }
            }
        }
    }

    /// Stops the worker, which returns its unmoved messages to the broker and releases the lease.
    pub(super) async fn stop(&mut self) {
        self.stop.cancel();
        if let Some(task) = &mut self.task
            && let Ok(ended) = timeout(STOP_TIMEOUT, task).await
        {
            self.task = None;
            self.idle = ended.ok().map(|exit| exit.worker);
        }
    }
}

impl Drop for Transfer {
    /// Lets a worker that has outlasted [`Transfer::stop`] finish in the background, so that it still releases its lease.
    fn drop(&mut self) {
        if self.stop.is_cancelled()
            && let Some(task) = self.task.take()
            && let Ok(runtime) = Handle::try_current()
        {
            let ending = async { timeout(LEASE_LENGTH, task).await.is_ok() };
            detach(&runtime, self.store.inner.background.track(ending));
        }
    }
}

/// The reason why a worker is no longer the leader.
enum TransferEnd {
    /// The worker has lost the lease, or was stopped.
    Interrupted,
    /// The input cannot reach its broker.
    Stalled,
    /// The input has no further messages, and will get none.
    Finished,
}

struct TransferWorker {
    store: SeaOrm,
    consumer: String,
    keys: KeyFunctions,
    queue: String,
    lease_name: String,
    problems: IngestProblems,
    input: Box<dyn Input>,
    recovery: Recovery,
}

impl TransferWorker {
    /// Alternates between standby and leader, until a stop, an error, or the end of the input.
    async fn run(mut self, stop: CancellationToken) -> WorkerExit {
        loop {
            match self.lead(&stop).await {
                Ok(TransferEnd::Interrupted) if !stop.is_cancelled() => {}
                Ok(TransferEnd::Stalled) => {
                    // The pause lets a standby that can reach the broker acquire the lease first.
                    stop.run_until_cancelled(sleep(STANDBY_POLL * 3)).await;
                }
                result => {
                    return WorkerExit {
                        worker: self,
                        result,
                    };
                }
            }
        }
    }

    /// Waits for the lease, and moves messages while this process holds the lease.
    async fn lead(&mut self, stop: &CancellationToken) -> Result<TransferEnd, BrokerError> {
        let acquired = acquire_lease(&self.store, &self.queue, &self.lease_name, stop).await;
        let Some(lease) = acquired.map_err(|error| self.transfer_error(error))? else {
            return Ok(TransferEnd::Interrupted);
        };
        let ended = self.transfer(&lease, stop).await;
        self.input.close().await;
        if let Err(error) = self.store.release(&lease).await {
            tracing::debug!(
                consumer = self.consumer,
                %error,
                "the lease of a transfer could not be released; another process takes over when it expires"
            );
        }
        ended
    }

    /// Moves one page after the other. A page is acknowledged only after its commit, so a crash loses no message.
    async fn transfer(
        &mut self,
        lease: &Lease,
        stop: &CancellationToken,
    ) -> Result<TransferEnd, BrokerError> {
        let comparer = self.recovery.comparer();
        let mut must_compare = true;
        let max = self.input.page_size();
        let mut known = None;
        let mut stored_position = None;
        let error = loop {
            if let Some(comparer) = comparer
                .as_ref()
                .filter(|comparer| std::mem::take(&mut must_compare) || comparer.is_due())
            {
                tokio::select! {
                    biased;
                    () = stop.cancelled() => return Ok(TransferEnd::Interrupted),
                    compared = lost_commits::compare(&**comparer, &self.store, &self.queue) => compared?,
                    error = keep_renewing(&self.store, lease) => break error,
                }
            }
            let received = tokio::select! {
                biased;
                () = stop.cancelled() => return Ok(TransferEnd::Interrupted),
                received = self.input.receive(max) => received?,
                error = keep_renewing(&self.store, lease) => break error,
            };
            let mut page = match received {
                Received::Page(page) => page,
                Received::Stalled => return Ok(TransferEnd::Stalled),
                Received::Ended => return Ok(TransferEnd::Finished),
                Received::LostCommits(count) => {
                    self.recovery
                        .begin(&self.store, &self.consumer, count)
                        .await?;
                    return Ok(TransferEnd::Interrupted);
                }
            };
            if let Err(error) = self.prepare(&mut page, &mut known).await {
                break error;
            }
            let position = self
                .input
                .position()
                .filter(|position| stored_position.as_ref() != Some(position));
            let stored = match (page.messages.as_slice(), &position) {
                ([], None) if page.caught_up => lease::renew_caught_up(&self.store, lease)
                    .await
                    .map(|()| None),
                ([], None) => self.store.renew(lease).await.map(|()| None),
                _ => {
                    self.store_page(&mut page, position.as_deref(), lease, stop)
                        .await
                }
            };
            match stored {
                Ok(None) => stored_position = position.or(stored_position),
                Ok(Some(lost)) => {
                    self.recovery
                        .begin(&self.store, &self.consumer, lost)
                        .await?;
                    // The comparison needs the lease, and a standby may not know of the loss.
                    self.input.close().await;
                    must_compare = true;
                    continue;
                }
                Err(error) => break error,
            }
            self.input.ack().await;
        };
        match error.kind() {
            StoreErrorKind::Fenced => Ok(TransferEnd::Interrupted),
            _ => Err(self.transfer_error(error)),
        }
    }

    /// Drops the messages of a new durable that the consumer already has, and completes the others. `known` lasts while the
    /// durable delivers old messages.
    #[allow(clippy::needless_pass_by_ref_mut, reason = "an input is not `Sync`")]
    async fn prepare(
        &mut self,
        page: &mut ReceivedPage,
        known: &mut Option<KnownOrigins>,
    ) -> Result<(), StoreError> {
        *known = match (self.input.reads_again(), known.take()) {
            (false, _) => None,
            (true, Some(known)) => Some(known),
            (true, None) => {
                Some(position::known_origins(&self.store, &self.consumer, 0, OPEN_LETTERS).await?)
            }
        };
        if let Some(known) = known {
            page.messages.retain(|(_, origin)| !known.contains(origin));
        }
        // A message of another system gets its id and its ordering key here, because the queue needs both.
        for (message, origin) in &mut page.messages {
            foreign::normalize(message, origin);
            self.keys.apply(message, origin);
        }
        Ok(())
    }

    /// Commits a page to the queue, and retries after an error for as long as this process holds the lease. Returns the
    /// number of lost messages instead, if the queue lacks earlier pages.
    ///
    /// The page is not returned to the broker after an error. Each return would count as a delivery, and a broker can
    /// limit the deliveries of a message.
    #[allow(clippy::needless_pass_by_ref_mut, reason = "an input is not `Sync`")]
    async fn store_page(
        &mut self,
        page: &mut ReceivedPage,
        position: Option<&str>,
        lease: &Lease,
        stop: &CancellationToken,
    ) -> Result<Option<u64>, StoreError> {
        let renewal = if page.caught_up {
            Renewal::CaughtUp
        } else {
            Renewal::Plain
        };
        let mut failures = 0;
        let result = loop {
            let messages = &page.messages;
            let appended = queue::append_transferred(
                &self.store,
                &self.queue,
                TransferredPage { messages, position },
                lease,
                renewal,
            );
            let error = match appended.await {
                Err(error) if error.kind() != StoreErrorKind::Fenced => error,
                result => break result,
            };
            if is_untranslatable(&error) {
                queue::to_ascii(&mut page.messages);
            }
            let text = Chain(&error).to_string();
            if failures == 0 {
                tracing::warn!(
                    consumer = self.consumer,
                    error = text,
                    "messages cannot be stored in the consumer's queue; trying again"
                );
            }
            self.problems.set_transfer_problem(Some(text));
            failures += 1;
            // An error of this renewal can be ignored, because the next insert finds out whether the lease is lost.
            let _ = self.store.renew(lease).await;
            // Retrying cannot help if the queue was deleted, because only a new subscription creates the queue again.
            if matches!(queue::exists(&self.store, &self.consumer).await, Ok(false)) {
                break Err(error);
            }
            let paused = stop.run_until_cancelled(sleep(RETRY.delay(failures))).await;
            if paused.is_none() {
                break Err(error);
            }
        };
        self.problems.set_transfer_problem(None);
        result
    }

    fn transfer_error(&self, error: StoreError) -> BrokerError {
        let message = format!(
            "the messages of consumer `{}` cannot be moved into its queue in the database",
            self.consumer
        );
        BrokerError::new(BrokerErrorKind::Unavailable, message).with_source(error)
    }
}

/// Renews the lease periodically while the input waits for messages. Returns only if a renewal fails.
async fn keep_renewing(store: &SeaOrm, lease: &Lease) -> StoreError {
    loop {
        sleep(LEASE_LENGTH / 2).await;
        if let Err(error) = store.renew(lease).await {
            return error;
        }
    }
}

/// Waits until the queue has finished its backfill from the database's stream, and then until this process acquires
/// the lease. Returns `None` after a stop.
///
/// A stop interrupts only the pauses, never a statement. A cancelled statement could still acquire the lease, and no
/// process would release it.
async fn acquire_lease(
    store: &SeaOrm,
    queue: &str,
    name: &str,
    stop: &CancellationToken,
) -> Result<Option<Lease>, StoreError> {
    while !stop.is_cancelled() && queue::is_backfilling(store, queue).await? {
        stop.run_until_cancelled(sleep(STANDBY_POLL / 5)).await;
    }
    let target = name.to_owned();
    let owner = Uuid::new_v4();
    let mut read_at = Instant::now();
    while !stop.is_cancelled() {
        let status = lease::read_status(store, name, read_at).await?;
        read_at = status.read_at;
        if !status.is_taken && lease::acquire(store, &target, owner, LEASE_LENGTH).await? {
            return Ok(Some(Lease {
                target,
                owner,
                length: LEASE_LENGTH,
                per_minute: 0,
                first_seq: 0,
            }));
        }
        stop.run_until_cancelled(sleep_until(read_at + STANDBY_POLL))
            .await;
    }
    Ok(None)
}
