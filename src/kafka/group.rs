//! Reads and sets the offsets of a consumer group, without being a member. The calls block.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use outbox_core::{
    broker::{BrokerError, BrokerErrorKind, SourceBacklog},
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
    client::{Context, Detached},
    offsets::{Offsets, Partition},
    settings::Settings,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// Counting the members asks each broker for its groups, so the count is kept for this time.
const COUNT_EVERY: Duration = Duration::from_secs(5);
/// A broker that is down makes the count wait for this time.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// The start of an offset's metadata. The installation id follows.
const OWNER: &str = "outbox-installation=";

type Client = BaseConsumer<Context>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Members {
    Counted(u32),
    /// A member has `group.protocol=consumer`, so it is not outbox.
    Foreign,
    /// The server does not describe groups, or not to this user.
    Unknown,
}

pub(super) struct Group {
    name: String,
    settings: Arc<Settings>,
    /// The group's sources use it, too.
    pub(super) context: Context,
    client: Mutex<Option<Arc<Detached<Client>>>>,
    /// Since when each offset has been the next unread one.
    waiting_since: Mutex<HashMap<(String, i32, u64), Instant>>,
    /// A client with `read_committed`, while an offset does not move.
    stable: Mutex<Option<Detached<Client>>>,
    members: Mutex<Option<(Instant, Members)>>,
    /// The metadata of each committed offset. It names the installation that has the records.
    pub(super) owner: Mutex<String>,
}

impl Group {
    pub(super) fn new(name: &str, settings: Arc<Settings>) -> Self {
        Self {
            name: name.to_owned(),
            context: Context::new(&settings),
            settings,
            client: Mutex::default(),
            members: Mutex::default(),
            waiting_since: Mutex::default(),
            stable: Mutex::default(),
            owner: Mutex::default(),
        }
    }

    /// Refuses offsets that another installation has committed, and a member that is not outbox.
    pub(super) fn claim(
        &self,
        topics: &BTreeSet<String>,
        installation: Uuid,
    ) -> Result<(), BrokerError> {
        let own = format!("{OWNER}{installation}");
        let is_foreign = self.call("read the offsets", |client| {
            let committed = committed(client, &partitions(client, topics)?.0)?;
            let is_foreign = |metadata: &str| metadata.starts_with(OWNER) && metadata != own;
            Ok(committed
                .elements()
                .iter()
                .any(|it| is_foreign(it.metadata())))
        });
        if is_foreign? {
            return Err(BrokerError::configuration(format!(
                "the Kafka consumer group `{}` belongs to another database, and each database would get only a part of the records. \
                 Use another service name or cluster. If this database replaces the other one, reset the group's offsets, for example \
                 with `{}`",
                self.name,
                self.reset_command("--all-topics --shift-by 0")
            )));
        }
        *self.owner.lock() = own;
        let members = self.call("find the members", |client| {
            Ok(self.members(client, &partitions(client, topics)?.0))
        })?;
        self.intruder(members)
            .map_or(Ok(()), |text| Err(BrokerError::configuration(text)))
    }

    /// Commits the end of each partition, if the group has no offset.
    pub(super) fn start_at_end(&self, topics: &BTreeSet<String>) -> Result<(), BrokerError> {
        self.call("set the first offsets", |client| {
            let (partitions, unreadable) = partitions(client, topics)?;
            let mut codes = unreadable.into_iter().map(|(_, code)| code);
            if let Some(code) = codes.find(|code| *code != Code::UnknownTopicOrPartition) {
                return Err(KafkaError::MetadataFetch(code));
            }
            if partitions.count() == 0 || offsets(client, &partitions)?.has_committed() {
                return Ok(());
            }
            let ends = offsets_at(client, &partitions, Offset::End)?;
            numbers(&ends)?;
            ends.elements()
                .iter_mut()
                .for_each(|it| it.set_metadata(&*self.owner.lock()));
            client.commit(&ends, CommitMode::Sync)
        })
    }

    /// Refuses to read from the beginning after Kafka has forgotten the offsets. The inbox can have forgotten the oldest records, too.
    pub(super) fn refuse_expired(&self, topics: &BTreeSet<String>) -> Result<(), BrokerError> {
        let has_expired = self.call("read the offsets", |client| {
            let (partitions, _) = partitions(client, topics)?;
            offsets(client, &partitions).map(|it| !it.has_committed() && it.pending() > 0)
        });
        match has_expired? {
            false => Ok(()),
            true => Err(BrokerError::configuration(format!(
                "Kafka has forgotten the offsets of the consumer group `{0}`, and old records could have their effects again. Set the offsets \
                 to a time shortly before the first unhandled record: `{1}`. TIME is in UTC, such as 2030-01-31T12:00:00.000",
                self.name,
                self.reset_command(&format!(
                    "--topic {} --to-datetime TIME",
                    Vec::from_iter(topics.iter().map(String::as_str)).join(" --topic ")
                ))
            ))),
        }
    }

