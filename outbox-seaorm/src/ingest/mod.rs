//! Joins a broker with the queues in the database. The messages of an ordered consumer go through its queue, which keeps the
//! order of keys. So do the older messages of a subject that was added to a consumer, and all messages of RabbitMQ and Kafka (`queued`).
//!
//! ```text
//! stream ──► transfer, in one process at a time ──► queue in the database ──► handlers, in all processes
//! ```

mod in_order;
mod input;
mod merged;
mod queued;
mod subscription;
mod tick;
mod transfer;

use std::{collections::HashSet, sync::Arc, time::Duration};

use outbox_core::{
    Broker, DeadKeyPolicy,
    broker::{
        BlockedMessage, BrokerError, BrokerInfo, ConsumerProgress, ConsumerSpec, DeadLetter,
        DeadLetterBroker, FIRST_OF_ORDERED, FoundMessage, Instance, MessageQuery, Owner,
        PublishingBroker, ServerInfo, SourceBroker, SubscribingBroker, Subscription,
    },
    store::{OrderedStore, Store},
};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use self::{in_order::InOrder, input::Backfill, merged::Merged, transfer::Transfer};
pub use self::{
    queued::{QueuedBroker, QueuedSubscription},
    subscription::{OrderedDelivery, OrderedSubscription},
};
use crate::{DatabaseBroker, SeaOrm, queue::broker_error};

/// A broker whose ordered consumers get their messages through the database. The runtime wraps its broker in this type: you
/// do not create it yourself.
#[derive(Debug, Clone)]
pub struct OrderedBroker<B> {
    store: SeaOrm,
    broker: B,
    /// `broker` with its owner, once the database has answered.
    owned: Arc<OnceCell<B>>,
    queues: DatabaseBroker,
    /// Consumers whose dead messages block their keys. Their dead letters are in the database, beside the messages that wait.
    blocking: Arc<Mutex<HashSet<String>>>,
}

impl OrderedStore for SeaOrm {
    type Ordered<B: Broker> = OrderedBroker<B>;

    fn ordered<B: Broker>(&self, broker: B) -> OrderedBroker<B> {
        OrderedBroker {
            store: self.clone(),
            broker,
            owned: Arc::default(),
            queues: DatabaseBroker::new(self.clone()),
            blocking: Arc::default(),
        }
    }

    type Queued<B: SourceBroker> = QueuedBroker<B>;

    fn queued<B: SourceBroker>(&self, broker: B) -> QueuedBroker<B> {
        QueuedBroker::new(self.clone(), broker)
    }
}

impl<B: Broker> OrderedBroker<B> {
    /// The broker with the consumers and dead letters of this service.
    async fn owned(&self) -> Result<&B, BrokerError> {
        let with_owner = || async {
            Ok(match self.store.owner().await.map_err(broker_error)? {
                Some(owner) => self.broker.owned_by(&owner),
                None => self.broker.clone(),
            })
        };
        self.owned.get_or_try_init(with_owner).await
    }

    /// Whether the consumer has a queue in the database. It keeps one if it was ordered before, had a backfill, or if the database was its
    /// broker, since other processes may still add messages.
    async fn queued(&self, spec: &ConsumerSpec) -> Result<bool, BrokerError> {
        if self.broker.keeps_order() {
            return Ok(false);
        }
        Ok(spec.order.is_some() || self.queues.knows(&spec.name).await?)
    }

    fn blocks(&self, consumer: &str) -> bool {
        self.blocking.lock().contains(consumer)
    }
}

#[diagnostic::do_not_recommend]
impl<B: Broker> PublishingBroker for OrderedBroker<B> {
    type Publisher = B::Publisher;

    async fn publisher(&self) -> Result<B::Publisher, BrokerError> {
        self.broker.publisher().await
    }

    fn describe(&self) -> BrokerInfo {
        self.broker.describe()
    }
}

#[diagnostic::do_not_recommend]
impl<B: Broker> SubscribingBroker for OrderedBroker<B> {
    type Subscription = OrderedSubscription<B::Subscription>;

    fn owned_by(&self, owner: &Owner) -> Self {
        self.store
            .for_service(&owner.service)
            .ordered(self.broker.clone())
    }

    async fn take_over(&self) -> Result<Vec<String>, BrokerError> {
        self.owned().await?.take_over().await
    }

