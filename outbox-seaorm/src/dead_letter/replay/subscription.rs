//! The subscription of a consumer to its replays.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use outbox_core::{
    broker::{BrokerError, ConsumerBacklog, ConsumerSpec, Delivered, Subscription},
    error::StoreError,
    periods::Periods,
};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep_until},
};

use super::{claim, pace, requeue, schedule};
use crate::{
    SeaOrm,
    db::clock::Clock,
    queue::broker_error,
    state::prefetch::{DeliveryOrder, PrefetchBuffer},
};

/// The claimed letters, and the time of the next look.
type Fetched = Result<(Vec<Delivered>, Instant), StoreError>;

#[derive(Debug)]
pub(crate) struct ReplaySubscription {
    store: SeaOrm,
    spec: ConsumerSpec,
    /// Runs in a task, so that a dropped pull loses no claim.
    fetching: Option<JoinHandle<Fetched>>,
    next_look: Instant,
    /// When the letters in the queue are next compared with it.
    next_repair: Instant,
    /// The query that the consumers share must begin after this time.
    changed_at: Instant,
    /// Changes when a notification names this consumer.
    wakes: watch::Receiver<()>,
    /// Changes when a test has moved its clock.
    changes: watch::Receiver<Option<Instant>>,
    _registration: Arc<PrefetchBuffer>,
}

impl ReplaySubscription {
    pub(crate) fn new(store: &SeaOrm, spec: &ConsumerSpec) -> Self {
        let subscriptions = &store.inner.subscriptions;
        let ready = subscriptions.add(
            &schedule::channel(store, &spec.name).into(),
            spec.ack_wait,
            DeliveryOrder::Unordered,
        );
        Self {
            store: store.clone(),
            spec: spec.clone(),
            fetching: None,
            next_look: Instant::now(),
            next_repair: Instant::now(),
            changed_at: Instant::now(),
            wakes: ready.wakes.subscribe(),
            changes: subscriptions.changes(),
            _registration: ready,
        }
    }

    async fn fetched(&mut self) -> Result<Vec<Delivered>, BrokerError> {
        let Some(task) = &mut self.fetching else {
            return Ok(Vec::new());
        };
        let joined = task.await;
        self.fetching = None;
        let fetched =
            joined.map_err(|_| BrokerError::unavailable("fetching replays ended unexpectedly"))?;
        let (letters, next_look) = fetched.map_err(broker_error)?;
        (self.next_look, self.changed_at) = (next_look, Instant::now());
        Ok(letters)
    }
}

#[async_trait]
impl Subscription for ReplaySubscription {
    async fn pull(&mut self, demand: usize) -> Result<Vec<Delivered>, BrokerError> {
        let has_test_clock = matches!(self.store.clock, Clock::Manual(_));
        loop {
            let letters = self.fetched().await?;
            if !letters.is_empty() {
                return Ok(letters);
            }
            tokio::select! {
                _ = self.wakes.changed() => self.changed_at = Instant::now(),
                _ = self.changes.changed(), if has_test_clock => self.changed_at = Instant::now(),
                () = sleep_until(self.next_look) => {}
            }
            let repairs = Instant::now() >= self.next_repair;
            if repairs {
                self.next_repair = Instant::now() + Periods::current().queue_repair;
            }
            let look = Look {
                demand,
                after: self.changed_at,
                repairs,
            };
            self.fetching = Some(tokio::spawn(fetch(
                self.store.clone(),
                self.spec.clone(),
                look,
            )));
        }
    }

    async fn close(&mut self) -> Vec<Delivered> {
        self.fetched().await.unwrap_or_default()
    }

    /// [`schedule::backlogs`] counts the replays of all consumers.
    fn pending(&self) -> BoxFuture<'static, Result<ConsumerBacklog, BrokerError>> {
        Box::pin(async { Ok(ConsumerBacklog::default()) })
    }
}

/// One look for due letters.
struct Look {
    demand: usize,
    /// The query that the consumers share must begin after this time.
    after: Instant,
    repairs: bool,
}

async fn fetch(store: SeaOrm, spec: ConsumerSpec, look: Look) -> Fetched {
    let Look {
        demand,
        after,
        repairs,
    } = look;
    // Only PostgreSQL has notifications that name a consumer, and a command can end before it has sent one.
    let poll = Periods::current().replay_poll;
    let sql = format!(
        "SELECT state AS name FROM {} WHERE {} AND state = 'replaying' ORDER BY service, state, number LIMIT 1",
        store.tables().dead_letter,
        store.service.owns("service")
    );
    let replaying = store
        .fetch_shared("look for replays", &sql, "replaying", after, |_| Ok(()))
        .await?;
    let at = replaying.read_at;
    if replaying.row.is_none() {
        return Ok((Vec::new(), at + poll));
    }
    let consumer = store.service.qualify(&spec.name);
    if repairs {
        requeue::repair(&store, &consumer).await?;
    }
    let (is_due, next) = claim::look(&store, &consumer).await?;
    if is_due && spec.order.is_some() {
        if requeue::requeue(&store, &spec).await? {
            return Ok((Vec::new(), Instant::now()));
        }
    } else if is_due {
        let letters = claim::claim(&store, &spec, demand).await?;
        if !letters.is_empty() {
            return Ok((letters, Instant::now()));
        }
    }
    let step = pace::release(&store, &consumer).await?;
    // Another process was first.
    let soon = is_due.then_some(pace::STEP);
    let pause = [next, step, soon]
        .into_iter()
        .flatten()
        .fold(poll, Duration::min);
    Ok((Vec::new(), Instant::now() + pause))
}
