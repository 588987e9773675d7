//! Decides which streams a consumer reads.
//!
//! A consumer reads the streams that carry its subjects. It also reads each other stream in which it has a durable.
//! Such a stream has the remaining messages of a subject that has moved, or a subject that only another version of the
//! service handles, as during a deploy.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use outbox_core::{
    broker::{BrokerError, StartAt},
    subject::covers,
};
use time::OffsetDateTime;
use tokio::time::timeout;

use super::reader::{ConsumerReader, PlannedStream};
use crate::{
    api::{ApiError, ConsumerInfo, StreamInfo, server_time},
    durable::{
        moved::{carries, has_unsettled, moved_at, moved_filter},
        settings::{is_provisioned, recorded_subjects, subscribed},
    },
    stream::locate::LocatedStreams,
};

/// The longest wait for a stream to say whether it has the consumer's durable. An unrelated stream that is down must
/// not block the start.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The streams that a consumer reads now, and the streams that have to be checked again or cleaned up later.
#[derive(Debug, Default)]
pub(super) struct StreamPlan {
    pub(super) located: LocatedStreams,
    pub(super) to_open: Vec<PlannedStream>,
    /// The subjects that have moved to another stream, and whose old streams still have messages for the consumer. The
    /// new streams are read only afterwards, so that newer messages do not overtake older ones.
    pub(super) draining: Vec<MovedSubject>,
    /// The streams in which the consumer no longer needs its durable. These durables are deleted once all streams of
    /// `to_open` are open.
    pub(super) obsolete: Vec<String>,
    /// The streams that have not answered whether they have a durable of the consumer.
    pub(super) unresponsive: Vec<String>,
}

/// A subject that has moved to another stream, and still has unsettled messages in its old stream.
#[derive(Debug)]
pub(super) struct MovedSubject {
    pub(super) old_stream: String,
    /// The filter that matches the subject's messages in the old stream.
    pub(super) filter: String,
}

/// The result of asking one stream for the consumer's durable.
pub(super) enum DurableLookup {
    Found(Box<ExistingDurable>),
    /// The stream has no durable that this consumer should read, or the permission to ask is missing.
    Absent,
    NoAnswer,
}

/// A durable of the consumer, and its stream.
pub(super) struct ExistingDurable {
    stream_info: StreamInfo,
    info: ConsumerInfo,
}

impl StreamPlan {
    /// Decides about each `existing` durable whose stream is not in `to_open` yet.
    ///
    /// `former` lists the streams from which subjects have moved away. A durable in such a stream goes to `obsolete` if
    /// it has nothing left to deliver. All other durables go to `to_open`.
    fn add_remaining_durables(
        &mut self,
        existing: BTreeMap<String, ExistingDurable>,
        former: &[String],
    ) {
        for (stream, ExistingDurable { stream_info, info }) in existing {
            if self.to_open.iter().any(|planned| planned.stream == stream) {
                continue;
            }
            let filters = subscribed(&info.config);
            let is_done = former.contains(&stream)
                && self.draining.is_empty()
                && info.num_pending + info.num_ack_pending == 0
                && !filters.iter().any(|filter| carries(&stream_info, filter));
            if is_done {
                self.obsolete.push(stream);
            } else {
                self.to_open.push(PlannedStream {
                    stream,
                    filters,
                    ..PlannedStream::default()
                });
            }
        }
    }
}

