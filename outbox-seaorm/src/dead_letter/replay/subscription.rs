//! The subscription of a consumer to its replays.
//!
//! The subscription polls for due letters. For a consumer with order or slots, it moves them into the queue and
//! returns nothing. Any other consumer gets them from the subscription.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use outbox_core::{
    broker::{BrokerError, ConsumerBacklog, ConsumerSpec, Delivered, DeliveryMode, Subscription},
    error::StoreError,
    periods::Periods,
};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep_until},
};

use super::{
    claim,
    handled::{self, HandledReplays},
    pace, requeue, schedule,
};
use crate::{
    SeaOrm,
    db::{clock::Clock, dialect::sql},
    notify::ListenerTask,
    queue::broker_error,
    state::prefetch::PrefetchBuffer,
    task::spawn,
};

/// The result of one poll for due letters.
#[derive(Debug)]
struct PolledReplays {
    letters: Vec<Delivered>,
    next_poll_at: Instant,
}

impl PolledReplays {
    const fn none_until(next_poll_at: Instant) -> Self {
        Self {
            letters: Vec::new(),
            next_poll_at,
        }
    }
}

#[derive(Debug)]
pub(crate) struct ReplaySubscription {
    store: SeaOrm,
    spec: ConsumerSpec,
    /// The running poll. It has its own task, so that a cancelled pull loses no claimed letter.
    polling: Option<JoinHandle<Result<PolledReplays, StoreError>>>,
    next_poll_at: Instant,
    /// The time of the next check that each letter that is marked as queued has its message in the queue.
    next_repair_at: Instant,
    /// The latest time at which this consumer's replays may have changed. The consumers of a process share the query
    /// for replays, and a result from before this time is not used.
    changed_at: Instant,
    /// The signal that a notification has named this consumer's replays.
    wakes: watch::Receiver<()>,
    /// The signal that wakes all subscriptions. It is used here only with a test's manual clock, because moving that
    /// clock fires the signal and can make a letter due.
    changes: watch::Receiver<Option<Instant>>,
    /// This buffer never gets messages. It only keeps the subscription registered for `wakes`.
    _registration: Arc<PrefetchBuffer>,
    /// Each durable consumer has this subscription, on each broker. With a listener, its handlers need not search for cancellations.
    _listener: Option<Arc<ListenerTask>>,
    handled: HandledReplays,
}

impl ReplaySubscription {
    pub(crate) fn new(store: &SeaOrm, spec: &ConsumerSpec) -> Self {
        let subscriptions = &store.inner.subscriptions;
        let registration = subscriptions.add(
            &schedule::channel(store, &spec.name).into(),
            spec.ack_wait,
            DeliveryMode::Plain,
        );
        Self {
            store: store.clone(),
            spec: spec.clone(),
            polling: None,
            next_poll_at: Instant::now(),
            next_repair_at: Instant::now(),
            changed_at: Instant::now(),
            wakes: registration.wakes.subscribe(),
            changes: subscriptions.changes(),
            _registration: registration,
            _listener: store.cancellation_listener(),
            handled: handled::start(store),
        }
    }

    /// Waits for the running poll, and returns its letters. The result is empty if no poll runs.
    async fn join_poll(&mut self) -> Result<Vec<Delivered>, BrokerError> {
        let Some(task) = &mut self.polling else {
            return Ok(Vec::new());
        };
        let joined = task.await;
        self.polling = None;
        let polled = joined
            .map_err(|_| BrokerError::unavailable("fetching replays ended unexpectedly"))?
            .map_err(broker_error)?;
        self.next_poll_at = polled.next_poll_at;
        self.changed_at = Instant::now();
        Ok(polled.letters)
    }

    fn start_poll(&mut self, demand: usize) {
        let repairs = Instant::now() >= self.next_repair_at;
        if repairs {
            self.next_repair_at = Instant::now() + Periods::current().queue_repair;
        }
        let poll = ReplayPoll {
            store: self.store.clone(),
            spec: self.spec.clone(),
            handled: self.handled.clone(),
            demand,
            changed_at: self.changed_at,
            repairs,
        };
        self.polling = Some(spawn(poll.run()));
    }
}

#[async_trait]
impl Subscription for ReplaySubscription {
    async fn pull(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        let has_test_clock = matches!(self.store.clock, Clock::Manual(_));
        loop {
            let letters = self.join_poll().await?;
            if !letters.is_empty() {
                return Ok(letters);
            }
            tokio::select! {
                _ = self.wakes.changed() => self.changed_at = Instant::now(),
                _ = self.changes.changed(), if has_test_clock => self.changed_at = Instant::now(),
                () = sleep_until(self.next_poll_at) => {}
            }
            self.start_poll(demand);
        }
    }

    async fn close(&mut self) -> Vec<Delivered> {
        self.join_poll().await.unwrap_or_default()
    }

    /// Returns an empty backlog, because [`schedule::backlogs`] counts the replays of all consumers with one query.
    fn pending(&self) -> BoxFuture<'static, Result<ConsumerBacklog, BrokerError>> {
        Box::pin(async { Ok(ConsumerBacklog::default()) })
    }
}

/// The inputs of the task that polls once for due letters.
struct ReplayPoll {
    store: SeaOrm,
    spec: ConsumerSpec,
    handled: HandledReplays,
    demand: usize,
    /// The consumers of a process share one query for replays. This poll accepts its result only if the query began
    /// after this time.
    changed_at: Instant,
    /// If this flag is set, the poll also runs [`requeue::repair`].
    repairs: bool,
}

impl ReplayPoll {
    async fn run(self) -> Result<PolledReplays, StoreError> {
        let store = &self.store;
        // Notifications cannot replace the polls. Only PostgreSQL has notifications that name a consumer, and an
        // operator's command can exit before it has sent one.
        let interval = Periods::current().replay_poll;
        let is_own = store.service.owns("service");
        let sql = sql!(
            "SELECT state AS name FROM {store.tables().dead_letter} WHERE {is_own} AND state = 'replaying' \
             ORDER BY service, state, number LIMIT 1"
        );
        let any_replay = store
            .fetch_shared(
                "look for replays",
                &sql,
                "replaying",
                self.changed_at,
                |_| Ok(()),
            )
            .await?;
        if any_replay.row.is_none() {
            return Ok(PolledReplays::none_until(any_replay.read_at + interval));
        }

        let consumer = store.service.qualify(&self.spec.name);
        if self.repairs {
            requeue::repair(store, &consumer).await?;
        }
        let due = claim::read_due_times(store, &consumer).await?;
        if due.any_is_due && self.spec.delivery_mode() != DeliveryMode::Plain {
            if requeue::requeue(store, &self.spec).await? {
                return Ok(PolledReplays::none_until(Instant::now()));
            }
        } else if due.any_is_due {
            let letters = claim::claim(store, &self.spec, self.demand, &self.handled).await?;
            if !letters.is_empty() {
                return Ok(PolledReplays {
                    letters,
                    next_poll_at: Instant::now(),
                });
            }
        }

        let next_step_in = pace::release(store, &consumer).await?;
        // If a letter was due, this process could not take it, usually because another process was faster. More letters
        // can follow, so the next poll comes soon.
        let retry_in = due.any_is_due.then_some(pace::STEP);
        let pause = [due.next_in, next_step_in, retry_in]
            .into_iter()
            .flatten()
            .fold(interval, Duration::min);
        Ok(PolledReplays::none_until(Instant::now() + pause))
    }
}
