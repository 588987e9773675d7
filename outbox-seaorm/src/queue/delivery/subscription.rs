//! The subscription of a consumer to its queue.
//!
//! A pull takes messages from the subscription's [`PrefetchBuffer`]. If the buffer is empty or runs low, the pull starts
//! a fetch in a separate task. That task fills the buffer, and returns the plan for the next fetch.
//!
//! | the last fetch has found | the next fetch begins |
//! |---|---|
//! | messages, and more can wait | as soon as the buffer needs messages |
//! | no message, although some were unread | after a short pause |
//! | no free slot of `global_concurrency` | after a notification, when a slot expires, or with the next poll |
//! | the end of the queue | after a notification, when a claim is due, or when a [poll](super::idle) finds a change |

use std::{future::pending, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use outbox_core::{
    broker::{BrokerError, ConsumerBacklog, Delivered, DeliveryMode, Subscription},
    error::StoreError,
};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    deletion::Deletions,
    fetch::{FetchOutcome, FetchRequest},
    idle::{IdleQueue, poll_interval},
    path, repair, settle,
};
use crate::{
    queue::{consumer_queue::Queue, error::broker_error, progress},
    state::{
        notifier::ListenerTask,
        poll_rate::Poller,
        prefetch::{ClaimedFor, PrefetchBuffer},
        stored::ClaimedMessage,
    },
    task::spawn,
};

/// The time between two checks for buffered messages that the consumer does not pull.
const STALE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest pause after a fetch without messages. It prevents a busy loop while other processes win the messages.
const MIN_PAUSE: Duration = Duration::from_millis(20);
/// Redeliveries come before new messages. After this number of fetches in a row that had room only for redeliveries,
/// one fetch claims only new messages. Otherwise failing messages could starve the new ones.
const MAX_STARVED_FETCHES: u8 = 2;
/// The time for which `close` waits for a running fetch.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The subscription of this process to one queue.
#[derive(Debug)]
pub(crate) struct QueueSubscription {
    queue: Queue,
    deletions: Deletions,
    buffer: Arc<PrefetchBuffer>,
    /// The last fetch has left unread messages in the queue.
    has_more: bool,
    /// The number of fetches in a row that had room only for redeliveries.
    starved_fetches: u8,
    /// The running fetch. It has its own task, because a cancelled pull would otherwise lose the claimed messages and
    /// close the connection.
    fetching: Option<JoinHandle<Result<FetchPlan, StoreError>>>,
    /// The reason for which the latest fetch claims its messages.
    fetching_for: ClaimedFor,
    /// The signal that any queue may have new messages.
    changes: watch::Receiver<Option<Instant>>,
    /// The signal that a notification has named this queue.
    wakes: watch::Receiver<()>,
    /// This field is set while the queue is idle. A cheap poll, which all idle queues of the process share, then
    /// decides whether the queue needs a fetch.
    idle: Option<IdleQueue>,
    _unclaiming: AbortOnDropHandle<()>,
    _repairing: AbortOnDropHandle<()>,
    /// The process listens for the notifications of other processes while this handle lives.
    _listener: Option<Arc<ListenerTask>>,
    next_fetch_at: Instant,
}

/// The plan for the next fetch, which a finished fetch returns to its subscription.
#[derive(Debug, Clone, Copy)]
struct FetchPlan {
    has_more: bool,
    /// The fetch had room only for redeliveries. The field is `None` if the fetch had no room at all.
    starved_new: Option<bool>,
    idle: Option<IdleQueue>,
    next_fetch_at: Instant,
}

impl FetchPlan {
    const fn wait_until(next_fetch_at: Instant, idle: Option<IdleQueue>) -> Self {
        Self {
            has_more: false,
            starved_new: Some(false),
            idle,
            next_fetch_at,
        }
    }

