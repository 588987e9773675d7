//! This module declares, inspects and deletes the queue of each consumer, and the queue's bindings.

use lapin::{
    Channel, ExchangeKind,
    options::{
        ExchangeDeclareOptions, ExchangeDeleteOptions, QueueBindOptions, QueueDeclareOptions,
        QueueDeleteOptions,
    },
    types::{AMQPValue, FieldTable, ShortString},
};
use outbox_core::broker::{
    BrokerError, Source, SourceBacklog, SourceBroker, SourceSpec, async_trait,
};
use uuid::Uuid;

use super::{
    ControlChannel, RabbitMq,
    connection::{NOT_FOUND, PRECONDITION_FAILED, reply_code, short_string},
    source::RabbitMqSource,
};

impl RabbitMq {
    fn queue(&self, consumer: &str) -> Result<ShortString, BrokerError> {
        let name = self
            .endpoint
            .queues
            .get(consumer)
            .cloned()
            .unwrap_or_else(|| format!("{}.{consumer}", self.endpoint.exchange));
        short_string(&format!("the name of the queue `{name}`"), &name)
            .map_err(BrokerError::configuration)
    }

    /// Refuses to declare a default queue beside named queues. The consumer's name can be misspelt in `.queue(..)`. The
    /// queue that was meant would then have no reader.
    fn check_queue_is_named(&self, consumer: &str) -> Result<(), BrokerError> {
        let named = &self.endpoint.queues;
        if self.endpoint.is_passive || named.is_empty() || named.contains_key(consumer) {
            return Ok(());
        }
        Err(BrokerError::configuration(format!(
            "`.queue(..)` names the queues of {:?}, and none for consumer `{consumer}`. Correct a misspelt name, or add \
             `.queue({consumer:?}, {:?})`",
            Vec::from_iter(named.keys()),
            self.queue(consumer)?.as_str()
        )))
    }

    /// Returns the name of the exchange that records which database owns a consumer.
    fn owner_marker(&self, consumer: &str) -> Result<ShortString, BrokerError> {
        let name = format!("{}.owner", self.queue(consumer)?);
        short_string(&format!("the name of the exchange `{name}`"), &name)
            .map_err(BrokerError::configuration)
    }

    /// Runs an operation on a new channel. `action` is a verb, for errors.
    async fn on_queue<T, F: Future<Output = lapin::Result<T>>>(
        &self,
        action: &str,
        queue: &ShortString,
        operation: impl FnOnce(Channel, ShortString) -> F,
    ) -> Result<T, BrokerError> {
        let result = match self.channel().await {
            Ok(ControlChannel {
                channel,
                _connection,
            }) => operation(channel, queue.clone()).await,
            Err(error) => Err(error),
        };
        let action = || format!("{action} the queue `{queue}`");
        result.map_err(|error| self.endpoint.error(&action(), &error))
    }

    /// Returns the queue's counts, or `None` if the queue does not exist.
    async fn inspect(&self, queue: &ShortString) -> Result<Option<lapin::Queue>, BrokerError> {
        let options = QueueDeclareOptions {
            passive: true,
            ..QueueDeclareOptions::default()
        };
        let inspect = |channel: Channel, queue| async move {
            let found = channel.queue_declare(queue, options, FieldTable::default());
            match found.await {
                // The error's text is checked, too. RabbitMQ also answers `NOT_FOUND` for a queue that exists on a node
                // that is down.
                Err(error)
                    if reply_code(&error) == Some(NOT_FOUND)
                        && error.to_string().contains("no queue") =>
                {
                    Ok(None)
                }
                found => found.map(Some),
            }
        };
        self.on_queue("inspect", queue, inspect).await
    }
}

#[async_trait]
#[doc(hidden)]
impl SourceBroker for RabbitMq {
    fn validate(&self, spec: &SourceSpec) -> Result<(), BrokerError> {
        let queue = self.queue(&spec.name)?;
        let keys = binding_keys(spec)?;
        self.check_queue_is_named(&spec.name)?;
        if self.endpoint.is_passive {
            tracing::info!(
                %queue,
                bindings = Vec::from_iter(keys.iter().map(ShortString::as_str)).join(" "),
                "with `existing_topology()`, outbox cannot check the queue's bindings, durability, delivery limit, \
                 limits of length and age, single active consumer, or which database is its owner"
            );
        }
        Ok(())
    }

    /// Records which installation of outbox owns the consumer's queue, in the argument `alternate-exchange` of an
    /// unused exchange.
    ///
    /// AMQP cannot store metadata. But the server refuses to declare an exchange again with another alternate exchange,
    /// so the declaration of another installation fails.
    async fn claim(&self, spec: &SourceSpec, installation: Uuid) -> Result<(), BrokerError> {
        if self.endpoint.is_passive {
            return Ok(());
        }
        let queue = self.queue(&spec.name)?;
        let marker = self.owner_marker(&spec.name)?;
        let mut arguments = FieldTable::default();
        let owner = AMQPValue::LongString(format!("{queue}.{installation}").into());
        arguments.insert("alternate-exchange".into(), owner);
        let options = ExchangeDeclareOptions {
            durable: true,
            internal: true,
            ..ExchangeDeclareOptions::default()
        };
        let name = marker.clone();
        let declare = |channel: Channel, _| async move {
            let declared = channel.exchange_declare(name, ExchangeKind::Fanout, options, arguments);
            match declared.await {
                Err(error) if reply_code(&error) == Some(PRECONDITION_FAILED) => Ok(false),
                declared => declared.map(|()| true),
            }
        };
        let is_owner = self.on_queue("declare", &queue, declare).await?;
        if is_owner {
            return Ok(());
        }
        Err(BrokerError::configuration(format!(
            "the queue `{queue}` in RabbitMQ belongs to another database, and each database would get only a part of its \
             messages. Use another exchange or virtual host. If this database replaces the other one, delete the exchange \
             `{marker}`"
        )))
    }

