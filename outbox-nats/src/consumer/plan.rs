//! Decides which streams a consumer reads.
//!
//! It reads the streams that carry its subjects. It also reads each other stream in which it has a durable: that stream has the
//! rest of a subject that has moved, or the subject of a handler that this build does not have.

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
    api::{ApiError, ConsumerInfo, StreamInfo},
    durable::{
        moved::{carries, has_unsettled, moved_at, moved_filter},
        position::server_time,
        settings::{recorded_subjects, subscribed},
    },
    stream::locate::LocatedStreams,
};

/// How long the start waits for a stream that may have nothing to do with the consumer.
const SEARCH: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct StreamPlan {
    pub(super) located: LocatedStreams,
    pub(super) to_open: Vec<PlannedStream>,
    /// Streams, each with the filter of a moved subject. The subject's new stream waits until they are read to their end.
    pub(super) draining: Vec<(String, String)>,
    /// Streams whose durable is no longer needed once the parts are open.
    pub(super) obsolete: Vec<String>,
    /// Streams that have not said whether they have a durable.
    pub(super) unresponsive: Vec<String>,
}

/// A durable of the consumer, and its stream.
pub(super) struct ExistingDurable {
    stream_info: StreamInfo,
    info: ConsumerInfo,
}

impl ConsumerReader {
    pub(super) async fn plan(&self) -> Result<StreamPlan, BrokerError> {
        let provision = &self.provision;
        let mut located = self.locate().await?;
        if !located.missing.is_empty() {
            // Perhaps the server came back empty.
            provision.create_missing().await?;
            located = self.locate().await?;
        }
        let mut plan = StreamPlan {
            located,
            ..StreamPlan::default()
        };
        let existing = self.search(&mut plan).await?;
        let mut former = Vec::new();
        for (stream, subjects) in plan.located.streams.clone() {
            let mut planned = PlannedStream {
                stream,
                subjects,
                ..PlannedStream::default()
            };
            let followed = self
                .follow_moves(&mut planned, &existing, &mut plan, &mut former)
                .await;
            followed.map_err(|error| {
                error.while_doing(format_args!(
                    "look for subjects that have moved to stream `{}`",
                    planned.stream
                ))
            })?;
            if planned.since.is_none() && !existing.contains_key(&planned.stream) {
                self.start_beside(&mut planned, &existing).await;
            }
            if !planned.subjects.is_empty() {
                plan.to_open.push(planned);
            }
        }
        for (stream, ExistingDurable { stream_info, info }) in existing {
            if plan.to_open.iter().any(|planned| planned.stream == stream) {
                continue;
            }
            let filters = subscribed(&info.config);
            let is_done = former.contains(&stream)
                && plan.draining.is_empty()
                && info.num_pending + info.num_ack_pending == 0
                && !filters.iter().any(|filter| carries(&stream_info, filter));
            if is_done {
                plan.obsolete.push(stream);
            } else {
                plan.to_open.push(PlannedStream {
                    stream,
                    filters,
                    ..PlannedStream::default()
                });
            }
        }
        Ok(plan)
    }

    /// The streams in which the consumer can have a durable.
    pub(super) async fn streams_to_search(
        &self,
        located: &LocatedStreams,
    ) -> Result<Vec<String>, BrokerError> {
        // The original of a copy can have another consumer of the same name.
        let reads_copy = located.streams.keys().any(|it| self.provision.copies(it));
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
    async fn search(
        &self,
        plan: &mut StreamPlan,
    ) -> Result<BTreeMap<String, ExistingDurable>, BrokerError> {
        let mut existing = BTreeMap::new();
        let streams = self.streams_to_search(&plan.located).await?;
        let looking: Vec<_> = streams
            .iter()
            .map(|stream| self.find_durable(stream))
            .collect();
        let found = join_all(looking).await;
        for (stream, found) in streams.into_iter().zip(found) {
            let is_carrier = plan.located.streams.contains_key(&stream);
            match found {
                Some(Some(found)) => drop(existing.insert(stream, found)),
                // Opening its durable tells more.
                _ if is_carrier => {}
                Some(None) => self.positions.forget(&stream, &self.name()),
                None => plan.unresponsive.push(stream),
            }
        }
        Ok(existing)
    }

    /// The consumer's durable in a stream, if it has one. `None` if the stream does not answer.
    pub(super) async fn find_durable(&self, stream: &str) -> Option<Option<ExistingDurable>> {
        let name = &self.name();
        let looking = async {
            let info = self.api.consumer(stream, name).await?;
            let stream_info = self.api.stream(stream).await?;
            let copies = ["mirror", "sources"].iter().any(|field| {
                stream_info
                    .config
                    .get(*field)
                    .is_some_and(|it| !it.is_null())
            });
            let is_own = self.scope.consumer(name, &info.config).is_some();
            Ok::<_, ApiError>((is_own && !copies).then_some(ExistingDurable { stream_info, info }))
        };
        match timeout(SEARCH, looking).await.ok()? {
            Ok(found) => Some(found),
            Err(error) => (error.is_missing() || error.is_denied()).then_some(None),
        }
    }

    /// Finds the subjects of `part` that have come from other streams, and adds these streams to `former`. While they have unsettled
    /// messages, the part does not get the subjects.
    async fn follow_moves(
        &self,
        planned: &mut PlannedStream,
        existing: &BTreeMap<String, ExistingDurable>,
        plan: &mut StreamPlan,
        former: &mut Vec<String>,
    ) -> Result<(), ApiError> {
        let own = existing
            .get(&planned.stream)
            .map(|it| subscribed(&it.info.config));
        let own = own.unwrap_or_default();
        let (mut moved, mut since, mut waits) = (Vec::new(), Vec::new(), false);
        for subject in &planned.subjects {
            if own.iter().any(|filter| covers(filter, subject)) {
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
                    plan.draining.push((stream.clone(), filter));
                    waits = true;
                }
            }
        }
        if waits {
            planned.subjects.retain(|subject| !moved.contains(subject));
        } else {
            // Subjects can move one after the other, and the first one counts.
            planned.since = since.into_iter().min();
        }
        Ok(())
    }

    /// Chooses the start of a further durable of a consumer with [`StartAt::Now`]. An added handler gets only new messages. A stream
    /// that was created after the consumer has only such messages.
    async fn start_beside(
        &self,
        planned: &mut PlannedStream,
        existing: &BTreeMap<String, ExistingDurable>,
    ) {
        let first = existing
            .values()
            .map(|it| server_time(&it.info.created))
            .min();
        let is_known = self
            .positions
            .of(&planned.stream, &self.name())
            .settings()
            .is_some();
        let Some(first) = first.filter(|_| self.spec.start == StartAt::Now && !is_known) else {
            return;
        };
        let lacks_all = |other: &ExistingDurable| {
            recorded_subjects(&other.info.config).is_some_and(|recorded| {
                planned
                    .subjects
                    .iter()
                    .all(|it| !recorded.contains(&it.as_str()))
            })
        };
        planned.is_added = existing.values().all(lacks_all);
        if !planned.is_added
            && let Ok(stream_info) = self.api.stream(&planned.stream).await
            && server_time(&stream_info.created) > first
        {
            planned.since = Some(OffsetDateTime::UNIX_EPOCH);
        }
    }
}
