//! The subscription of a consumer to its queue.

use std::{future::pending, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use outbox_core::{
    broker::{BrokerError, ConsumerBacklog, Delivered, Subscription, WireMessage},
    error::StoreError,
};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    fetch::{Demand, Fetched},
    idle::{Idle, poll_interval},
    ordering::chain,
    path, repair,
    settle::{QueueDelivery, Settling},
};
use crate::{
    notify::ListenerTask,
    queue::{consumer_queue::Queue, error::broker_error, progress},
    state::{
        poll_rate::Poller,
        prefetch::{ClaimedFor, DeliveryOrder, PrefetchBuffer},
        stored::ClaimedMessage,
    },
};

/// How often messages that are not pulled are looked for.
const RETURN: Duration = Duration::from_secs(1);
/// The pause after another process was quicker.
const PAUSE: Duration = Duration::from_millis(20);
/// After so many fetches that had room only for redeliveries, one fetch takes only new messages.
const MAX_STARVED: u8 = 2;

/// The messages of one queue.
#[derive(Debug)]
pub(crate) struct QueueSubscription {
    queue: Queue,
    settling: Settling,
    ready: Arc<PrefetchBuffer>,
    /// More messages wait in the queue.
    more: bool,
    /// How many fetches in a row had room only for redeliveries.
    starved: u8,
    /// Runs in its own task. Inside `pull`, a dropped pull would lose the fetched messages and close the connection.
    fetching: Option<JoinHandle<Result<Looked, StoreError>>>,
    /// The running fetch may bring more than was asked for. The rest is kept for later pulls.
    ahead: bool,
    /// Changes when the queues may have new messages.
    changes: watch::Receiver<Option<Instant>>,
    /// Changes when a notification names this queue.
    wakes: watch::Receiver<()>,
    /// While this is set, the queue shares its polls with the other queues.
    idle: Option<Idle>,
    /// Gives messages back that are not pulled, for example since all handlers are busy.
    _returning: AbortOnDropHandle<()>,
    _repairing: AbortOnDropHandle<()>,
    /// Receives the notifications of other processes.
    _listener: Option<Arc<ListenerTask>>,
    next_look: Instant,
}

/// The result of a look into the queue.
#[derive(Debug)]
struct Looked {
    more: bool,
    starved: bool,
    idle: Option<Idle>,
    next_look: Instant,
}

impl Looked {
    const fn nothing(idle: Option<Idle>, next_look: Instant) -> Self {
        Self {
            more: false,
            starved: false,
            idle,
            next_look,
        }
    }
}

impl QueueSubscription {
    pub(crate) fn new(queue: Queue) -> Self {
        let store = queue.store.clone();
        let ready = store.inner.subscriptions.add(
            &queue.name,
            queue.ack_wait,
            queue
                .order
                .map_or(DeliveryOrder::Unordered, |_| DeliveryOrder::ByKey),
        );
        Self {
            settling: queue.settling(),
            _returning: AbortOnDropHandle::new(tokio::spawn({
                let (queue, ready) = (queue.clone(), Arc::clone(&ready));
                async move {
                    loop {
                        sleep(RETURN).await;
                        queue.return_soon(ready.remove_stale());
                    }
                }
            })),
            _repairing: AbortOnDropHandle::new(tokio::spawn(repair::run(queue.clone()))),
            wakes: ready.wakes.subscribe(),
            idle: None,
            ready,
            queue,
            more: false,
            starved: 0,
            fetching: None,
            ahead: false,
            changes: store.inner.subscriptions.changes(),
            _listener: store.listener(),
            next_look: Instant::now(),
        }
    }

