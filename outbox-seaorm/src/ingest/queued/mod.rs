//! Gives a [`SourceBroker`] the queues and dead letters of the broker in the database.
//!
//! ```text
//! broker ──► source, in one process at a time ──► bounded queue in the database ──► handlers, in all processes
//! ```

mod answer;
mod arrivals;
mod bound;
mod problems;
mod reader;
mod subscription;
mod watch;

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures_util::future::try_join_all;
use outbox_core::broker::{
    BlockedMessage, BrokerError, BrokerErrorKind, BrokerInfo, ConsumerProgress, ConsumerSpec,
    DeadLetter, DeadLetterBroker, FoundMessage, MessageQuery, Owner, PublishingBroker,
    SourceBroker, SourceSpec, StartAt, SubscribingBroker,
};
use outbox_core::store::{InboxStore, Store};
use parking_lot::Mutex;

pub use self::subscription::QueuedSubscription;
use self::{answer::answer, problems::Problems, reader::Reader};
use super::transfer::Transfer;
use crate::{
    DatabaseBroker, SeaOrm,
    queue::{self, broker_error},
};

/// A broker such as RabbitMQ or Kafka, with the queues and dead letters in the database. `.broker(..)` wraps the broker in this
/// type: you do not create it yourself.
///
/// One process per consumer commits the messages to the consumer's queue, and then acknowledges them. It waits while the
/// queue has 5,000 unread messages.
#[derive(Debug, Clone)]
pub struct QueuedBroker<B> {
    store: SeaOrm,
    broker: B,
    queues: DatabaseBroker,
    /// By consumer. A loss is still reported after the consumer has subscribed again.
    problems: Arc<Mutex<HashMap<String, Problems>>>,
}

impl<B: SourceBroker> QueuedBroker<B> {
    pub(super) fn new(store: SeaOrm, broker: B) -> Self {
        Self {
            queues: DatabaseBroker::new(store.clone()),
            store,
            broker,
            problems: Arc::default(),
        }
    }

    fn spec(&self, consumer: &str, subjects: Vec<String>) -> SourceSpec {
        SourceSpec {
            name: self.store.service.qualify(consumer),
            subjects,
            ..SourceSpec::default()
        }
    }

    /// Whether a transfer has ever filled the queue from this broker. Its lease's row stays after the release.
    async fn has_read(&self, queue: &str) -> Result<bool, BrokerError> {
        let lease = queue::transfer_lease(queue, &self.describe());
        let count = queue::times_caught_up(&self.store, &lease).await;
        Ok(count.map_err(broker_error)?.is_some())
    }

    /// Adds the messages that wait in the broker.
    async fn with_backlog(
        &self,
        mut progress: ConsumerProgress,
    ) -> Result<ConsumerProgress, BrokerError> {
        let spec = self.spec(&progress.name, progress.subjects.clone());
        let backlog = answer(&self.broker, self.broker.backlog(&spec)).await?;
        progress.stream = self.broker.describe().kind;
        progress.pending += backlog.pending;
        // Without a reader, the queue may be full.
        progress.read = (backlog.readers > Some(0)).then_some(true);
        Ok(progress)
    }
}

#[diagnostic::do_not_recommend]
impl<B: SourceBroker> PublishingBroker for QueuedBroker<B> {
    type Publisher = B::Publisher;

    async fn publisher(&self) -> Result<B::Publisher, BrokerError> {
        self.broker.publisher().await
    }

    fn describe(&self) -> BrokerInfo {
        self.broker
            .describe()
            .with_queues_in(&self.queues.describe().kind)
    }
}

#[diagnostic::do_not_recommend]
impl<B: SourceBroker> SubscribingBroker for QueuedBroker<B> {
    type Subscription = QueuedSubscription<B>;

    fn owned_by(&self, owner: &Owner) -> Self {
        Self {
            problems: Arc::clone(&self.problems),
            ..Self::new(self.store.for_service(&owner.service), self.broker.clone())
        }
    }

