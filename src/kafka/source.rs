//! This module reads the records of one consumer, as a member of the consumer's group.
//!
//! A rebalance needs no special handling. Each owner of a partition starts at the committed offset, and all records
//! before that offset are in the database. So a record can arrive twice, but never before an earlier record of its
//! partition.

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::{FutureExt, StreamExt};
use outbox_core::broker::{
    BrokerError, Rewound, Source, SourceBacklog, SourceBroker, SourceSpec, StartAt, WireMessage,
    async_trait,
};
use rdkafka::{
    Message, Offset, TopicPartitionList,
    consumer::{CommitMode, Consumer, StreamConsumer},
    error::{KafkaError, RDKafkaErrorCode as Code},
};
use tokio::{
    task::coop::consume_budget,
    time::{Instant, timeout},
};
use uuid::Uuid;

use super::{
    Kafka,
    baseline::GroupBaseline,
    client::{ClientCallbacks, Detached, blocking},
    group::ConsumerGroup,
    position::GroupPosition,
    record::{self, SkippedRecord},
    skipped::SkippedRecords,
};

/// `receive` returns after it has skipped records of other subjects for this time, even without a message. Otherwise
/// its caller could not tell a source that only skips records from one that has no records.
const SKIP_FOR: Duration = Duration::from_secs(1);

/// The records of one consumer in Kafka.
pub(super) struct KafkaSource {
    consumer: Arc<Detached<StreamConsumer<ClientCallbacks>>>,
    group: Arc<ConsumerGroup>,
    spec: SourceSpec,
    skipped: SkippedRecords,
    /// The group's position when the source was opened.
    opened_at: GroupPosition,
    /// The earlier offsets that this source commits, in place of reading.
    rewind_to: Option<TopicPartitionList>,
    /// The offsets of the last commit, by topic and partition. An unchanged position is not committed again.
    committed: HashMap<(String, i32), Offset>,
    /// The error that ends the source. `receive` first returns the messages that came before the error.
    error: Option<KafkaError>,
    /// Whether the warning about records without a subject has been logged.
    has_warned: bool,
}

impl KafkaSource {
    fn open(
        kafka: &Kafka,
        spec: &SourceSpec,
        opened_at: GroupPosition,
    ) -> Result<Self, BrokerError> {
        let group = kafka.group(&spec.name);
        let consumer: Detached<StreamConsumer<_>> = kafka
            .settings
            .create(&[("group.id", &spec.name)], &group.context)?;
        let topics = kafka.topics.of_consumer(spec);
        let names: Vec<_> = topics.iter().map(String::as_str).collect();
        let subscribed = consumer.subscribe(&names);
        subscribed.map_err(|error| group.failed("subscribe to the topics", &error))?;
        let rewind_to = group.rewind_to.lock().take();
        Ok(Self {
            consumer: Arc::new(consumer),
            rewind_to,
            group,
            spec: spec.clone(),
            skipped: SkippedRecords::new(&spec.subjects),
            opened_at,
            committed: HashMap::new(),
            error: None,
            has_warned: false,
        })
    }

    /// Commits `offsets` as a member, because Kafka refuses the commits of others while the group has any member.
    async fn commit_as_member(&self, offsets: TopicPartitionList) -> Result<(), BrokerError> {
        const POLL: Duration = Duration::from_millis(100);
        let failed = |error| {
            self.group
                .failed("return to the offsets that the database has", &error)
        };
        while self.consumer.assignment().map_err(failed)?.count() == 0 {
            if let Ok(Err(error)) = timeout(POLL, self.consumer.recv()).await
                && !is_transient(&error)
            {
                return Err(failed(error));
            }
        }
        let consumer = Arc::clone(&self.consumer);
        blocking(move || consumer.commit(&offsets, CommitMode::Sync))
            .await?
            .map_err(failed)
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
        // After an offset reset, `ack` commits no offsets, so that the loss stays visible. The caller of `declare` has
        // recorded that loss in the database, so `ack` may commit offsets again.
        self.group(&spec.name)
            .context
            .has_reset
            .store(false, Ordering::Relaxed);
        if GroupBaseline::of(spec).has_expired {
            self.on_group(spec, ConsumerGroup::refuse_expired).await?;
        }
        // A consumer that starts at the beginning needs no set-up. Kafka keeps records for all groups, and a group
        // without offsets reads from the oldest record.
        if spec.start != StartAt::Now {
            return Ok(());
        }
        self.on_group(spec, ConsumerGroup::start_at_end).await
    }

    async fn open(&self, spec: &SourceSpec) -> Result<Box<dyn Source>, BrokerError> {
        let position = self.on_group(spec, ConsumerGroup::position).await?;
        Ok(Box::new(KafkaSource::open(self, spec, position)?))
    }

    fn can_rewind(&self) -> bool {
        true
    }

