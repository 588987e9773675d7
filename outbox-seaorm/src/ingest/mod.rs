//! Chooses the way from a broker to a consumer, and joins the broker with the queues in the database.
//!
//! ```text
//! broker ──► transfer, in one process at a time ──► queue in the database ──► handlers, in all processes
//! ```
//!
//! | broker | these messages go through the queue |
//! |---|---|
//! | `direct`: JetStream | those of a consumer with order or slots, and the older ones of an added subject |
//! | `source`: RabbitMQ, Kafka | all |
//! | the database | all. The relay writes into the queue, so there is no transfer |

mod direct;
mod in_order;
mod input;
mod lost_commits;
mod merged;
mod problems;
mod queueless;
pub(crate) mod source;
mod subscription;
mod tick;
mod time_limit;
mod transfer;
mod unlisted;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::try_join_all;
use outbox_core::{
    broker::{
        Broker, BrokerError, BrokerErrorKind, ConsumerProgress, ConsumerSpec, DeadLetter, Instance,
        StreamPosition, SubscribingBroker, Subscription,
    },
    error::StoreError,
    internal::Chain,
    store::{
        Announcement, ConsumerDescription, EarlierLetter, MessageKey, Move, QueueStore,
        SubjectRecord,
    },
};
use tokio::time::Instant;

use crate::{
    SeaOrm,
    dead_letter::{
        copies, earlier,
        replay::{schedule, subscription::ReplaySubscription, unhandled},
        resolve,
        write::{self, DlqCopy},
    },
    moves,
    queue::{
        self, broadcast::BroadcastSubscription, broker_error, consumer_queue::Queue, progress,
    },
    service_record::subscriptions,
};

#[async_trait]
#[doc(hidden)]
impl QueueStore for SeaOrm {
    async fn direct_broker(
        &self,
        broker: &Broker,
    ) -> Result<Option<Arc<dyn SubscribingBroker>>, BrokerError> {
        let Broker::Direct(broker) = broker else {
            return Ok(None);
        };
        let owner = self.owner().await.map_err(broker_error)?;
        Ok(Some(match owner {
            Some(owner) => broker.owned_by(&owner),
            None => Arc::clone(broker),
        }))
    }

    async fn subscribe(
        &self,
        broker: &Broker,
        spec: &ConsumerSpec,
    ) -> Result<Box<dyn Subscription>, BrokerError> {
        Ok(match (self.direct_broker(broker).await?, broker) {
            (Some(direct), _) => direct::subscribe(self, direct.as_ref(), spec).await?,
            (None, Broker::Source(source)) => {
                Box::new(source::subscribe(self, source, spec).await?)
            }
            (None, _) => Box::new(queue::subscribe(self, spec, resolve::handled).await?),
        })
    }

    async fn subscribe_instance(
        &self,
        broker: &Broker,
        spec: &ConsumerSpec,
        instance: &Instance,
    ) -> Result<Box<dyn Subscription>, BrokerError> {
        match (self.direct_broker(broker).await?, broker) {
            (Some(direct), _) => direct.subscribe_instance(spec, instance).await,
            (None, Broker::Source(_)) => Err(BrokerError::configuration(format!(
                "consumer `{}` runs on every instance, and its broker does not support that",
                spec.name
            ))),
            (None, _) => {
                let broadcast = BroadcastSubscription::open(self, spec, instance).await;
                Ok(Box::new(broadcast.map_err(broker_error)?))
            }
        }
    }

    async fn subscriptions(&self) -> Result<SubjectRecord, StoreError> {
        subscriptions::read(self).await
    }

    async fn prepare_move(
        &self,
        broker: &Broker,
        spec: &ConsumerSpec,
        planned: &Move,
    ) -> Result<(), BrokerError> {
        match (self.direct_broker(broker).await?, broker) {
            (Some(direct), _) => direct::prepare_move(self, direct.as_ref(), planned).await,
            (None, Broker::Source(source)) => {
                source::prepare_move(self, source, spec, planned).await
            }
            (None, _) => Ok(()),
        }
    }

    async fn settle_moved_letters(&self) -> Result<(), StoreError> {
        moves::maintain(self).await
    }

    async fn earlier_letter(
        &self,
        consumer: &str,
        inbox: &str,
        key: MessageKey,
        origin: &StreamPosition,
    ) -> Result<Option<EarlierLetter>, StoreError> {
        earlier::letter(self, consumer, inbox, key, origin).await
    }

    async fn retry_delay(
        &self,
        consumer: &str,
        id: uuid::Uuid,
    ) -> Result<Option<Duration>, StoreError> {
        earlier::retry_delay(self, consumer, id).await
    }

    fn subscribe_replays(&self, spec: &ConsumerSpec) -> Box<dyn Subscription> {
        Box::new(ReplaySubscription::new(self, spec))
    }