    async fn subscribe(&self, spec: &ConsumerSpec) -> Result<Self::Subscription, BrokerError> {
        let mut source = SourceSpec {
            ordered: spec.order.is_some(),
            ..self.spec(&spec.name, spec.subjects.clone())
        };
        self.broker.validate(&source)?;
        if let Some(owner) = self.store.owner().await.map_err(broker_error)? {
            answer(&self.broker, self.broker.claim(&source, owner.installation)).await?;
        }
        let problems = self
            .problems
            .lock()
            .entry(source.name.clone())
            .or_default()
            .clone();
        if !self.queues.knows(&spec.name).await? {
            source.start = spec.start;
        } else if self.has_read(&source.name).await? {
            let handled = self.store.handled(&spec.name).await.map_err(broker_error)?;
            let level = queue::level(&self.store, &source.name, tokio::time::Instant::now())
                .await
                .map_err(broker_error)?;
            // No message of a new subject was handled.
            let is_known = level.is_some_and(|it| {
                it.subjects
                    .iter()
                    .any(|known| source.subjects.contains(known))
            });
            source.idle_for = handled.map(|(_, latest)| latest).filter(|_| is_known);
            let backlog = answer(&self.broker, self.broker.backlog(&source)).await?;
            source.exists = !backlog.is_missing;
            if backlog.is_missing {
                problems.report_loss(&self.broker.describe().to_string(), &source.name);
            }
        }
        // First, so that a refused consumer adds no subject to the queue of a running one.
        answer(&self.broker, self.broker.declare(&source)).await?;
        (source.start, source.idle_for) = (StartAt::Beginning, None);
        let (store, broker) = (self.store.clone(), self.broker.clone());
        let reader = Reader::new(store, broker, source.clone(), problems.clone());
        Ok(QueuedSubscription {
            queue: self.queues.subscribe(spec).await?,
            transfer: Some(Transfer::new(&self.store, spec, &self.describe(), reader)),
            consumer: Some((self.broker.clone(), source)),
            problems,
        })
    }

    async fn unsubscribe(&self, spec: &ConsumerSpec, subject: &str) -> Result<bool, BrokerError> {
        let mut removed = self.spec(&spec.name, Vec::new());
        let level = queue::level(&self.store, &removed.name, tokio::time::Instant::now()).await;
        let subjects = level
            .map_err(broker_error)?
            .into_iter()
            .flat_map(|it| it.subjects);
        removed.subjects = subjects.filter(|it| !spec.subjects.contains(it)).collect();
        let is_needed = |filter: &String| outbox_core::subject::matches(filter, subject);
        // Before the queue forgets the subjects, so that a failure is repeated.
        if removed.subjects.iter().any(is_needed) && !spec.subjects.iter().any(is_needed) {
            answer(&self.broker, self.broker.unbind(&removed)).await?;
        }
        self.queues.unsubscribe(spec, subject).await
    }

    async fn remove_consumer(&self, name: &str) -> Result<bool, BrokerError> {
        // Without a queue here, the consumer in the broker can belong to another database.
        if !self.queues.knows(name).await? {
            return Ok(false);
        }
        let qualified = self.store.service.qualify(name);
        answer(&self.broker, self.broker.remove(&qualified)).await?;
        self.queues.remove_consumer(name).await
    }

    fn can_backfill(&self) -> bool {
        false
    }

    fn keeps_order(&self) -> bool {
        true
    }

    async fn consumers(&self) -> Result<Vec<ConsumerProgress>, BrokerError> {
        let queues = self.queues.consumers().await?.into_iter();
        try_join_all(queues.map(|queue| self.with_backlog(queue))).await
    }