    /// Messages that are there, up to `demand`. None if none arrives before `end`.
    async fn next(
        &mut self,
        demand: usize,
        end: Option<Instant>,
    ) -> Result<Vec<Delivered>, BrokerError> {
        self.ready.begin_pull(demand);
        loop {
            if self.fetching.as_ref().is_some_and(JoinHandle::is_finished) {
                let looked = finished(&mut self.fetching).await;
                self.looked(looked).map_err(broker_error)?;
            }
            self.queue.return_soon(self.ready.remove_stale());
            let in_time = end.is_none_or(|end| Instant::now() < end);
            if self.fetching.is_none() && in_time && self.needs_more() {
                self.start_fetching(demand);
            }
            let fetching = self.fetching.is_some();
            // Otherwise the messages that are being fetched would lie here until the next pull.
            if !fetching || self.ahead {
                let messages = self.ready.take(demand);
                if !messages.is_empty() {
                    return Ok(self.deliver(messages));
                }
            }
            let until = end.map_or(self.next_look, |end| end.min(self.next_look));
            tokio::select! {
                looked = finished(&mut self.fetching) => self.looked(looked).map_err(broker_error)?,
                () = self.ready.added() => {}
                _ = self.changes.changed(), if !fetching => self.next_look = Instant::now(),
                _ = self.wakes.changed(), if !fetching => {
                    self.next_look = Instant::now();
                    self.idle = None;
                }
                () = sleep_until(until), if !fetching => {
                    if end.is_some_and(|end| Instant::now() >= end) {
                        return Ok(self.deliver(self.ready.close()));
                    }
                }
            }
        }
    }

    fn deliver(&self, messages: Vec<ClaimedMessage>) -> Vec<Delivered> {
        #[cfg(feature = "testing")]
        let messages = self.reordered(messages);
        let chain = |message: &WireMessage| {
            let ordered = self.queue.order.is_some();
            ordered.then(|| chain(&self.queue.name, message)).flatten()
        };
        let deliver = |ClaimedMessage {
                           seq,
                           deliveries,
                           stored,
                           in_flight,
                       }| Delivered {
            handle: Box::new(QueueDelivery::new(
                self.queue.clone(),
                self.settling.clone(),
                seq,
                chain(&stored.message),
                stored.replay,
                in_flight,
            )),
            message: stored.message,
            origin: stored.origin,
            deliveries,
            replay: stored.replay,
        };
        messages.into_iter().map(deliver).collect()
    }

    /// Returns each message to the queue at its first delivery, so that later ones overtake it. In an ordered queue, it blocks its key meanwhile.
    #[cfg(feature = "testing")]
    fn reordered(&self, mut messages: Vec<ClaimedMessage>) -> Vec<ClaimedMessage> {
        let faults = &self.queue.store.inner.faults;
        if faults.reorder.load(std::sync::atomic::Ordering::Relaxed) {
            for ClaimedMessage { seq, in_flight, .. } in
                messages.extract_if(.., |message| message.is_first_delivery())
            {
                let (queue, delay) = (self.queue.clone(), faults.reorder_delay());
                tokio::spawn(async move {
                    let _in_flight = in_flight;
                    queue.give_back(&[seq], delay).await
                });
            }
        }
        messages
    }

    fn needs_more(&self) -> bool {
        if self.ready.is_empty() {
            Instant::now() >= self.next_look
        } else {
            self.more && self.ready.is_running_low() && self.ready.prefetch_size() > 0
        }
    }

    fn start_fetching(&mut self, demand: usize) {
        // First this, then the look: a change in between is not missed.
        let changed_at = *self.changes.borrow_and_update();
        let is_named = self.wakes.borrow_and_update().has_changed();
        let idle = self.idle.filter(|_| !is_named);
        let demand = Demand {
            asked: demand,
            ahead: self.ready.prefetch_size(),
            new_only: self.starved >= MAX_STARVED,
        };
        self.ahead = demand.ahead > 0;
        let queue = self.queue.clone();
        let wakes = self.wakes.clone();
        let ready = Arc::clone(&self.ready);
        self.fetching = Some(tokio::spawn(async move {
            if let Some(idle) = idle
                && let Some(idle) = idle.poll(&queue, changed_at).await?
            {
                return Ok(Looked::nothing(
                    Some(idle),
                    idle.seen_at + poll_interval(&queue),
                ));
            }
            let began = Instant::now();
            let fetched = path::fetch(&queue, demand).await?;
            // A poll can also find a message of this process, just before the wake for it.
            let has_new = fetched
                .messages
                .iter()
                .any(ClaimedMessage::is_first_delivery);
            if has_new && idle.is_some() && wakes.has_changed().is_ok_and(|changed| !changed) {
                queue.store.inner.poll_rate.found(Poller::Queues);
            }
            Ok(hand_over(fetched, &ready, &queue, demand, began))
        }));
    }