    async fn rewind(
        &self,
        spec: &SourceSpec,
        limit: Option<Duration>,
    ) -> Result<Rewound, BrokerError> {
        let stored = GroupPosition::parse(spec.position.as_deref());
        let Some(stored) = stored.filter(|_| GroupBaseline::of(spec).has_position) else {
            return Ok(Rewound::NotNeeded);
        };
        self.on_group(spec, move |group, topics| {
            group.rewind(topics, &stored, limit)
        })
        .await
    }

    async fn backlog(&self, spec: &SourceSpec) -> Result<SourceBacklog, BrokerError> {
        let owned = spec.clone();
        let baseline = GroupBaseline::of(spec);
        self.on_group(spec, move |group, topics| {
            group.backlog(topics, &owned, baseline)
        })
        .await
    }

    async fn remove(&self, name: &str) -> Result<(), BrokerError> {
        let group = self.group(name);
        let listed = self.group(name);
        // The group is deleted only if the server lists it. librdkafka 2.16 would abort the process if it had to delete
        // a group on a server without the API for groups.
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
        if let Some(offsets) = self.rewind_to.clone() {
            self.commit_as_member(offsets).await?;
            return Err(BrokerError::unavailable(
                "the group has returned to the offsets that the database has, and is joined again",
            ));
        }
        let mut messages = Vec::new();
        let began = Instant::now();
        let mut records = self.consumer.stream();
        let mut bytes = 0;
        while messages.len() < max && bytes < WireMessage::PAGE_BYTES && self.error.is_none() {
            // Nothing is awaited after the first message, so a dropped future loses none.
            let next = if messages.is_empty() {
                consume_budget().await;
                records.next().await
            } else {
                records.next().now_or_never().flatten()
            };
            match next {
                Some(Ok(record)) => match record::message(&record, &self.spec) {
                    Ok(message) => {
                        bytes += message.size();
                        messages.push(message);
                    }
                    Err(SkippedRecord::Anonymous) if !self.has_warned => {
                        self.has_warned = true;
                        tracing::warn!(
                            topic = record.topic(),
                            "a consumer skips records that are no CloudEvents and lack the header `outbox-subject`; \
                             their subject is the name of their topic"
                        );
                    }
                    Err(skipped) => {
                        self.skipped.add(skipped);
                        if began.elapsed() > SKIP_FOR {
                            break;
                        }
                    }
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

    fn position(&self) -> Option<String> {
        if self.rewind_to.is_some() {
            return None;
        }
        // A partition that a rebalance has taken away keeps the offset of the last commit.
        let mut known = self.opened_at.clone();
        for ((topic, partition), offset) in &self.committed {
            known.set(topic, *partition, offset.to_raw()?.try_into().ok()?);
        }
        known.to_json(&self.consumer.position().ok()?)
    }

    fn amend_checkpoint(&self, saved: Option<&str>) -> Option<String> {
        let mut baseline = GroupBaseline::parse(saved);
        let before = baseline.skipped.clone();
        if !self.skipped.is_empty() {
            baseline.skipped.merge(&self.skipped);
        }
        if baseline.skipped == before && baseline.has_position {
            return None;
        }
        baseline.has_position = true;
        baseline.to_json()
    }

    async fn ack(&mut self) -> Result<(), BrokerError> {
        // After an offset reset, Kafka has deleted records that this group had not read. Only the old committed offsets
        // show that loss, so they are not overwritten until the loss is recorded in the database.
        if self.rewind_to.is_some() || self.group.context.has_reset.load(Ordering::Relaxed) {
            return Ok(());
        }
        let failed = |error| self.group.failed("commit the offsets", &error);
        // The client's position is committed, and not the offsets of the returned messages, because the position is
        // also past skipped records and transaction markers. It has only the partitions that this member owns.
        let mut position = self.consumer.position().map_err(failed)?.to_topic_map();
        position.retain(|_, offset| matches!(offset, Offset::Offset(_)));
        if position
            .iter()
            .all(|(partition, offset)| self.committed.get(partition) == Some(offset))
        {
            return Ok(());
        }
        let offsets = TopicPartitionList::from_topic_map(&position).map_err(failed)?;
        for mut partition in offsets.elements() {
            partition.set_metadata(&*self.group.owner.lock());
        }
        let consumer = Arc::clone(&self.consumer);
        match blocking(move || consumer.commit(&offsets, CommitMode::Sync)).await? {
            Ok(()) => self.committed.extend(position),
            // A commit that fails during a rebalance is ignored. Returning the error would close the source, and
            // leaving the group would start another rebalance. Either the next call commits the offsets, or the records
            // are redelivered.
            Err(error) if is_rebalance(&error) => {}
            Err(error) => return Err(failed(error)),
        }
        Ok(())
    }

    async fn close(self: Box<Self>) {
        // Closing the client leaves the group, so that the next reader need not wait for the session's time-out. If a
        // commit still holds the client, the client closes when that commit ends.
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

/// Returns whether librdkafka recovers from this error by retrying. If the error lasts, the group's backlog reports it.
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