    async fn progress(
        &self,
        consumer: &str,
        subjects: &[String],
    ) -> Result<Option<ConsumerProgress>, BrokerError> {
        let queue = self.queues.progress(consumer, subjects).await?;
        let has_queue = queue.is_some();
        let queue = queue.unwrap_or_else(|| ConsumerProgress {
            name: consumer.to_owned(),
            subjects: subjects.to_vec(),
            ..ConsumerProgress::default()
        });
        let progress = self.with_backlog(queue).await?;
        // A reader without a queue here has another database.
        Ok((has_queue || progress.read.is_some()).then_some(progress))
    }

    async fn redelivery_horizon(
        &self,
        spec: &ConsumerSpec,
    ) -> Result<Option<Duration>, BrokerError> {
        self.queues.redelivery_horizon(spec).await
    }

    async fn oldest_unsettled(&self, spec: &ConsumerSpec) -> Result<Option<Duration>, BrokerError> {
        let source = self.spec(&spec.name, spec.subjects.clone());
        let backlog = answer(&self.broker, self.broker.backlog(&source)).await?;
        // The backlog of a paused consumer can have copies of messages that the inbox would forget.
        if backlog.pending > 0 && backlog.readers == Some(0) {
            let message = format!(
                "the age of the messages that wait for `{}` is unknown",
                source.name
            );
            return Err(BrokerError::new(BrokerErrorKind::Unavailable, message));
        }
        self.queues.oldest_unsettled(spec).await
    }

    async fn blocked(
        &self,
        consumer: Option<&str>,
        limit: u32,
    ) -> Result<Vec<BlockedMessage>, BrokerError> {
        self.queues.blocked(consumer, limit).await
    }

    async fn redeliver(&self, receipt: &str) -> Result<bool, BrokerError> {
        self.queues.redeliver(receipt).await
    }

    async fn find(&self, wanted: &MessageQuery) -> Result<Vec<FoundMessage>, BrokerError> {
        self.queues.find(wanted).await
    }
}

#[diagnostic::do_not_recommend]
impl<B: SourceBroker> DeadLetterBroker for QueuedBroker<B> {
    async fn subscribe_replays(
        &self,
        spec: &ConsumerSpec,
    ) -> Result<Self::Subscription, BrokerError> {
        Ok(QueuedSubscription {
            queue: self.queues.subscribe_replays(spec).await?,
            transfer: None,
            consumer: None,
            problems: Problems::default(),
        })
    }

    async fn dead_letter(&self, letter: &DeadLetter) -> Result<u64, BrokerError> {
        self.queues.dead_letter(letter).await
    }

    async fn dead_letters(
        &self,
        consumer: Option<&str>,
        after: u64,
        limit: usize,
    ) -> Result<Vec<(u64, DeadLetter)>, BrokerError> {
        self.queues.dead_letters(consumer, after, limit).await
    }

    async fn latest_dead_letters(
        &self,
        limit: usize,
    ) -> Result<Vec<(u64, DeadLetter)>, BrokerError> {
        self.queues.latest_dead_letters(limit).await
    }

    async fn dead_letter_by_number(&self, number: u64) -> Result<Option<DeadLetter>, BrokerError> {
        self.queues.dead_letter_by_number(number).await
    }

    async fn dead_letter_count(&self) -> Result<u64, BrokerError> {
        self.queues.dead_letter_count().await
    }

    async fn dead_letters_with(
        &self,
        wanted: &MessageQuery,
    ) -> Result<Vec<(u64, DeadLetter)>, BrokerError> {
        self.queues.dead_letters_with(wanted).await
    }

    async fn blocks_its_key(&self, number: u64) -> Result<bool, BrokerError> {
        self.queues.blocks_its_key(number).await
    }

    async fn release_key(&self, number: u64) -> Result<bool, BrokerError> {
        self.queues.release_key(number).await
    }

    async fn replay(&self, number: u64) -> Result<bool, BrokerError> {
        self.queues.replay(number).await
    }

    async fn discard(&self, number: u64) -> Result<bool, BrokerError> {
        self.queues.discard(number).await
    }
}