impl ConsumerReader {
    /// Decides which streams the consumer reads. If a subject has no stream, the configured streams are created first.
    pub(super) async fn plan(&self) -> Result<StreamPlan, BrokerError> {
        let provision = &self.provision;
        let located = self.locate_or_create().await?;
        let mut plan = StreamPlan {
            located,
            ..StreamPlan::default()
        };
        let existing = self.find_durables(&mut plan).await?;
        let mut former = Vec::new();
        for (stream, subjects) in plan.located.streams.clone() {
            let mut planned = PlannedStream {
                stream,
                subjects,
                ..PlannedStream::default()
            };
            self.follow_moves(&mut planned, &existing, &mut plan, &mut former)
                .await
                .map_err(|error| {
                    error.while_doing(format_args!(
                        "look for subjects that have moved to stream `{}`",
                        planned.stream
                    ))
                })?;
            if planned.since.is_none() && !existing.contains_key(&planned.stream) {
                self.choose_start(&mut planned, &existing).await;
            }
            if !planned.subjects.is_empty() {
                plan.to_open.push(planned);
            }
        }
        if provision.is_before_deploy() {
            // The running build would find a durable in a further stream, and lack its handlers.
            self.leave_new_streams(&mut plan, &existing);
            former.clear();
        }
        let is_provisioned = existing
            .values()
            .any(|durable| is_provisioned(&durable.info.config));
        plan.add_remaining_durables(existing, &former);
        for planned in &mut plan.to_open {
            planned.is_provisioned = is_provisioned;
        }
        Ok(plan)
    }

    /// Removes from `plan` the streams that the consumer has never read, unless it has read none.
    fn leave_new_streams(
        &self,
        plan: &mut StreamPlan,
        existing: &BTreeMap<String, ExistingDurable>,
    ) {
        let positions = &self.spec.recorded.positions;
        let was_read = |planned: &PlannedStream| {
            existing.contains_key(&planned.stream)
                || positions
                    .iter()
                    .any(|position| position.window.stream == planned.stream)
        };
        if !existing.is_empty() || plan.to_open.iter().any(was_read) {
            plan.to_open.retain(was_read);
        }
    }

    /// Lists the streams in which the consumer could have a durable.
    pub(super) async fn streams_to_search(
        &self,
        located: &LocatedStreams,
    ) -> Result<Vec<String>, BrokerError> {
        // No stream is searched if the consumer reads a copy of another stream, such as a mirror. A durable of the same
        // name in the original stream could belong to another consumer.
        let reads_copy = located
            .streams
            .keys()
            .any(|stream| self.provision.copies(stream));
        if self.instance.is_some() || located.denied || reads_copy {
            return Ok(Vec::new());
        }
        let mut streams = match self.scope.streams(&self.api).await {
            Ok(streams) => streams,
            Err(error) if error.is_denied() => Vec::new(),
            Err(error) => return Err(error.while_doing("list the streams")),
        };
        streams.retain(|stream| *stream != self.dlq);
        Ok(streams)
    }

    /// Finds the consumer's durables in all streams.
    async fn find_durables(
        &self,
        plan: &mut StreamPlan,
    ) -> Result<BTreeMap<String, ExistingDurable>, BrokerError> {
        let mut existing = BTreeMap::new();
        let streams = self.streams_to_search(&plan.located).await?;
        let lookups: Vec<_> = streams
            .iter()
            .map(|stream| self.find_durable(stream))
            .collect();
        let found = join_all(lookups).await;
        for (stream, found) in streams.into_iter().zip(found) {
            let carries_subjects = plan.located.streams.contains_key(&stream);
            match found {
                DurableLookup::Found(durable) => drop(existing.insert(stream, *durable)),
                // This stream carries subjects of the consumer, so it is opened even without a durable. If the
                // stream does not answer, opening it reports the failure.
                _ if carries_subjects => {}
                DurableLookup::Absent => self.positions.forget(&stream, &self.name()),
                DurableLookup::NoAnswer => plan.unresponsive.push(stream),
            }
        }
        Ok(existing)
    }