    /// Plans the fetch that follows one that has begun at `began`.
    fn after(queue: &Queue, request: FetchRequest, fetched: &FetchOutcome, began: Instant) -> Self {
        let starved_new = fetched.starved_new && !request.new_only;
        if let Some(full_for) = fetched.full_for {
            let pause = full_for.min(poll_interval(queue)).max(MIN_PAUSE);
            return Self {
                starved_new: (!fetched.messages.is_empty()).then_some(starved_new),
                ..Self::wait_until(began + pause, None)
            };
        }
        let mut plan = Self {
            has_more: fetched.has_more,
            starved_new: Some(starved_new),
            idle: None,
            next_fetch_at: began,
        };
        if let Some(pause) = pause_while_busy(queue, fetched) {
            plan.next_fetch_at += pause;
        } else {
            let interval = poll_interval(queue);
            let pause = fetched
                .due_in
                .map_or(interval, |due_in| due_in.min(interval));
            plan.next_fetch_at += pause.max(MIN_PAUSE);
            plan.idle = IdleQueue::after(queue, fetched, began);
        }
        plan
    }
}

/// Returns the pause before the next fetch if the queue may have more messages now, and `None` if the queue is idle.
fn pause_while_busy(queue: &Queue, fetched: &FetchOutcome) -> Option<Duration> {
    if fetched.messages.is_empty() {
        // With `has_more`, another process was faster, or a page of the backfill had no message for this queue.
        return fetched.has_more.then_some(MIN_PAUSE);
    }
    let had_redeliveries = fetched.due_in == Some(Duration::ZERO);
    match queue.mode {
        DeliveryMode::Plain | DeliveryMode::GlobalLimit => {
            (fetched.has_more || had_redeliveries).then_some(Duration::ZERO)
        }
        _ => Some(Duration::ZERO),
    }
}

/// The inputs of the task that runs one fetch.
struct FetchTask {
    queue: Queue,
    buffer: Arc<PrefetchBuffer>,
    request: FetchRequest,
    claimed_for: ClaimedFor,
    /// If this field is set, the task polls first, and fetches only if the poll finds a reason.
    idle: Option<IdleQueue>,
    /// The latest time at which any queue may have changed. The poll does not reuse the result of a query that began
    /// earlier.
    changed_at: Option<Instant>,
    wakes: watch::Receiver<()>,
}

impl FetchTask {
    /// Fetches messages into the buffer, and plans the next fetch.
    async fn run(self) -> Result<FetchPlan, StoreError> {
        let queue = &self.queue;
        if let Some(idle) = self.idle
            && let Some(still_idle) = idle.poll(queue, self.changed_at).await?
        {
            let next_poll_at = still_idle.polled_at + poll_interval(queue);
            return Ok(FetchPlan::wait_until(next_poll_at, Some(still_idle)));
        }
        let began = Instant::now();
        let fetched = path::fetch(queue, self.request).await?;
        if self.poll_found_remote_messages(&fetched) {
            queue.store.inner.poll_rate.found(Poller::Queues);
        }
        let plan = FetchPlan::after(queue, self.request, &fetched, began);
        let refused = self
            .buffer
            .add(fetched.messages, fetched.claimed_at, self.claimed_for);
        queue.unclaim_in_background(refused);
        Ok(plan)
    }

    /// Returns whether a poll has found new messages that another process has stored.
    ///
    /// Only such messages are a reason to poll faster. A message that this process has stored wakes the subscription
    /// without a poll. So if a wake is pending, the poll has only been faster than that wake, and the result is
    /// `false`.
    fn poll_found_remote_messages(&self, fetched: &FetchOutcome) -> bool {
        let has_new = fetched
            .messages
            .iter()
            .any(ClaimedMessage::is_first_delivery);
        has_new && self.idle.is_some() && self.wakes.has_changed().is_ok_and(|woken| !woken)
    }
}