    async fn subscribe(&self, spec: &ConsumerSpec) -> Result<Self::Subscription, BrokerError> {
        let broker = self.owned().await?;
        if broker.keeps_order() {
            return Ok(OrderedSubscription::direct(
                broker.subscribe(spec).await?,
                None,
            ));
        }
        let unordered = ConsumerSpec {
            order: None,
            ..spec.clone()
        };
        let direct = broker.subscribe(&unordered).await?;
        let info = broker.describe();
        let transfer = if spec.order.is_some() {
            let streams = broker.subscribe(&unordered).await?.into_streams()?;
            let sources: Vec<_> = streams
                .into_iter()
                .map(|it| InOrder::new(it, spec))
                .collect();
            Some(match <[_; 1]>::try_from(sources) {
                Ok([source]) => Transfer::new(&self.store, spec, &info, source),
                Err(sources) => Transfer::new(&self.store, spec, &info, Merged::new(sources)),
            })
        } else if direct.pending().await?.needs_backfill {
            let source = Backfill(broker.subscribe(&unordered).await?);
            Some(Transfer::new(&self.store, spec, &info, source))
        } else {
            None
        };
        // With its subjects, so that it misses nothing when the database becomes the broker.
        let queue = match transfer.is_some() || self.queued(spec).await? {
            true => Some(self.queues.subscribe(spec).await?),
            false => None,
        };
        if spec.order == Some(DeadKeyPolicy::Block) {
            self.blocking.lock().insert(spec.name.clone());
        }
        Ok(OrderedSubscription {
            broker: direct,
            is_ordered: spec.order.is_some(),
            queue,
            transfer,
        })
    }

    async fn subscribe_instance(
        &self,
        spec: &ConsumerSpec,
        instance: &Instance,
    ) -> Result<Self::Subscription, BrokerError> {
        let direct = self
            .owned()
            .await?
            .subscribe_instance(spec, instance)
            .await?;
        Ok(OrderedSubscription::direct(direct, None))
    }

    async fn unsubscribe(&self, spec: &ConsumerSpec, subject: &str) -> Result<bool, BrokerError> {
        Ok(self.owned().await?.unsubscribe(spec, subject).await?
            && (self.broker.keeps_order() || self.queues.unsubscribe(spec, subject).await?))
    }

    async fn remove_consumer(&self, name: &str) -> Result<bool, BrokerError> {
        let in_broker = self.owned().await?.remove_consumer(name).await?;
        Ok(self.queues.remove_consumer(name).await? || in_broker)
    }

    fn can_backfill(&self) -> bool {
        self.broker.can_backfill()
    }

    fn keeps_order(&self) -> bool {
        true
    }

    async fn redelivery_horizon(
        &self,
        spec: &ConsumerSpec,
    ) -> Result<Option<Duration>, BrokerError> {
        self.owned().await?.redelivery_horizon(spec).await
    }

    async fn oldest_unsettled(&self, spec: &ConsumerSpec) -> Result<Option<Duration>, BrokerError> {
        let oldest = self.owned().await?.oldest_unsettled(spec).await?;
        if self.broker.keeps_order() {
            return Ok(oldest);
        }
        Ok(oldest.max(self.queues.oldest_unsettled(spec).await?))
    }

    async fn consumers(&self) -> Result<Vec<ConsumerProgress>, BrokerError> {
        let mut consumers = self.owned().await?.consumers().await?;
        if !self.broker.keeps_order() {
            for queue in self.queues.consumers().await? {
                match consumers
                    .iter_mut()
                    .find(|consumer| consumer.name == queue.name)
                {
                    Some(consumer) => {
                        consumer.pending += queue.pending;
                        consumer.ack_pending += queue.ack_pending;
                        consumer.blocked_keys += queue.blocked_keys;
                        consumer.redelivered += queue.redelivered;
                        consumer.oldest = consumer.oldest.max(queue.oldest);
                    }
                    None => consumers.push(queue),
                }
            }
        }
        Ok(consumers)
    }

    async fn has_consumer(&self, subject: &str) -> Result<bool, BrokerError> {
        self.owned().await?.has_consumer(subject).await
    }

    async fn progress(
        &self,
        consumer: &str,
        subjects: &[String],
    ) -> Result<Option<ConsumerProgress>, BrokerError> {
        self.owned().await?.progress(consumer, subjects).await
    }

    async fn blocked(
        &self,
        consumer: Option<&str>,
        limit: u32,
    ) -> Result<Vec<BlockedMessage>, BrokerError> {
        if self.broker.keeps_order() {
            return self.owned().await?.blocked(consumer, limit).await;
        }
        let mut blocked = self.queues.blocked(consumer, limit).await?;
        for message in &mut blocked {
            message.dead_letter = message.dead_letter.map(|number| FIRST_OF_ORDERED + number);
        }
        Ok(blocked)
    }

    async fn redeliver(&self, receipt: &str) -> Result<bool, BrokerError> {
        Ok(self.queues.redeliver(receipt).await? || self.owned().await?.redeliver(receipt).await?)
    }

    async fn find(&self, wanted: &MessageQuery) -> Result<Vec<FoundMessage>, BrokerError> {
        let mut found = self.owned().await?.find(wanted).await?;
        if !self.broker.keeps_order() {
            found.extend(self.queues.find(wanted).await?);
        }
        Ok(found)
    }