    /// Asks a stream for the consumer's durable. The result is `Absent` if the durable has another owner, or if the
    /// stream copies other streams, as a mirror does.
    pub(super) async fn find_durable(&self, stream: &str) -> DurableLookup {
        let name = &self.name();
        let lookup = async {
            let info = self.api.consumer(stream, name).await?;
            let stream_info = self.api.stream(stream).await?;
            let copies = ["mirror", "sources"].iter().any(|field| {
                stream_info
                    .config
                    .get(*field)
                    .is_some_and(|value| !value.is_null())
            });
            let is_own = self.scope.consumer(name, &info.config).is_some();
            Ok::<_, ApiError>((is_own && !copies).then_some(ExistingDurable { stream_info, info }))
        };
        match timeout(LOOKUP_TIMEOUT, lookup).await {
            Ok(Ok(Some(durable))) => DurableLookup::Found(Box::new(durable)),
            Ok(Ok(None)) => DurableLookup::Absent,
            Ok(Err(error)) if error.is_missing() || error.is_denied() => DurableLookup::Absent,
            Ok(Err(_)) | Err(_) => DurableLookup::NoAnswer,
        }
    }

    /// Finds the subjects that have moved from other streams to the stream `planned`, and adds the old streams to
    /// `former`. While an old stream has unacknowledged messages of such a subject, the moved subjects are removed from
    /// `planned`, so that their newer messages wait.
    async fn follow_moves(
        &self,
        planned: &mut PlannedStream,
        existing: &BTreeMap<String, ExistingDurable>,
        plan: &mut StreamPlan,
        former: &mut Vec<String>,
    ) -> Result<(), ApiError> {
        let own_filters = existing
            .get(&planned.stream)
            .map(|durable| subscribed(&durable.info.config))
            .unwrap_or_default();
        let mut moved = Vec::new();
        let mut since = Vec::new();
        let mut waits = false;
        for subject in &planned.subjects {
            if own_filters.iter().any(|filter| covers(filter, subject)) {
                continue;
            }
            for (stream, ExistingDurable { stream_info, info }) in existing {
                let Some(filter) = moved_filter(stream_info, info, subject) else {
                    continue;
                };
                moved.push(subject.clone());
                former.push(stream.clone());
                since.push(moved_at(&self.api, stream, &filter).await?);
                if has_unsettled(&self.api, stream, info, std::slice::from_ref(&filter)).await? {
                    tracing::warn!(
                        "subject `{subject}` has moved from stream `{stream}` to stream `{}`; consumer `{}` handles the messages \
                         that are left in `{stream}` first",
                        planned.stream,
                        self.spec.name
                    );
                    plan.draining.push(MovedSubject {
                        old_stream: stream.clone(),
                        filter,
                    });
                    waits = true;
                }
            }
        }
        if waits {
            planned.subjects.retain(|subject| !moved.contains(subject));
        } else {
            // Subjects can move at different times. The new durable starts at the earliest of these times, so that it
            // misses nothing.
            planned.since = since.into_iter().min();
        }
        Ok(())
    }

    /// Chooses where a new durable starts if its consumer has [`StartAt::Now`] and already has durables in other
    /// streams.
    ///
    /// If the subjects of `planned` are new to the consumer, because a deploy has added their handlers, the durable
    /// delivers only new messages. Otherwise, a stream that was created after the consumer's first durable is read from
    /// its beginning, because all its messages were published while the consumer existed.
    async fn choose_start(
        &self,
        planned: &mut PlannedStream,
        existing: &BTreeMap<String, ExistingDurable>,
    ) {
        let first_created = existing
            .values()
            .map(|durable| server_time(&durable.info.created))
            .min();
        let is_known = self
            .positions
            .of(&planned.stream, &self.name())
            .settings()
            .is_some();
        if self.spec.start != StartAt::Now || is_known {
            return;
        }
        let Some(first_created) = first_created else {
            return;
        };
        let lacks_all = |other: &ExistingDurable| {
            recorded_subjects(&other.info.config).is_some_and(|recorded| {
                planned
                    .subjects
                    .iter()
                    .all(|subject| !recorded.contains(&subject.as_str()))
            })
        };
        planned.is_added = existing.values().all(lacks_all);
        if !planned.is_added
            && let Ok(stream_info) = self.api.stream(&planned.stream).await
            && server_time(&stream_info.created) > first_created
        {
            planned.since = Some(OffsetDateTime::UNIX_EPOCH);
        }
    }
}