    fn looked(&mut self, looked: Option<Result<Looked, StoreError>>) -> Result<(), StoreError> {
        let failed = Looked::nothing(None, Instant::now() + PAUSE);
        let looked = looked.transpose()?.unwrap_or(failed);
        (self.more, self.next_look) = (looked.more, looked.next_look);
        self.idle = looked.idle;
        self.starved = if looked.starved {
            self.starved.saturating_add(1)
        } else {
            0
        };
        Ok(())
    }
}

/// Passes the messages of a fetch to the subscription, and plans the next look.
fn hand_over(
    fetched: Fetched,
    ready: &PrefetchBuffer,
    queue: &Queue,
    demand: Demand,
    began: Instant,
) -> Looked {
    let (pause, idle) = match pause_while_busy(queue, &fetched) {
        Some(pause) => (pause, None),
        None => {
            let interval = poll_interval(queue);
            let pause = fetched.due_in.map_or(interval, |due| due.min(interval));
            (pause.max(PAUSE), Idle::after(queue, &fetched, began))
        }
    };
    queue.return_soon(ready.add(
        fetched.messages,
        fetched.claimed,
        if demand.ahead > 0 {
            ClaimedFor::Prefetch
        } else {
            ClaimedFor::WaitingPull
        },
    ));
    Looked {
        more: fetched.more,
        starved: fetched.starved && !demand.new_only,
        idle,
        next_look: began + pause,
    }
}

/// The pause until the next fetch, if the queue may have more messages now.
fn pause_while_busy(queue: &Queue, fetched: &Fetched) -> Option<Duration> {
    if fetched.messages.is_empty() {
        // Another process was quicker, or a page of the backfill had no message for this queue.
        return fetched.more.then_some(PAUSE);
    }
    let had_redeliveries = fetched.due_in == Some(Duration::ZERO);
    (fetched.more || had_redeliveries || queue.order.is_some()).then_some(Duration::ZERO)
}

/// The result of a running fetch. Never returns if none runs; `None` if the driver panicked, or the runtime ends.
async fn finished(
    fetching: &mut Option<JoinHandle<Result<Looked, StoreError>>>,
) -> Option<Result<Looked, StoreError>> {
    let Some(running) = fetching else {
        return pending().await;
    };
    let looked = running.await;
    *fetching = None;
    looked.ok()
}

#[async_trait]
impl Subscription for QueueSubscription {
    async fn pull(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        self.next(demand, None).await
    }

    async fn pull_within(
        &mut self,
        demand: usize,
        within: Duration,
    ) -> Result<Vec<Delivered>, BrokerError> {
        self.next(demand, Some(Instant::now() + within)).await
    }

    async fn pull_waiting(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        if self.fetching.is_none() && self.ready.is_empty() {
            self.ready.begin_pull(demand);
            self.idle = None;
            self.start_fetching(demand);
        }
        self.next(demand, Some(Instant::now())).await
    }

    async fn close(&mut self) -> Vec<Delivered> {
        if self.fetching.is_some() {
            let _ = timeout(Duration::from_secs(1), finished(&mut self.fetching)).await;
        }
        self.deliver(self.ready.close())
    }

    fn pending(&self) -> BoxFuture<'static, Result<ConsumerBacklog, BrokerError>> {
        let (queue, now) = (self.queue.clone(), Instant::now());
        Box::pin(async move {
            Ok(progress::track(&queue, now)
                .await
                .map_err(broker_error)?
                .pending)
        })
    }
}
