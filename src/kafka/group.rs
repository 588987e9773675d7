//! This module reads and sets the offsets of a consumer group, without joining the group. Most calls block their
//! thread.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use outbox_core::{
    broker::{BrokerError, BrokerErrorKind, Rewound, SourceBacklog, SourceSpec},
    periods::Periods,
};
use parking_lot::Mutex;
use rdkafka::{
    Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions},
    consumer::{BaseConsumer, CommitMode, Consumer},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code},
};
use tokio::time::Instant;
use uuid::Uuid;

use super::{
    baseline::GroupBaseline,
    client::{ClientCallbacks, Detached},
    offsets::{Offsets, PartitionOffsets, UnreadRecord},
    position::GroupPosition,
    settings::KafkaSettings,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// Counting the members asks each broker for its groups, so the count is kept for this time.
const COUNT_EVERY: Duration = Duration::from_secs(5);
/// The time-out for counting a group's members. It is short, because each count takes this long while one broker is
/// down.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// The prefix of the metadata that outbox commits with each offset. The installation id follows the prefix, and
/// identifies the database into which the group's records go.
const OWNER: &str = "outbox-installation=";

type OffsetClient = BaseConsumer<ClientCallbacks>;

/// What is known about the members of a consumer group.
#[derive(Clone, Copy, PartialEq, Eq)]
enum GroupMembers {
    Counted(u32),
    /// A member has `group.protocol=consumer`, so it is another program. outbox always uses the classic protocol.
    Foreign,
    /// The server does not describe groups, or not to this user.
    Unknown,
}

#[derive(Clone, Copy)]
struct CachedMembers {
    members: GroupMembers,
    counted_at: Instant,
}

/// The partitions of a consumer's topics. A missing topic or leader does not stop the other partitions.
struct TopicPartitions {
    readable: TopicPartitionList,
    unreadable: Vec<UnreadableTopic>,
}

/// A topic that cannot be read, or that has a partition without a leader.
struct UnreadableTopic {
    topic: String,
    code: Code,
}

/// The Kafka consumer group of one consumer.
pub(super) struct ConsumerGroup {
    name: String,
    settings: Arc<KafkaSettings>,
    /// The callbacks of the group's clients. The clients that read the group's records use them, too, so that an offset
    /// reset in such a client is seen here.
    pub(super) context: ClientCallbacks,
    client: Mutex<Option<Arc<Detached<OffsetClient>>>>,
    /// The time since which each record has been the first unread record of its partition.
    waiting_since: Mutex<HashMap<UnreadRecord, Instant>>,
    /// A client with `read_committed`, which finds where the oldest open transaction of a partition begins. It exists
    /// only while a partition makes no progress.
    committed_reader: Mutex<Option<Detached<OffsetClient>>>,
    members: Mutex<Option<CachedMembers>>,
    /// The metadata to commit with each offset: [`OWNER`] and the id of this installation.
    pub(super) owner: Mutex<String>,
    /// The earlier offsets that the next source must commit.
    pub(super) rewind_to: Mutex<Option<TopicPartitionList>>,
}

impl ConsumerGroup {
    pub(super) fn new(name: &str, settings: Arc<KafkaSettings>) -> Self {
        Self {
            name: name.to_owned(),
            context: ClientCallbacks::new(&settings),
            settings,
            client: Mutex::default(),
            members: Mutex::default(),
            waiting_since: Mutex::default(),
            committed_reader: Mutex::default(),
            owner: Mutex::default(),
            rewind_to: Mutex::default(),
        }
    }

    /// Checks that the group belongs to this installation of outbox. Fails if another installation has committed the
    /// group's offsets, or if another program is a member. Each of them would get only a part of the records.
    pub(super) fn claim(
        &self,
        topics: &BTreeSet<String>,
        installation: Uuid,
    ) -> Result<(), BrokerError> {
        let own = format!("{OWNER}{installation}");
        let has_foreign_offset = self.call("read the offsets", |client| {
            let committed = committed(client, &partitions(client, topics)?.readable)?;
            let is_foreign = |metadata: &str| metadata.starts_with(OWNER) && metadata != own;
            Ok(committed
                .elements()
                .iter()
                .any(|offset| is_foreign(offset.metadata())))
        })?;
        if has_foreign_offset {
            return Err(BrokerError::configuration(format!(
                "the Kafka consumer group `{}` belongs to another database, and each database would get only a part \
                 of the records. Use another service name or cluster. If this database replaces the other one, reset \
                 the group's offsets, for example with `{}`",
                self.name,
                self.reset_command("--all-topics --shift-by 0")
            )));
        }
        *self.owner.lock() = own;
        let members = self.call("find the members", |client| {
            Ok(self.members(client, &partitions(client, topics)?.readable))
        })?;
        self.foreign_member_error(members)
            .map_or(Ok(()), |text| Err(BrokerError::configuration(text)))
    }

    /// Makes a new group skip the existing records, by committing the end of each partition. Does nothing if the group
    /// already has an offset.
    pub(super) fn start_at_end(&self, topics: &BTreeSet<String>) -> Result<(), BrokerError> {
        self.call("set the first offsets", |client| {
            let TopicPartitions {
                readable: partitions,
                unreadable,
            } = partitions(client, topics)?;
            // An unreadable partition would get no offset here, and would later be read from its beginning. That is
            // right only for a topic that does not exist yet, so any other error fails the call.
            let mut codes = unreadable.into_iter().map(|unreadable| unreadable.code);
            if let Some(code) = codes.find(|code| *code != Code::UnknownTopicOrPartition) {
                return Err(KafkaError::MetadataFetch(code));
            }
            if partitions.count() == 0 || offsets(client, &partitions)?.has_committed() {
                return Ok(());
            }
            let ends = offsets_at(client, &partitions, Offset::End)?;
            numbers(&ends)?;
            for mut end in ends.elements() {
                end.set_metadata(&*self.owner.lock());
            }
            client.commit(&ends, CommitMode::Sync)
        })
    }

    /// Returns where the group continues in each partition.
    pub(super) fn position(&self, topics: &BTreeSet<String>) -> Result<GroupPosition, BrokerError> {
        self.call("read the offsets", |client| {
            let mut position = GroupPosition::default();
            for (topic, partitions) in offsets(client, &partitions(client, topics)?.readable)?.0 {
                for (id, partition) in partitions {
                    position.set(&topic, id, partition.next());
                }
            }
            Ok(position)
        })
    }

    /// Lets the next source move each offset that outbox has committed beyond `stored` back to it. An operator's offsets stay.
    pub(super) fn rewind(
        &self,
        topics: &BTreeSet<String>,
        stored: &GroupPosition,
        limit: Option<Duration>,
    ) -> Result<Rewound, BrokerError> {
        *self.rewind_to.lock() = None;
        self.call("return to the offsets that the database has", |client| {
            let mut target = TopicPartitionList::new();
            let mut committed = Vec::new();
            let mut records = 0;
            for (topic, partitions) in offsets(client, &partitions(client, topics)?.readable)?.0 {
                for (id, now) in partitions.into_iter().filter(|(_, now)| !now.is_foreign) {
                    let ahead = now
                        .committed
                        .zip(stored.get(&topic, id))
                        .filter(|(committed, stored)| committed > stored);
                    if let Some((offset, stored)) = ahead {
                        target.add_partition_offset(
                            &topic,
                            id,
                            Offset::Offset(stored.cast_signed()),
                        )?;
                        committed.push(offset);
                        records += offset - stored;
                    }
                }
            }
            if committed.is_empty() {
                return Ok(Rewound::NotNeeded);
            }
            let latest = limit.map(|limit| Duration::from_secs(stored.at) + limit);
            if let Some(latest) =
                latest.filter(|latest| UNIX_EPOCH.elapsed().is_ok_and(|now| now > *latest))
            {
                let millis = latest.as_millis().try_into().unwrap_or(i64::MAX);
                let later = numbers(&offsets_at(client, &target, Offset::Offset(millis))?)?;
                if later
                    .iter()
                    .zip(&committed)
                    .any(|(later, committed)| later.is_some_and(|later| later < *committed))
                {
                    return Ok(Rewound::TooFar);
                }
            }
            for mut partition in target.elements() {
                partition.set_metadata(&*self.owner.lock());
            }
            *self.rewind_to.lock() = Some(target);
            Ok(Rewound::Messages(records))
        })
    }

    /// Fails if Kafka has forgotten the group's offsets and still has records. The group would read them from the
    /// beginning. The inbox can have forgotten the oldest records, too, so they would be handled twice.
    pub(super) fn refuse_expired(&self, topics: &BTreeSet<String>) -> Result<(), BrokerError> {
        let has_expired = self.call("read the offsets", |client| {
            let offsets = offsets(client, &partitions(client, topics)?.readable)?;
            Ok(offsets.reads_from_beginning())
        })?;
        if !has_expired {
            return Ok(());
        }
        let names = Vec::from_iter(topics.iter().map(String::as_str)).join(" --topic ");
        Err(BrokerError::configuration(format!(
            "Kafka has forgotten the offsets of the consumer group `{}`, and old records could have their effects again. Set \
             the offsets to a time shortly before the first unhandled record: `{}`. TIME is in UTC, such as \
             2030-01-31T12:00:00.000",
            self.name,
            self.reset_command(&format!("--topic {names} --to-datetime TIME"))
        )))
    }

    /// Returns the command with which an operator resets the group's offsets.
    fn reset_command(&self, arguments: &str) -> String {
        let servers = self.settings.servers.join(",");
        let name = &self.name;
        format!(
            "kafka-consumer-groups.sh --bootstrap-server {servers} --group {name} --reset-offsets {arguments} --execute"
        )
    }

    /// Counts the group's unread records and members, and finds the records that were lost since `baseline`.
    pub(super) fn backlog(
        &self,
        topics: &BTreeSet<String>,
        spec: &SourceSpec,
        mut baseline: GroupBaseline,
    ) -> Result<SourceBacklog, BrokerError> {
        self.call("read the offsets", |client| {
            let partitions = partitions(client, topics)?;
            let unreadable =
                partitions
                    .unreadable
                    .first()
                    .map(|UnreadableTopic { topic, code }| {
                        let why = match code {
                            Code::UnknownTopicOrPartition => {
                                "it does not exist; create it".to_owned()
                            }
                            other => other.to_string(),
                        };
                        format!(
                            "`{}` cannot read the Kafka topic `{topic}`: {why}",
                            self.name
                        )
                    });
            let offsets = offsets(client, &partitions.readable)?;
            let members = self.members(client, &partitions.readable);
            let open_transaction = self.open_transaction(&offsets);
            let pending = offsets.pending();
            baseline.has_expired &= offsets.reads_from_beginning();
            let deleted = baseline.offsets.advance(offsets);
            let missed = baseline.skipped.take_missed(spec);
            let readers = match members {
                GroupMembers::Counted(count) => Some(count),
                _ => None,
            };
            let mut backlog = SourceBacklog::default();
            backlog.pending = pending;
            backlog.readers = readers;
            backlog.problem = self
                .foreign_member_error(members)
                .or(unreadable)
                .or(open_transaction);
            backlog.loss = deleted
                .into_iter()
                .chain(missed)
                .reduce(|one, other| format!("{one}; {other}"));
            backlog.checkpoint = baseline.to_json();
            Ok(backlog)
        })
    }

    /// Returns whether the server lists the group. The result is `false` for a server that cannot list groups. On such
    /// a server, outbox does not delete the group, and its offsets stay until they expire.
    pub(super) fn is_listed(&self) -> Result<bool, BrokerError> {
        self.call("find the offsets", |client| {
            match client.fetch_group_list(Some(&self.name), REQUEST_TIMEOUT) {
                Err(KafkaError::GroupListFetch(Code::UnsupportedFeature)) => Ok(false),
                list => Ok(!list?.groups().is_empty()),
            }
        })
    }

    pub(super) async fn delete(&self) -> Result<(), BrokerError> {
        let admin: Detached<AdminClient<ClientCallbacks>> =
            self.settings.create(&[], &self.context)?;
        let options = AdminOptions::new().request_timeout(Some(REQUEST_TIMEOUT));
        let results = admin.delete_groups(&[&self.name], &options).await;
        let code = match results {
            Ok(results) => results
                .into_iter()
                .find_map(Result::err)
                .map(|(_, code)| code),
            Err(error) => Some(error.rdkafka_error_code().unwrap_or(Code::Fail)),
        };
        match code {
            None | Some(Code::GroupIdNotFound) => Ok(()),
            Some(code) => Err(self.failed("delete the offsets", &KafkaError::AdminOp(code))),
        }
    }

    /// Converts an error of Kafka. `action` says what has failed, such as "read the offsets". The error's text begins
    /// with "cannot {action}".
    pub(super) fn failed(&self, action: &str, error: &KafkaError) -> BrokerError {
        let (kind, advice) = match error.rdkafka_error_code() {
            Some(Code::GroupAuthorizationFailed | Code::TopicAuthorizationFailed) => (
                BrokerErrorKind::Configuration,
                "; grant the permissions for the group and its topics",
            ),
            Some(Code::NonEmptyGroup) => (
                BrokerErrorKind::Configuration,
                "; stop the processes that read it",
            ),
            _ => (BrokerErrorKind::Unavailable, ""),
        };
        let name = &self.name;
        let error = self.context.explain(error);
        let text = format!("cannot {action} of the Kafka consumer group `{name}`: {error}{advice}");
        BrokerError::new(kind, text)
    }

    /// Runs a blocking call with the group's client, which is created when it is first needed.
    fn call<T>(
        &self,
        action: &str,
        call: impl FnOnce(&OffsetClient) -> KafkaResult<T>,
    ) -> Result<T, BrokerError> {
        let client = match &mut *self.client.lock() {
            Some(client) => Arc::clone(client),
            empty @ None => {
                // This client only reads offsets. With `read_committed`, it would not count the records behind an open
                // transaction.
                let overrides = [
                    ("group.id", &*self.name),
                    ("isolation.level", "read_uncommitted"),
                ];
                let client = self.settings.create(&overrides, &self.context)?;
                Arc::clone(empty.insert(Arc::new(client)))
            }
        };
        let result = call(&client);
        // The client passes its errors and logs to the callbacks only while it is polled.
        while client.poll(Duration::from_millis(1)).is_some() {}
        if result.is_err() {
            // After an outage, a client can time out forever. The next call gets a new one.
            *self.client.lock() = None;
        }
        result
            .inspect(|_| self.context.clear_outage())
            .map_err(|error| self.failed(action, &error))
    }

    /// Describes a partition whose records have waited for a producer's open transaction for a minute. A check of the
    /// whole group's progress may miss such a stall, because the other partitions continue.
    fn open_transaction(&self, offsets: &Offsets) -> Option<String> {
        let stalled = self.stalled_records(offsets);
        // The client is taken out of its field before the early return, so that it is closed when no partition is
        // stalled any more.
        let kept = self.committed_reader.lock().take();
        if stalled.is_empty() {
            return None;
        }
        let mut partitions = TopicPartitionList::new();
        for record in &stalled {
            partitions.add_partition(&record.topic, record.partition);
        }
        let client = kept.or_else(|| self.settings.create(&[], &self.context).ok())?;
        // With `read_committed`, the end of a partition is the first record of its oldest open transaction.
        let stable_ends = numbers(&offsets_at(&client, &partitions, Offset::End).ok()?).ok()?;
        *self.committed_reader.lock() = Some(client);
        let (blocked, _) = stalled
            .iter()
            .zip(stable_ends)
            .find(|(record, stable_end)| stable_end.is_some_and(|end| end <= record.offset))?;
        Some(format!(
            "the records in partition {} of the Kafka topic `{}` wait for a producer's open transaction",
            blocked.partition, blocked.topic
        ))
    }

    /// Remembers the first unread record of each partition, and returns the records that have been first for too long.
    fn stalled_records(&self, offsets: &Offsets) -> Vec<UnreadRecord> {
        let mut known = self.waiting_since.lock();
        let with_time = |record| {
            known
                .remove_entry(&record)
                .unwrap_or((record, Instant::now()))
        };
        *known = offsets.unread().map(with_time).collect();
        let late = known
            .iter()
            .filter(|(_, since)| since.elapsed() > Periods::current().late);
        late.map(|(record, _)| record.clone()).collect()
    }

    fn foreign_member_error(&self, members: GroupMembers) -> Option<String> {
        if members != GroupMembers::Foreign {
            return None;
        }
        Some(format!(
            "another program is in the Kafka consumer group `{}`, and takes a part of its records; give that program another \
             `group.id`",
            self.name
        ))
    }

    /// Counts the group's members, or returns a recent count.
    fn members(&self, client: &OffsetClient, partitions: &TopicPartitionList) -> GroupMembers {
        let cached = *self.members.lock();
        if let Some(recent) = cached.filter(|cached| cached.counted_at.elapsed() < COUNT_EVERY) {
            return recent.members;
        }
        let members = match client.fetch_group_list(Some(&self.name), COUNT_TIMEOUT) {
            // librdkafka asks with the request of Kafka's classic group protocol, which reports a group that uses
            // `group.protocol=consumer` as dead. So a dead group can still have members. They are other programs,
            // because outbox uses the classic protocol.
            Ok(list) if list.groups().iter().any(|group| group.state() == "Dead") => {
                match has_members(client, partitions) {
                    Ok(true) => GroupMembers::Foreign,
                    Ok(false) => GroupMembers::Counted(0),
                    Err(_) => GroupMembers::Unknown,
                }
            }
            Ok(list) => list
                .groups()
                .iter()
                .map(|group| group.members().len())
                .sum::<usize>()
                .try_into()
                .map_or(GroupMembers::Unknown, GroupMembers::Counted),
            Err(_) => GroupMembers::Unknown,
        };
        *self.members.lock() = Some(CachedMembers {
            members,
            counted_at: Instant::now(),
        });
        members
    }
}

/// Reads the partitions of `topics` from the cluster's metadata.
fn partitions(client: &OffsetClient, topics: &BTreeSet<String>) -> KafkaResult<TopicPartitions> {
    let mut readable = TopicPartitionList::new();
    let mut unreadable = Vec::new();
    for name in topics {
        let with_code = |code| UnreadableTopic {
            topic: name.clone(),
            code,
        };
        for topic in client.fetch_metadata(Some(name), REQUEST_TIMEOUT)?.topics() {
            unreadable.extend(topic.error().map(|code| with_code(code.into())));
            for partition in topic.partitions() {
                if partition.leader() < 0 {
                    unreadable.push(with_code(Code::LeaderNotAvailable));
                } else {
                    readable.add_partition(name, partition.id());
                }
            }
        }
    }
    Ok(TopicPartitions {
        readable,
        unreadable,
    })
}

fn committed(
    client: &OffsetClient,
    partitions: &TopicPartitionList,
) -> KafkaResult<TopicPartitionList> {
    match partitions.count() {
        0 => Ok(TopicPartitionList::new()),
        _ => client.committed_offsets(partitions.clone(), REQUEST_TIMEOUT),
    }
}

fn offsets(client: &OffsetClient, partitions: &TopicPartitionList) -> KafkaResult<Offsets> {
    let mut offsets = Offsets::default();
    if partitions.count() == 0 {
        return Ok(offsets);
    }
    // The first offset of each partition is read before the committed offsets. In the other order, a record that is
    // committed and then deleted between the two requests would look like a loss.
    let starts = numbers(&offsets_at(client, partitions, Offset::Beginning)?)?;
    let group = committed(client, partitions)?;
    let ends = numbers(&offsets_at(client, partitions, Offset::End)?)?;
    let bounds = starts.into_iter().zip(ends);
    for ((element, committed), (start, end)) in
        group.elements().iter().zip(numbers(&group)?).zip(bounds)
    {
        let is_foreign = committed.is_some() && !element.metadata().starts_with(OWNER);
        let of_topic = offsets.0.entry(element.topic().to_owned()).or_default();
        if let (Some(start), Some(end)) = (start, end) {
            of_topic.insert(
                element.partition(),
                PartitionOffsets {
                    start,
                    committed,
                    is_foreign,
                    end,
                },
            );
        }
    }
    Ok(offsets)
}

/// Returns the first or the end offset of each partition, as `position` says. Each Kafka broker gets one request for the
/// partitions that it leads.
fn offsets_at(
    client: &OffsetClient,
    partitions: &TopicPartitionList,
    position: Offset,
) -> KafkaResult<TopicPartitionList> {
    let mut partitions = partitions.clone();
    partitions.set_all_offsets(position)?;
    client.offsets_for_times(partitions, REQUEST_TIMEOUT)
}

/// Returns the offset of each partition in the list, or `None` for a partition without an offset.
fn numbers(list: &TopicPartitionList) -> KafkaResult<Vec<Option<u64>>> {
    let number = |offset: Offset| u64::try_from(offset.to_raw()?).ok();
    let partitions = list.elements().into_iter();
    partitions
        .map(|partition| partition.error().map(|()| number(partition.offset())))
        .collect()
}

/// Returns whether the group has members. The test commits the group's offsets unchanged, which Kafka refuses to a
/// client outside the group while the group has members.
fn has_members(client: &OffsetClient, partitions: &TopicPartitionList) -> KafkaResult<bool> {
    match client.commit(&committed(client, partitions)?, CommitMode::Sync) {
        // Without offsets, the test cannot run. But Kafka soon deletes a group that has neither offsets nor members, so
        // a listed group without offsets counts as having members.
        Err(KafkaError::ConsumerCommit(Code::UnknownMemberId | Code::NoOffset)) => Ok(true),
        result => result.map(|()| false),
    }
}