    async fn declare(&self, spec: &SourceSpec) -> Result<(), BrokerError> {
        let queue = self.queue(&spec.name)?;
        let keys = binding_keys(spec)?;
        let declare = |channel: Channel, queue: ShortString| async move {
            self.endpoint.declare_exchange(&channel).await?;
            let declare_queue =
                |options| channel.queue_declare(queue.clone(), options, queue_arguments());
            // A passive declaration fails if the queue is missing, so that a deleted queue is reported and not silently replaced.
            if spec.exists || self.endpoint.is_passive {
                let passive = QueueDeclareOptions {
                    passive: true,
                    ..QueueDeclareOptions::durable()
                };
                declare_queue(passive).await?;
            }
            if self.endpoint.is_passive {
                return Ok(());
            }
            // Only a declaration that is not passive compares the queue's arguments with outbox's. It finds a queue
            // that somebody has replaced with other settings.
            declare_queue(QueueDeclareOptions::durable()).await?;
            for key in keys {
                let queue = queue.clone();
                let exchange = self.endpoint.exchange.clone();
                let options = QueueBindOptions::default();
                let arguments = FieldTable::default();
                let bound = channel.queue_bind(queue, exchange, key, options, arguments);
                bound.await?;
            }
            Ok(())
        };
        self.on_queue("declare", &queue, declare).await
    }

    async fn open(&self, spec: &SourceSpec) -> Result<Box<dyn Source>, BrokerError> {
        Ok(Box::new(
            RabbitMqSource::open(&self.endpoint, self.queue(&spec.name)?).await?,
        ))
    }

    async fn backlog(&self, spec: &SourceSpec) -> Result<SourceBacklog, BrokerError> {
        let queue = self.inspect(&self.queue(&spec.name)?).await?;
        let mut backlog = SourceBacklog::default();
        backlog.pending = queue
            .as_ref()
            .map_or(0, |queue| queue.message_count().into());
        backlog.readers = Some(queue.as_ref().map_or(0, lapin::Queue::consumer_count));
        backlog.is_missing = queue.is_none();
        // With an existing topology, RabbitMQ's operators may have bound the queue earlier. AMQP does not show that.
        if !spec.published_before.is_empty() {
            backlog.loss = Some(format!(
                "events of `{}` may have been published before the consumer had their handler, and RabbitMQ keeps none for a \
                 queue that is bound later; if the consumer needs only new events, give it `.start_at(StartAt::Now)`",
                spec.published_before.join("`, `")
            ));
        }
        Ok(backlog)
    }

    async fn unbind(&self, spec: &SourceSpec) -> Result<(), BrokerError> {
        if self.endpoint.is_passive {
            return Ok(());
        }
        let queue = self.queue(&spec.name)?;
        let keys = binding_keys(spec)?;
        let unbind = |channel: Channel, queue: ShortString| async move {
            for key in keys {
                let queue = queue.clone();
                let exchange = self.endpoint.exchange.clone();
                let unbound = channel.queue_unbind(queue, exchange, key, FieldTable::default());
                unbound.await?;
            }
            Ok(())
        };
        self.on_queue("unbind", &queue, unbind).await
    }

    async fn remove(&self, name: &str) -> Result<(), BrokerError> {
        if self.endpoint.is_passive {
            return Ok(());
        }
        let queue = self.queue(name)?;
        let marker = self.owner_marker(name)?;
        let delete = |channel: Channel, queue| async move {
            let deleted = channel.queue_delete(queue, QueueDeleteOptions::default());
            deleted.await?;
            let options = ExchangeDeleteOptions::default();
            channel.exchange_delete(marker, options).await
        };
        self.on_queue("delete", &queue, delete).await
    }
}

fn queue_arguments() -> FieldTable {
    let mut arguments = FieldTable::default();
    let quorum = AMQPValue::LongString("quorum".into());
    arguments.insert("x-queue-type".into(), quorum);
    // With a single active consumer, a new reader gets nothing until the messages of a frozen reader are back in the
    // queue. That keeps the order.
    arguments.insert("x-single-active-consumer".into(), true.into());
    // By default, RabbitMQ 4 drops a message after 20 deliveries, which an outage of the database can cause. The limit
    // is the largest number and not -1, because with -1 the server may put returned messages at the back of the queue.
    arguments.insert("x-delivery-limit".into(), AMQPValue::LongInt(i32::MAX));
    arguments
}

/// Converts the consumer's subjects into RabbitMQ's binding keys. The wildcard `*` stays. The wildcard `>` means one or
/// more tokens and becomes `*.#`, because `#` alone also matches zero tokens.
fn binding_keys(spec: &SourceSpec) -> Result<Vec<ShortString>, BrokerError> {
    let key = |filter: &String| {
        let what = format!("the subject `{filter}` of the consumer `{}`", spec.name);
        if filter.split('.').any(|token| token == "#") {
            return Err(BrokerError::configuration(format!(
                "{what} has the token `#`, which is a wildcard in RabbitMQ: write `>` for a wildcard, or rename the subject"
            )));
        }
        short_string(&what, &filter.replace('>', "*.#")).map_err(BrokerError::configuration)
    };
    spec.subjects.iter().map(key).collect()
}
