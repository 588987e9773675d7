//! Reads the records of one consumer, as a member of its group.
//!
//! A rebalance needs no code. Each owner of a partition starts at the committed offset, and all records before that offset are
//! in the database. So a record can come twice, and never before an earlier one of its partition.

use std::{
    collections::HashMap,
    fmt, mem,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::{FutureExt, StreamExt};
use outbox_core::{
    broker::{
        BrokerError, Source, SourceBacklog, SourceBroker, SourceSpec, StartAt, WireMessage,
        async_trait,
    },
    periods::Periods,
};
use rdkafka::{
    Message, Offset, TopicPartitionList,
    consumer::{CommitMode, Consumer, StreamConsumer},
    error::{KafkaError, RDKafkaErrorCode as Code},
};
use tokio::{task::coop::consume_budget, time::Instant};
use uuid::Uuid;

use super::{
    Kafka,
    client::{Context, Detached, blocking},
    group::Group,
    record::{self, Skipped},
};

/// `receive` returns after it has skipped records for so long, so that the store does not take it for idle.
const SKIP_FOR: Duration = Duration::from_secs(1);

/// The records of one consumer in Kafka.
pub(super) struct KafkaSource {
    consumer: Arc<Detached<StreamConsumer<Context>>>,
    group: Arc<Group>,
    subjects: Vec<String>,
    committed: HashMap<(String, i32), Offset>,
    /// An error ends the source, after `receive` has returned the messages before it.
    error: Option<KafkaError>,
    has_warned: bool,
}

impl KafkaSource {
    pub(super) fn open(kafka: &Kafka, spec: &SourceSpec) -> Result<Self, BrokerError> {
        let group = kafka.group(&spec.name);
        let consumer: Detached<StreamConsumer<_>> = kafka
            .settings
            .create(&[("group.id", &spec.name)], &group.context)?;
        let topics = kafka.topics.of_consumer(spec);
        let topics: Vec<_> = topics.iter().map(String::as_str).collect();
        let subscribed = consumer.subscribe(&topics);
        subscribed.map_err(|error| group.failed("subscribe to the topics", &error))?;
        Ok(Self {
            consumer: Arc::new(consumer),
            group,
            subjects: spec.subjects.clone(),
            committed: HashMap::new(),
            error: None,
            has_warned: false,
        })
    }
}

#[async_trait]
#[doc(hidden)]
impl SourceBroker for Kafka {
    fn validate(&self, spec: &SourceSpec) -> Result<(), BrokerError> {
        self.topics.validate(spec)
    }

    async fn claim(&self, spec: &SourceSpec, installation: Uuid) -> Result<(), BrokerError> {
        self.on_group(spec, move |group, topics| group.claim(topics, installation))
            .await
    }

    async fn declare(&self, spec: &SourceSpec) -> Result<(), BrokerError> {
        self.group(&spec.name)
            .context
            .has_reset
            .store(false, Ordering::Relaxed);
        if spec.idle_for > Some(Periods::current().position_expiry) {
            self.on_group(spec, Group::refuse_expired).await?;
        }
        // Kafka keeps records for all groups, and a group without offsets starts at the beginning.
        if spec.start != StartAt::Now {
            return Ok(());
        }
        self.on_group(spec, Group::start_at_end).await
    }

    async fn open(&self, spec: &SourceSpec) -> Result<Box<dyn Source>, BrokerError> {
        Ok(Box::new(KafkaSource::open(self, spec)?))
    }

    async fn backlog(&self, spec: &SourceSpec) -> Result<SourceBacklog, BrokerError> {
        let checkpoint = spec.checkpoint.clone();
        self.on_group(spec, move |group, topics| {
            group.backlog(topics, checkpoint.as_deref())
        })
        .await
    }

    async fn remove(&self, name: &str) -> Result<(), BrokerError> {
        let (group, listed) = (self.group(name), self.group(name));
        // librdkafka 2.16 aborts the process if it is to delete a group on a server without the API for groups.
        if blocking(move || listed.is_listed()).await?? {
            group.delete().await?;
        }
        self.groups.lock().remove(name);
        Ok(())
    }
}

#[async_trait]
impl Source for KafkaSource {
    async fn receive(&mut self, max: usize) -> Result<Vec<WireMessage>, BrokerError> {
        let (mut messages, began) = (Vec::new(), Instant::now());
        let mut records = self.consumer.stream();
        while messages.len() < max && self.error.is_none() {
            // Nothing is awaited after the first message, so a dropped future loses none.
            let next = if messages.is_empty() {
                consume_budget().await;
                records.next().await
            } else {
                records.next().now_or_never().flatten()
            };
            match next {
                Some(Ok(record)) => match record::message(&record, &self.subjects) {
                    Ok(message) => messages.push(message),
                    Err(Skipped::NoSubject) if !mem::replace(&mut self.has_warned, true) => {
                        tracing::warn!(
                            topic = record.topic(),
                            "a consumer skips records without the header `outbox-subject`; their subject is the name of their topic"
                        );
                    }
                    Err(_) if began.elapsed() > SKIP_FOR => break,
                    Err(_) => {}
                },
                Some(Err(error)) if is_transient(&error) => {}
                Some(Err(error)) => self.error = Some(error),
                None => break,
            }
        }
        match &self.error {
            Some(error) if messages.is_empty() => Err(self.group.failed("read the records", error)),
            _ => Ok(messages),
        }
    }

    async fn ack(&mut self) -> Result<(), BrokerError> {
        // The old offsets show the loss. They stay until the store has recorded it.
        if self.group.context.has_reset.load(Ordering::Relaxed) {
            return Ok(());
        }
        let failed = |error| self.group.failed("commit the offsets", &error);
        // The position is also after skipped records and transaction markers. It has only the partitions that this member owns.
        let mut position = self.consumer.position().map_err(failed)?.to_topic_map();
        position.retain(|_, offset| matches!(offset, Offset::Offset(_)));
        if position.is_empty() || position == self.committed {
            self.committed = position;
            return Ok(());
        }
        let offsets = TopicPartitionList::from_topic_map(&position).map_err(failed)?;
        for mut partition in offsets.elements() {
            partition.set_metadata(&*self.group.owner.lock());
        }
        let consumer = Arc::clone(&self.consumer);
        match blocking(move || consumer.commit(&offsets, CommitMode::Sync)).await? {
            Ok(()) => self.committed = position,
            // Leaving the group would start another rebalance. The next call commits, or the records come again.
            Err(error) if is_rebalance(&error) => {}
            Err(error) => return Err(failed(error)),
        }
        Ok(())
    }

    async fn close(self: Box<Self>) {
        // Leaves the group, so that the next reader does not wait for the session's end. A running commit does that later.
        if let Some(consumer) = Arc::into_inner(self.consumer) {
            consumer.close().await;
        }
    }
}

impl fmt::Debug for KafkaSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaSource").finish_non_exhaustive()
    }
}

/// librdkafka recovers from these errors. If one lasts, the group's backlog reports it.
fn is_transient(error: &KafkaError) -> bool {
    matches!(
        error,
        KafkaError::MessageConsumption(
            Code::BrokerTransportFailure
                | Code::AllBrokersDown
                | Code::Resolve
                | Code::OperationTimedOut
                | Code::PollExceeded
                | Code::UnknownTopic
                | Code::UnknownPartition
                | Code::UnknownTopicOrPartition
        )
    )
}

fn is_rebalance(error: &KafkaError) -> bool {
    matches!(
        error,
        KafkaError::ConsumerCommit(
            Code::RebalanceInProgress
                | Code::IllegalGeneration
                | Code::UnknownMemberId
                | Code::AssignmentLost
        )
    )
}
