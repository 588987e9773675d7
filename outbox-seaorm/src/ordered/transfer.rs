//! Moves the messages of an ordered consumer from its broker into its queue, in the order of their stream.
//!
//! One process does so at a time, chosen by a lease. A broker delivers messages in order, but those that another process has
//! received and not acknowledged come again later. So messages are moved only when this process holds all that are delivered
//! and not acknowledged. After a crash, it waits for the others until the ack wait has passed.
//!
//! A crash between the commit and the acknowledgement moves messages twice. The inbox knows the second ones.

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures_util::future::join_all;
use outbox_core::{
    broker::{
        BrokerError, BrokerErrorKind, ConsumerSpec, Delivered, DeliveryHandle, Pending,
        Subscription,
    },
    error::{StoreError, StoreErrorKind},
    store::{Lease, LeaseStore},
};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use uuid::Uuid;

use crate::{SeaOrm, outbox, queue};

const LEASE: Duration = Duration::from_secs(10);
/// How often the other processes look whether the lease is free.
const STANDBY: Duration = Duration::from_secs(1);
/// Messages that are moved with one transaction.
const MESSAGES: usize = 100;
/// The pause before the next look for messages that another process has received and not acknowledged.
const MISSING: Duration = Duration::from_millis(100);
/// How long a stop waits for the broker and the database.
const STOP: Duration = Duration::from_secs(1);

/// The transfer of one consumer in this process.
pub(super) struct Transfer<S: Subscription> {
    /// `None` while the task has it.
    idle: Option<Mover<S>>,
    task: Option<AbortOnDropHandle<(Mover<S>, Option<BrokerError>)>>,
    stop: CancellationToken,
    pending: Arc<Mutex<Pending>>,
}

impl<S: Subscription> fmt::Debug for Transfer<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transfer")
            .field("pending", &self.pending)
            .finish_non_exhaustive()
    }
}

impl<S: Subscription> Transfer<S> {
    pub(super) fn new(store: &SeaOrm, source: S, spec: &ConsumerSpec) -> Self {
        let pending = Arc::<Mutex<Pending>>::default();
        let mover = Mover {
            store: store.clone(),
            consumer: spec.name.clone(),
            ack_wait: spec.ack_wait,
            source,
            held: Vec::new(),
            answered: Instant::now(),
            pending: Arc::clone(&pending),
        };
        Self {
            idle: Some(mover),
            task: None,
            stop: CancellationToken::new(),
            pending,
        }
    }

    /// What the broker last told this process. Nothing while another one moves the messages.
    pub(super) fn pending(&self) -> Pending {
        *self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Moves messages, and returns when that fails. The transfer goes on when this future is dropped.
    pub(super) async fn failed(&mut self) -> BrokerError {
        loop {
            if let Some(mover) = self.idle.take() {
                self.stop = CancellationToken::new();
                let running = tokio::spawn(mover.run(self.stop.clone()));
                self.task = Some(AbortOnDropHandle::new(running));
            }
            let ended = match &mut self.task {
                Some(task) => task.await.ok(),
                None => None,
            };
            self.task = None;
            let Some((mover, error)) = ended else {
                let message = "moving the messages of an ordered consumer ended unexpectedly";
                return BrokerError::new(BrokerErrorKind::Unavailable, message);
            };
            self.idle = Some(mover);
            if let Some(error) = error {
                return error;
            }
        }
    }

    /// Hands back what was not moved, and lets another process go on.
    pub(super) async fn stop(&mut self) {
        self.stop.cancel();
        if let Some(task) = &mut self.task
            && let Ok(ended) = timeout(STOP, task).await
        {
            self.task = None;
            self.idle = ended.ok().map(|(mover, _)| mover);
        }
    }
}

/// Moves messages while it has the lease.
struct Mover<S: Subscription> {
    store: SeaOrm,
    consumer: String,
    ack_wait: Duration,
    source: S,
    /// Messages that were received and are not moved.
    held: Vec<Delivered<S::Handle>>,
    /// When the broker last answered.
    answered: Instant,
    pending: Arc<Mutex<Pending>>,
}

impl<S: Subscription> Mover<S> {
    async fn run(mut self, stop: CancellationToken) -> (Self, Option<BrokerError>) {
        let mut error = None;
        while error.is_none() && !stop.is_cancelled() {
            error = self.lead(&stop).await.err();
            if error.is_none() && self.is_cut_off() {
                // The other processes get the first chance.
                stop.run_until_cancelled(sleep(STANDBY * 3)).await;
            }
        }
        (self, error)
    }

    /// Waits for the lease, and moves messages until it is lost.
    async fn lead(&mut self, stop: &CancellationToken) -> Result<(), BrokerError> {
        let lease = tokio::select! {
            lease = take_lease(self.store.clone(), lease_name(&self.consumer)) => lease,
            () = stop.cancelled() => return Ok(()),
        };
        let lease = lease.map_err(|error| self.failed(error))?;
        let ended = self.transfer(&lease, stop).await;
        let mut rest = self.source.close().await;
        rest.append(&mut self.held);
        join_all(
            rest.iter()
                .map(|delivered| delivered.handle.nak(Duration::ZERO)),
        )
        .await;
        self.tell(Pending::default());
        if let Err(error) = self.store.release(&lease).await {
            tracing::debug!(consumer = self.consumer, %error, "the lease of an ordered consumer could not be released; another process takes over when it expires");
        }
        ended
    }