    async fn server(&self) -> Result<ServerInfo, BrokerError> {
        self.broker.server().await
    }

    async fn check_permissions(
        &self,
        publishes: &[String],
        reads: &[(String, String)],
    ) -> Result<Vec<String>, BrokerError> {
        self.owned()
            .await?
            .check_permissions(publishes, reads)
            .await
    }
}

/// A letter of the database, with the number that it has beside those of the broker.
fn numbered((number, letter): (u64, DeadLetter)) -> (u64, DeadLetter) {
    (FIRST_OF_ORDERED + number, letter)
}

#[diagnostic::do_not_recommend]
impl<B: Broker> DeadLetterBroker for OrderedBroker<B> {
    async fn dead_letter(&self, letter: &DeadLetter) -> Result<u64, BrokerError> {
        if self.blocks(&letter.consumer) {
            let number = self.queues.dead_letter(letter).await?;
            return Ok(FIRST_OF_ORDERED + number);
        }
        self.owned().await?.dead_letter(letter).await
    }

    async fn subscribe_replays(
        &self,
        spec: &ConsumerSpec,
    ) -> Result<Self::Subscription, BrokerError> {
        let replays = self.owned().await?.subscribe_replays(spec).await?;
        let queue = match self.queued(spec).await? {
            true => Some(self.queues.subscribe_replays(spec).await?),
            false => None,
        };
        Ok(OrderedSubscription::direct(replays, queue))
    }

    async fn dead_letter_count(&self) -> Result<u64, BrokerError> {
        let count = self.owned().await?.dead_letter_count().await?;
        if self.broker.keeps_order() {
            return Ok(count);
        }
        Ok(count + self.queues.dead_letter_count().await?)
    }

    async fn dead_letters(
        &self,
        consumer: Option<&str>,
        after: u64,
        limit: usize,
    ) -> Result<Vec<(u64, DeadLetter)>, BrokerError> {
        if after < FIRST_OF_ORDERED {
            let letters = self
                .owned()
                .await?
                .dead_letters(consumer, after, limit)
                .await?;
            if !letters.is_empty() || self.broker.keeps_order() {
                return Ok(letters);
            }
        }
        let after = after.saturating_sub(FIRST_OF_ORDERED);
        let letters = self.queues.dead_letters(consumer, after, limit).await?;
        Ok(letters.into_iter().map(numbered).collect())
    }

    async fn latest_dead_letters(
        &self,
        limit: usize,
    ) -> Result<Vec<(u64, DeadLetter)>, BrokerError> {
        let mut latest = self.owned().await?.latest_dead_letters(limit).await?;
        if !self.broker.keeps_order() {
            let ordered = self.queues.latest_dead_letters(limit).await?;
            latest.extend(ordered.into_iter().map(numbered));
        }
        Ok(latest)
    }

    async fn dead_letter_by_number(&self, number: u64) -> Result<Option<DeadLetter>, BrokerError> {
        match number.checked_sub(FIRST_OF_ORDERED) {
            Some(number) => self.queues.dead_letter_by_number(number).await,
            None => self.owned().await?.dead_letter_by_number(number).await,
        }
    }

    async fn dead_letters_with(
        &self,
        wanted: &MessageQuery,
    ) -> Result<Vec<(u64, DeadLetter)>, BrokerError> {
        let mut letters = self.owned().await?.dead_letters_with(wanted).await?;
        if !self.broker.keeps_order() {
            let ordered = self.queues.dead_letters_with(wanted).await?;
            letters.extend(ordered.into_iter().map(numbered));
        }
        Ok(letters)
    }

    async fn blocks_its_key(&self, number: u64) -> Result<bool, BrokerError> {
        match number.checked_sub(FIRST_OF_ORDERED) {
            Some(number) => self.queues.blocks_its_key(number).await,
            None => self.owned().await?.blocks_its_key(number).await,
        }
    }

    async fn release_key(&self, number: u64) -> Result<bool, BrokerError> {
        match number.checked_sub(FIRST_OF_ORDERED) {
            Some(number) => self.queues.release_key(number).await,
            None => self.owned().await?.release_key(number).await,
        }
    }

    async fn replay(&self, number: u64) -> Result<bool, BrokerError> {
        match number.checked_sub(FIRST_OF_ORDERED) {
            Some(number) => self.queues.replay(number).await,
            None => self.owned().await?.replay(number).await,
        }
    }

    async fn discard(&self, number: u64) -> Result<bool, BrokerError> {
        match number.checked_sub(FIRST_OF_ORDERED) {
            Some(number) => self.queues.discard(number).await,
            None => self.owned().await?.discard(number).await,
        }
    }
}