    async fn replay_unhandled(
        &self,
        consumers: &[ConsumerDescription],
        max_age: Duration,
    ) -> Result<u64, StoreError> {
        unhandled::replay(self, consumers, max_age).await
    }

    async fn oldest_unsettled(
        &self,
        broker: &Broker,
        spec: &ConsumerSpec,
    ) -> Result<Option<Duration>, BrokerError> {
        let queue = Queue::named(self, self.service.qualify(&spec.name));
        let mut oldest = None;
        if let Some(direct) = self.direct_broker(broker).await? {
            oldest = direct.oldest_unsettled(spec).await?;
        }
        if let Broker::Source(source) = broker {
            let backlog = source::backlog(self, source, &spec.name, &spec.subjects).await?;
            // The caller uses this age to decide which inbox rows can be pruned. RabbitMQ and Kafka do not report the
            // age of their backlog. While no process reads that backlog, it can hold old copies of handled messages.
            // The error keeps the inbox from pruning the rows that are needed to drop those copies.
            if backlog.pending > 0 && backlog.readers == Some(0) {
                return Err(BrokerError::unavailable(format!(
                    "the age of the messages that wait for `{}` is unknown",
                    queue.name
                )));
            }
        }
        let in_queue = progress::of(&queue, Instant::now())
            .await
            .map_err(broker_error)?;
        Ok(oldest.max(in_queue.oldest))
    }

    async fn consumers(&self, broker: &Broker) -> Result<Vec<ConsumerProgress>, BrokerError> {
        let mut all = match self.direct_broker(broker).await? {
            Some(direct) => direct.consumers().await?,
            None => Vec::new(),
        };
        let in_queues = progress::of_consumers(self).await.map_err(broker_error)?;
        add_progress(&mut all, in_queues);
        if let Broker::Source(source) = broker {
            let requests: Vec<_> = all
                .iter()
                .map(|consumer| source::backlog(self, source, &consumer.name, &consumer.subjects))
                .collect();
            for (backlog, consumer) in try_join_all(requests).await?.into_iter().zip(&mut all) {
                consumer.stream = source.describe().kind;
                consumer.pending += backlog.pending;
                // If the broker counts no reader, `read` is unknown and not `false`. A running transfer also stops
                // reading from the broker while its queue is full.
                consumer.read = (backlog.readers > Some(0)).then_some(true);
            }
        }
        let replays = schedule::backlogs(self).await.map_err(broker_error)?;
        add_progress(&mut all, replays);
        Ok(all)
    }

    async fn known_consumers(&self, broker: &Broker) -> Result<Vec<ConsumerProgress>, BrokerError> {
        let direct = match (
            self.consumers(broker).await,
            self.direct_broker(broker).await?,
        ) {
            (Err(error), Some(direct)) if error.kind() != BrokerErrorKind::Unavailable => direct,
            (listed, _) => return listed,
        };
        let mut all = unlisted::progress(self, direct.as_ref()).await?;
        add_progress(
            &mut all,
            progress::of_consumers(self).await.map_err(broker_error)?,
        );
        add_progress(
            &mut all,
            schedule::backlogs(self).await.map_err(broker_error)?,
        );
        Ok(all)
    }

    async fn dead_letter(
        &self,
        broker: &Broker,
        letter: &DeadLetter,
        key: Option<MessageKey>,
        replayed: Option<u64>,
        announcement: Option<&Announcement>,
    ) -> Result<u64, StoreError> {
        let dlq = match broker {
            Broker::Direct(_) if !letter.reason.is_missing_handler() => DlqCopy::Wanted,
            _ => DlqCopy::None,
        };
        let number = write::store(self, letter, key, replayed, dlq, announcement).await?;
        if dlq == DlqCopy::Wanted
            && let Ok(Some(direct)) = self.direct_broker(broker).await
            && let Err(error) = copies::update(self, direct.as_ref(), number).await
        {
            tracing::warn!(
                consumer = letter.consumer,
                error = %Chain(&error),
                "a dead letter is stored in the database, and its copy in the DLQ follows later"
            );
        }
        Ok(number)
    }

    async fn update_copies(&self, broker: &Broker) -> Result<(), BrokerError> {
        match self.direct_broker(broker).await? {
            Some(direct) => copies::update_all(self, direct.as_ref()).await,
            None => Ok(()),
        }
    }
}

/// Adds the counts of `parts` to the consumers of the same name. A consumer's messages can wait in its broker, in its
/// queue and as replays.
fn add_progress(all: &mut Vec<ConsumerProgress>, parts: Vec<ConsumerProgress>) {
    for part in parts {
        let Some(consumer) = all.iter_mut().find(|consumer| consumer.name == part.name) else {
            all.push(part);
            continue;
        };
        consumer.pending += part.pending;
        consumer.ack_pending += part.ack_pending;
        consumer.blocked_keys += part.blocked_keys;
        consumer.redelivered += part.redelivered;
        consumer.oldest = consumer.oldest.max(part.oldest);
    }
}
