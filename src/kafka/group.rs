//! Reads and sets the offsets of a consumer group, without being a member. The calls block.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use outbox_core::broker::{BrokerError, BrokerErrorKind, SourceBacklog};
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
    settings::Settings,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// Counting the members asks each broker for its groups, so the count is kept for this time.
const COUNT_EVERY: Duration = Duration::from_secs(5);
/// A broker that is down makes the count wait for this time.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long health reports that unread records were deleted.
const REPORT_LOSS: Duration = Duration::from_hours(1);

/// The start of an offset's metadata. The installation id follows.
const OWNER: &str = "outbox-installation=";

type Client = BaseConsumer<Context>;

pub(super) struct Group {
    name: String,
    settings: Arc<Settings>,
    /// The group's sources use it, too.
    pub(super) context: Context,
    client: Mutex<Option<Arc<Detached<Client>>>>,
    members: Mutex<Option<(Instant, Option<u32>)>>,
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
            owner: Mutex::default(),
        }
    }

    /// Refuses offsets that another installation has committed.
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
                 with `kafka-consumer-groups.sh --reset-offsets --shift-by 0 --all-topics --execute`",
                self.name
            )));
        }
        *self.owner.lock() = own;
        Ok(())
    }

    /// Commits the end of each partition, if the group has no offset.
    pub(super) fn start_at_end(&self, topics: &BTreeSet<String>) -> Result<(), BrokerError> {
        self.call("set the first offsets", |client| {
            let (partitions, unreadable) = partitions(client, topics)?;
            let mut codes = unreadable.into_iter().map(|(_, code)| code);
            if let Some(code) = codes.find(|code| *code != Code::UnknownTopicOrPartition) {
                return Err(KafkaError::MetadataFetch(code));
            }
            if partitions.count() == 0 || has_offsets(client, &partitions)? {
                return Ok(());
            }
            let ends = offsets_at(client, &partitions, Offset::End)?;
            numbers(&ends)?;
            client.commit(&ends, CommitMode::Sync)
        })
    }

    /// Refuses to read from the beginning after Kafka has forgotten the offsets. The inbox can have forgotten the oldest records, too.
    pub(super) fn refuse_expired(&self, topics: &BTreeSet<String>) -> Result<(), BrokerError> {
        let has_expired = self.call("read the offsets", |client| {
            let (partitions, _) = partitions(client, topics)?;
            Ok(!has_offsets(client, &partitions)? && pending(client, &partitions)? > 0)
        });
        match has_expired? {
            false => Ok(()),
            true => Err(BrokerError::configuration(format!(
                "Kafka has forgotten the offsets of the consumer group `{0}`, and old records could have their effects again. Set the offsets \
                 to a time shortly before the first unhandled record: `kafka-consumer-groups.sh --group {0} --reset-offsets --all-topics \
                 --to-datetime TIME --execute`",
                self.name
            ))),
        }
    }

    pub(super) fn backlog(&self, topics: &BTreeSet<String>) -> Result<SourceBacklog, BrokerError> {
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
            Ok(SourceBacklog {
                pending: pending(client, &partitions)?,
                readers: self.members(client),
                is_missing: false,
                problem: self.loss().or(unreadable),
            })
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
        let admin: Detached<AdminClient<Context>> = self.settings.create(None, &self.context)?;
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

    fn loss(&self) -> Option<String> {
        let reset = self.context.reset.borrow().clone();
        let (_, detail) = reset.filter(|(at, _)| at.elapsed() < REPORT_LOSS)?;
        Some(format!(
            "Kafka has deleted records before `{}` read them: publish them again, and raise the topic's retention ({detail})",
            self.name
        ))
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
                let client = self.settings.create(Some(&self.name), &self.context)?;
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

    /// `None` if the server does not describe groups, or not to this user.
    fn members(&self, client: &Client) -> Option<u32> {
        let known = *self.members.lock();
        if let Some((_, count)) = known.filter(|(at, _)| at.elapsed() < COUNT_EVERY) {
            return count;
        }
        let list = client.fetch_group_list(Some(&self.name), COUNT_TIMEOUT);
        let count = list.ok().and_then(|list| {
            let members = list.groups().iter().map(|group| group.members().len());
            u32::try_from(members.sum::<usize>()).ok()
        });
        *self.members.lock() = Some((Instant::now(), count));
        count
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

fn has_offsets(client: &Client, partitions: &TopicPartitionList) -> KafkaResult<bool> {
    Ok(numbers(&committed(client, partitions)?)?
        .iter()
        .any(Option::is_some))
}

/// Counts the records after the committed offsets.
fn pending(client: &Client, partitions: &TopicPartitionList) -> KafkaResult<u64> {
    if partitions.count() == 0 {
        return Ok(0);
    }
    let next = numbers(&committed(client, partitions)?)?;
    let starts = numbers(&offsets_at(client, partitions, Offset::Beginning)?)?;
    let ends = numbers(&offsets_at(client, partitions, Offset::End)?)?;
    let firsts = next
        .into_iter()
        .zip(starts)
        .map(|(next, start)| next.max(start));
    let counts = firsts
        .zip(ends)
        .map(|(first, end)| end.unwrap_or(0).saturating_sub(first.unwrap_or(0)));
    Ok(counts.sum())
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