    fn reset_command(&self, arguments: &str) -> String {
        let (servers, name) = (self.settings.servers.join(","), &self.name);
        format!(
            "kafka-consumer-groups.sh --bootstrap-server {servers} --group {name} --reset-offsets {arguments} --execute"
        )
    }

    pub(super) fn backlog(
        &self,
        topics: &BTreeSet<String>,
        checkpoint: Option<&str>,
    ) -> Result<SourceBacklog, BrokerError> {
        self.call("read the offsets", |client| {
            let (partitions, unreadable) = partitions(client, topics)?;
            let unreadable = unreadable.first().map(|(topic, code)| {
                let why = match code {
                    Code::UnknownTopicOrPartition => "it does not exist; create it".to_owned(),
                    other => other.to_string(),
                };
                format!(
                    "`{}` cannot read the Kafka topic `{topic}`: {why}",
                    self.name
                )
            });
            let (offsets, members) = (
                offsets(client, &partitions)?,
                self.members(client, &partitions),
            );
            let unreadable = unreadable.or(self.open_transaction(&offsets));
            let (pending, (checkpoint, loss)) = (offsets.pending(), offsets.compare(checkpoint));
            let readers = match members {
                Members::Counted(count) => Some(count),
                _ => None,
            };
            let mut backlog = SourceBacklog::default();
            backlog.pending = pending;
            backlog.readers = readers;
            backlog.problem = self.intruder(members).or(unreadable);
            backlog.loss = loss;
            backlog.checkpoint = checkpoint;
            Ok(backlog)
        })
    }

    /// Whether the server lists the group. A server that cannot list groups lets their offsets expire.
    pub(super) fn is_listed(&self) -> Result<bool, BrokerError> {
        self.call("find the offsets", |client| {
            match client.fetch_group_list(Some(&self.name), REQUEST_TIMEOUT) {
                Err(KafkaError::GroupListFetch(Code::UnsupportedFeature)) => Ok(false),
                list => Ok(!list?.groups().is_empty()),
            }
        })
    }

    pub(super) async fn delete(&self) -> Result<(), BrokerError> {
        let admin: Detached<AdminClient<Context>> = self.settings.create(&[], &self.context)?;
        let options = AdminOptions::new().request_timeout(Some(REQUEST_TIMEOUT));
        let results = admin.delete_groups(&[&self.name], &options).await;
        let code = match results {
            Ok(results) => results.into_iter().find_map(Result::err).map(|it| it.1),
            Err(error) => Some(error.rdkafka_error_code().unwrap_or(Code::Fail)),
        };
        match code {
            None | Some(Code::GroupIdNotFound) => Ok(()),
            Some(code) => Err(self.failed("delete the offsets", &KafkaError::AdminOp(code))),
        }
    }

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
        let (name, error) = (&self.name, self.context.explain(error));
        let text = format!("cannot {action} of the Kafka consumer group `{name}`: {error}{advice}");
        BrokerError::new(kind, text)
    }

    fn call<T>(
        &self,
        action: &str,
        call: impl FnOnce(&Client) -> KafkaResult<T>,
    ) -> Result<T, BrokerError> {
        let client = match &mut *self.client.lock() {
            Some(client) => Arc::clone(client),
            empty @ None => {
                // It reads no records. With `read_committed`, it would not count those behind an open transaction.
                let overrides = [
                    ("group.id", &*self.name),
                    ("isolation.level", "read_uncommitted"),
                ];
                let client = self.settings.create(&overrides, &self.context)?;
                Arc::clone(empty.insert(Arc::new(client)))
            }
        };
        let result = call(&client);
        // Passes the client's errors and logs to the context.
        while client.poll(Duration::from_millis(1)).is_some() {}
        if result.is_err() {
            // After an outage, a client can time out forever. The next call gets a new one.
            *self.client.lock() = None;
        }
        let result = result.inspect(|_| self.context.answered());
        result.map_err(|error| self.failed(action, &error))
    }

    /// Finds a partition that has stood at its last stable offset for a minute. Other partitions can hide that from the store.
    fn open_transaction(&self, offsets: &Offsets) -> Option<String> {
        let mut known = self.waiting_since.lock();
        let since = |place| {
            known
                .remove_entry(&place)
                .unwrap_or((place, Instant::now()))
        };
        *known = offsets.waiting().map(since).collect();
        let (mut late, client) = (TopicPartitionList::new(), self.stable.lock().take());
        let mut next = Vec::new();
        for ((topic, id, offset), _) in known
            .iter()
            .filter(|(_, at)| at.elapsed() > Periods::current().late)
        {
            late.add_partition(topic, *id);
            next.push((
                format!("partition {id} of the Kafka topic `{topic}`"),
                *offset,
            ));
        }
        drop(known);
        next.first()?;
        let client = client.or_else(|| self.settings.create(&[], &self.context).ok())?;
        let stable = numbers(&offsets_at(&client, &late, Offset::End).ok()?).ok()?;
        *self.stable.lock() = Some(client);
        let ((partition, _), _) = next
            .iter()
            .zip(stable)
            .find(|((_, next), stable)| stable.is_some_and(|it| it <= *next))?;
        Some(format!(
            "the records in {partition} wait for a producer's open transaction"
        ))
    }

    fn intruder(&self, members: Members) -> Option<String> {
        (members == Members::Foreign).then(|| format!(
        "another program is in the Kafka consumer group `{}`, and takes a part of its records; give that program another `group.id`", self.name))
    }

    fn members(&self, client: &Client, partitions: &TopicPartitionList) -> Members {
        let known = *self.members.lock();
        if let Some((_, members)) = known.filter(|(at, _)| at.elapsed() < COUNT_EVERY) {
            return members;
        }
        let members = match client.fetch_group_list(Some(&self.name), COUNT_TIMEOUT) {
            // The old request lists a group of the new protocol, and describes it as dead.
            Ok(list) if list.groups().iter().any(|it| it.state() == "Dead") => {
                match has_members(client, partitions) {
                    Ok(true) => Members::Foreign,
                    Ok(false) => Members::Counted(0),
                    Err(_) => Members::Unknown,
                }
            }
            Ok(list) => list
                .groups()
                .iter()
                .map(|it| it.members().len())
                .sum::<usize>()
                .try_into()
                .map_or(Members::Unknown, Members::Counted),
            Err(_) => Members::Unknown,
        };
        *self.members.lock() = Some((Instant::now(), members));
        members
    }
}