impl QueueSubscription {
    pub(crate) fn new(queue: Queue) -> Self {
        let store = queue.store.clone();
        let subscriptions = &store.inner.subscriptions;
        let buffer = subscriptions.add(&queue.name, queue.ack_wait, queue.mode);
        let deletions = queue.start_deletions();
        let unclaiming = spawn(unclaim_stale_messages(queue.clone(), Arc::clone(&buffer)));
        let repairing = spawn(repair::run(queue.clone()));
        Self {
            deletions,
            _unclaiming: AbortOnDropHandle::new(unclaiming),
            _repairing: AbortOnDropHandle::new(repairing),
            wakes: buffer.wakes.subscribe(),
            idle: None,
            buffer,
            queue,
            has_more: false,
            starved_fetches: 0,
            fetching: None,
            fetching_for: ClaimedFor::WaitingPull,
            changes: subscriptions.changes(),
            _listener: store.listener(),
            next_fetch_at: Instant::now(),
        }
    }

    /// Waits for messages, and returns up to `demand` of them. The result is empty if none arrives before `deadline`.
    async fn pull_until(
        &mut self,
        demand: usize,
        deadline: Option<Instant>,
    ) -> Result<Vec<Delivered>, BrokerError> {
        let has_expired = || deadline.is_some_and(|deadline| Instant::now() >= deadline);
        self.buffer.begin_pull(demand);
        loop {
            if self.fetching.as_ref().is_some_and(JoinHandle::is_finished) {
                let plan = join_fetch(&mut self.fetching).await;
                self.adopt(plan.map_err(broker_error)?);
            }
            self.queue.unclaim_in_background(self.buffer.remove_stale());
            if self.fetching.is_none() && !has_expired() && self.needs_fetch() {
                self.start_fetch(demand);
            }
            let is_fetching = self.fetching.is_some();
            // While a fetch runs for this very pull, the pull does not return, even if the buffer has messages. After
            // the return, the buffer would refuse the fetched messages, and they would have to go back to the queue. A
            // prefetch need not be awaited, because the buffer keeps its messages for later pulls.
            if !is_fetching || self.fetching_for == ClaimedFor::Prefetch {
                let messages = self.buffer.take(demand);
                if !messages.is_empty() {
                    return Ok(self.deliver(messages));
                }
            }
            let wake_at = deadline.map_or(self.next_fetch_at, |deadline| {
                deadline.min(self.next_fetch_at)
            });
            tokio::select! {
                plan = join_fetch(&mut self.fetching) => self.adopt(plan.map_err(broker_error)?),
                () = self.buffer.added() => {}
                _ = self.changes.changed(), if !is_fetching => self.next_fetch_at = Instant::now(),
                _ = self.wakes.changed(), if !is_fetching => {
                    self.next_fetch_at = Instant::now();
                    self.idle = None;
                }
                () = sleep_until(wake_at), if !is_fetching => {
                    if has_expired() {
                        return Ok(self.deliver(self.buffer.close()));
                    }
                }
            }
        }
    }

    fn needs_fetch(&self) -> bool {
        if self.buffer.is_empty() {
            Instant::now() >= self.next_fetch_at
        } else {
            self.has_more && self.buffer.is_running_low() && self.prefetch_size() > 0
        }
    }

    /// Returns how many messages the next fetch may claim. Under a rate limit, a prefetched message would only wait.
    fn prefetch_size(&self) -> usize {
        if self.queue.limits.has_rate_limit {
            return 0;
        }
        self.buffer.prefetch_size()
    }

    fn start_fetch(&mut self, demand: usize) {
        // The signals are marked as seen before the fetch reads, so a change during the fetch causes another fetch.
        let changed_at = *self.changes.borrow_and_update();
        let was_woken = self.wakes.borrow_and_update().has_changed();
        let request = FetchRequest {
            demand,
            prefetch: self.prefetch_size(),
            new_only: self.starved_fetches >= MAX_STARVED_FETCHES,
        };
        self.fetching_for = match request.prefetch {
            0 => ClaimedFor::WaitingPull,
            _ => ClaimedFor::Prefetch,
        };
        let task = FetchTask {
            queue: self.queue.clone(),
            buffer: Arc::clone(&self.buffer),
            request,
            claimed_for: self.fetching_for,
            idle: if was_woken { None } else { self.idle },
            changed_at,
            wakes: self.wakes.clone(),
        };
        self.fetching = Some(spawn(self.queue.store.inner.background.track(task.run())));
    }