    async fn transfer(
        &mut self,
        lease: &Lease,
        stop: &CancellationToken,
    ) -> Result<(), BrokerError> {
        let renewal = LEASE.min(self.ack_wait) / 3;
        self.answered = Instant::now();
        let (mut renewed, mut moved) = (Instant::now(), Instant::now());
        loop {
            let has_all = tokio::select! {
                has_all = self.receive() => has_all?,
                () = sleep_until(renewed + renewal) => false,
                () = stop.cancelled() => return Ok(()),
            };
            let kept = if has_all {
                self.store(lease).await
            } else if renewed.elapsed() >= renewal {
                let held = self.held.iter();
                join_all(held.map(|delivered| delivered.handle.in_progress())).await;
                self.store.renew(lease).await
            } else {
                continue;
            };
            match kept {
                Ok(()) => renewed = Instant::now(),
                Err(error) if error.kind() == StoreErrorKind::Fenced => return Ok(()),
                Err(error) => return Err(self.failed(error)),
            }
            // A pull waits for a lost connection without an error.
            if self.answered.elapsed() > LEASE / 3 {
                stop.run_until_cancelled(timeout(LEASE / 3, self.ask_broker()))
                    .await;
            }
            if self.is_cut_off() {
                tracing::warn!(
                    consumer = self.consumer,
                    "the broker does not answer; another process can take over the ordered consumer"
                );
                return Ok(());
            }
            if self.held.is_empty() {
                moved = Instant::now();
            } else if moved.elapsed() > self.ack_wait * 2 {
                tracing::warn!(
                    consumer = self.consumer,
                    "the ordered consumer waits, because another process has messages that it has not acknowledged: stop the \
                     processes that run this consumer without `.ordered()`"
                );
                return Ok(());
            }
        }
    }

    /// Receives what waits. Returns whether all messages are held that are delivered and not acknowledged.
    async fn receive(&mut self) -> Result<bool, BrokerError> {
        if self.held.is_empty() {
            self.held = self.source.pull(1).await?;
        }
        let room = MESSAGES.saturating_sub(self.held.len());
        if room > 0 {
            let more = self.source.pull_waiting(room).await?;
            self.hold(more);
        }
        // A broker that is away does not stop the handling of what is in the queue.
        if let Some(pending) = self.ask_broker().await
            && pending.unsettled <= self.held.len() as u64
        {
            return Ok(true);
        }
        sleep(MISSING).await;
        // Redeliveries come first. New messages would only fill the memory while others are missing.
        let mut demand = 1;
        loop {
            let (before, more) = (self.held.len(), self.source.pull_waiting(demand).await?);
            let has_new = more.iter().any(|delivered| delivered.deliveries == 1);
            self.hold(more);
            if has_new || self.held.len() == before {
                return Ok(false);
            }
            demand = MESSAGES.min(demand * 2);
        }
    }

    async fn ask_broker(&mut self) -> Option<Pending> {
        let pending = self.source.pending().await.ok()?;
        self.answered = Instant::now();
        self.tell(pending);
        Some(pending)
    }

    fn is_cut_off(&self) -> bool {
        self.answered.elapsed() > LEASE
    }

    fn tell(&self, pending: Pending) {
        *self.pending.lock().unwrap_or_else(PoisonError::into_inner) = pending;
    }

    fn hold(&mut self, deliveries: Vec<Delivered<S::Handle>>) {
        for delivered in deliveries {
            // It comes again if it has been held for long.
            let same = |held: &Delivered<_>| held.origin == delivered.origin;
            match self.held.iter().position(same) {
                Some(place) => self.held[place] = delivered,
                None => self.held.push(delivered),
            }
        }
    }

    /// Moves the messages that are held.
    async fn store(&mut self, lease: &Lease) -> Result<(), StoreError> {
        self.held.sort_by_key(|delivered| delivered.origin.sequence);
        while !self.held.is_empty() {
            let next = &self.held[..self.held.len().min(MESSAGES)];
            let messages = next.iter();
            let messages: Vec<_> = messages
                .map(|delivered| (&delivered.message, &delivered.origin))
                .collect();
            queue::add(&self.store, &self.consumer, &messages, lease).await?;
            let confirmed = join_all(next.iter().map(|delivered| delivered.handle.ack())).await;
            for error in confirmed.into_iter().filter_map(Result::err) {
                tracing::debug!(consumer = self.consumer, %error, "a message is moved twice; the inbox knows the second one");
            }
            self.held.drain(..messages.len());
        }
        Ok(())
    }

    fn failed(&self, error: StoreError) -> BrokerError {
        let message = format!(
            "the messages of the ordered consumer `{}` cannot be moved into its queue in the database",
            self.consumer
        );
        BrokerError::new(BrokerErrorKind::Unavailable, message).with_source(error)
    }
}

/// Waits until no other process has the lease.
async fn take_lease(store: SeaOrm, target: String) -> Result<Lease, StoreError> {
    let owner = Uuid::new_v4();
    while !outbox::take_lease(&store, &target, owner, LEASE).await? {
        sleep(STANDBY).await;
    }
    Ok(Lease {
        target,
        owner,
        length: LEASE,
        per_minute: 0,
    })
}

/// The lease's name: at most 64 characters.
fn lease_name(consumer: &str) -> String {
    let name = format!("consumer {consumer}");
    if name.chars().count() <= 64 {
        return name;
    }
    format!("consumer {:016x}", queue::hash(&[consumer]))
}