/// The partitions that can be read, and the topics that have others. A missing topic or leader does not stop the rest.
fn partitions(
    client: &Client,
    topics: &BTreeSet<String>,
) -> KafkaResult<(TopicPartitionList, Vec<(String, Code)>)> {
    let (mut list, mut unreadable) = (TopicPartitionList::new(), Vec::new());
    for name in topics {
        for topic in client.fetch_metadata(Some(name), REQUEST_TIMEOUT)?.topics() {
            unreadable.extend(topic.error().map(|code| (name.clone(), code.into())));
            for partition in topic.partitions() {
                match partition.leader() {
                    ..0 => unreadable.push((name.clone(), Code::LeaderNotAvailable)),
                    _ => drop(list.add_partition(name, partition.id())),
                }
            }
        }
    }
    Ok((list, unreadable))
}

fn committed(client: &Client, partitions: &TopicPartitionList) -> KafkaResult<TopicPartitionList> {
    match partitions.count() {
        0 => Ok(TopicPartitionList::new()),
        _ => client.committed_offsets(partitions.clone(), REQUEST_TIMEOUT),
    }
}

fn offsets(client: &Client, partitions: &TopicPartitionList) -> KafkaResult<Offsets> {
    let mut offsets = Offsets::default();
    if partitions.count() == 0 {
        return Ok(offsets);
    }
    // In this order, a record that is read and then deleted in between is no loss.
    let starts = numbers(&offsets_at(client, partitions, Offset::Beginning)?)?;
    let group = committed(client, partitions)?;
    let ends = numbers(&offsets_at(client, partitions, Offset::End)?)?;
    for ((it, committed), (start, end)) in group
        .elements()
        .iter()
        .zip(numbers(&group)?)
        .zip(starts.into_iter().zip(ends))
    {
        let is_foreign = committed.is_some() && !it.metadata().starts_with(OWNER);
        let partition = start.zip(end).map(|(start, end)| {
            (
                it.partition(),
                Partition {
                    start,
                    committed,
                    is_foreign,
                    end,
                },
            )
        });
        offsets
            .0
            .entry(it.topic().to_owned())
            .or_default()
            .extend(partition);
    }
    Ok(offsets)
}

/// Asks each leader once for the first or last offsets of its partitions.
fn offsets_at(
    client: &Client,
    partitions: &TopicPartitionList,
    place: Offset,
) -> KafkaResult<TopicPartitionList> {
    let mut partitions = partitions.clone();
    partitions.set_all_offsets(place)?;
    client.offsets_for_times(partitions, REQUEST_TIMEOUT)
}

/// The offset of each partition, if it has one.
fn numbers(list: &TopicPartitionList) -> KafkaResult<Vec<Option<u64>>> {
    let number = |offset: Offset| u64::try_from(offset.to_raw()?).ok();
    let partitions = list.elements().into_iter();
    partitions
        .map(|it| it.error().map(|()| number(it.offset())))
        .collect()
}

/// Commits the group's offsets unchanged. Kafka refuses that from outside while the group has members.
fn has_members(client: &Client, partitions: &TopicPartitionList) -> KafkaResult<bool> {
    match client.commit(&committed(client, partitions)?, CommitMode::Sync) {
        // Kafka soon deletes a group that has neither offsets nor members.
        Err(KafkaError::ConsumerCommit(Code::UnknownMemberId | Code::NoOffset)) => Ok(true),
        result => result.map(|()| false),
    }
}