    fn adopt(&mut self, plan: FetchPlan) {
        self.has_more = plan.has_more;
        self.next_fetch_at = plan.next_fetch_at;
        self.idle = plan.idle;
        self.starved_fetches = match plan.starved_new {
            Some(true) => self.starved_fetches.saturating_add(1),
            Some(false) => 0,
            None => self.starved_fetches,
        };
    }

    /// Gives each message the handle that settles it.
    fn deliver(&self, messages: Vec<ClaimedMessage>) -> Vec<Delivered> {
        #[cfg(feature = "testing")]
        let messages = self.reordered(messages);
        let deliver = |claimed: ClaimedMessage| {
            let chain = self.queue.chain_of(&claimed.stored.message);
            settle::delivery(&self.queue, &self.deletions, claimed, chain)
        };
        messages.into_iter().map(deliver).collect()
    }

    /// If a test asks for reordering, delays each first delivery so that later messages overtake it.
    ///
    /// In a queue with chains, the delayed message keeps blocking its key.
    #[cfg(feature = "testing")]
    fn reordered(&self, mut messages: Vec<ClaimedMessage>) -> Vec<ClaimedMessage> {
        let faults = &self.queue.store.inner.faults;
        if faults.reorder.load(std::sync::atomic::Ordering::Relaxed) {
            let first_deliveries = messages.extract_if(.., |message| message.is_first_delivery());
            for ClaimedMessage { seq, in_flight, .. } in first_deliveries {
                let queue = self.queue.clone();
                let delay = faults.reorder_delay();
                spawn(async move {
                    let _in_flight = in_flight;
                    queue.redeliver_after(&[seq], delay).await
                });
            }
        }
        messages
    }
}

/// Waits for the running fetch, and returns its plan. Never returns if no fetch runs.
async fn join_fetch(
    fetching: &mut Option<JoinHandle<Result<FetchPlan, StoreError>>>,
) -> Result<FetchPlan, StoreError> {
    let Some(task) = fetching else {
        return pending().await;
    };
    let joined = task.await;
    *fetching = None;
    // The task has no result if the driver has panicked, or if the tokio runtime is ending. The pull then tries again.
    joined.unwrap_or_else(|_| Ok(FetchPlan::wait_until(Instant::now() + MIN_PAUSE, None)))
}

/// Returns buffered messages to the queue while the consumer does not pull, for example because all handlers are busy.
async fn unclaim_stale_messages(queue: Queue, buffer: Arc<PrefetchBuffer>) {
    loop {
        sleep(STALE_CHECK_INTERVAL).await;
        queue.unclaim_in_background(buffer.remove_stale());
    }
}

#[async_trait]
impl Subscription for QueueSubscription {
    async fn pull(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        self.pull_until(demand, None).await
    }

    async fn pull_within(
        &mut self,
        demand: usize,
        within: Duration,
    ) -> Result<Vec<Delivered>, BrokerError> {
        self.pull_until(demand, Some(Instant::now() + within)).await
    }

    async fn pull_waiting(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        // This pull must not wait, so its deadline is now. `pull_until` starts no fetch after the deadline, so the
        // fetch is started here.
        if self.fetching.is_none() && self.buffer.is_empty() {
            self.buffer.begin_pull(demand);
            self.idle = None;
            self.start_fetch(demand);
        }
        self.pull_until(demand, Some(Instant::now())).await
    }

    async fn close(&mut self) -> Vec<Delivered> {
        if self.fetching.is_some() {
            let _ = timeout(CLOSE_TIMEOUT, join_fetch(&mut self.fetching)).await;
        }
        self.deliver(self.buffer.close())
    }

    fn pending(&self) -> BoxFuture<'static, Result<ConsumerBacklog, BrokerError>> {
        let queue = self.queue.clone();
        let now = Instant::now();
        Box::pin(async move {
            let progress = progress::track(&queue, now).await.map_err(broker_error)?;
            Ok(progress.backlog)
        })
    }
}
