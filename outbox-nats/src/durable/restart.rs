//! Chooses the message at which a durable starts when it is created: for the first time, after a deletion, or because
//! its position is beyond the end of a stream that has lost its last messages.

use std::time::Duration;

use outbox_core::{
    broker::{BrokerError, BrokerErrorKind, History, Resume, StartAt},
    periods::Periods,
};
use serde_json::Value;
use time::OffsetDateTime;

use super::{
    position::{DurablePosition, KnownPosition, LastDelivery, ack_floor},
    recorded::rewind_of,
    spec::Durable,
    start::Start,
};
use crate::api::{Api, ApiError, ConsumerInfo, Part, StreamInfo, server_time};

/// The time by which a durable starts earlier than computed, because the clocks of servers and database differ.
const CLOCK_MARGIN: Duration = Duration::from_secs(300);
/// The number of times that a stream's last sequence must be found too low before its last messages count as lost. One
/// read is not enough, because in a cluster, another server can know of a message before the stream's leader does.
const STREAM_READS: u32 = 10;
const STREAM_READ_INTERVAL: Duration = Duration::from_millis(300);

/// The result of checking whether a stream still has its last messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StreamEnd {
    Complete,
    /// The stream has lost its last messages.
    Lost,
}

impl Durable {
    /// Chooses the first message of a durable that is about to be created, because it does not exist on the server.
    pub(crate) async fn start_of_missing(
        &self,
        api: &Api,
        stream: Option<&StreamInfo>,
        position: &DurablePosition,
        history: History,
    ) -> Result<Start, BrokerError> {
        let stream_name = &self.stream;
        if Self::is_work_queue(stream) {
            if self.instance.is_some() {
                let message = format!(
                    "consumer `{}` runs on every instance, and stream `{stream_name}` is a work queue, in which each message \
                     goes to one consumer only; use a stream with limits retention",
                    self.consumer
                );
                return Err(BrokerError::new(BrokerErrorKind::Configuration, message));
            }
            return Ok(match self.start {
                StartAt::Now => Start::New,
                _ => Start::All,
            });
        }
        // This process can know a later position than the database, unless the consumer has returned to that one since.
        let known = position
            .lock()
            .clone()
            .filter(|known| rewind_of(&known.settings) == self.recorded.rewind);
        let recorded = self
            .recorded
            .position
            .as_ref()
            .map(|position| position.resume);
        let is_known_later = known.as_ref().is_some_and(
            |known| matches!(recorded, Some(Resume::After(settled)) if known.ack_floor > settled),
        );
        if !is_known_later && let Some(start) = self.recorded.start(api, stream).await? {
            return Ok(start);
        }
        if let Some(since) = self.since {
            return Ok(if since == OffsetDateTime::UNIX_EPOCH {
                Start::Sequence(1)
            } else {
                Start::Time(since - Periods::current().start_margin)
            });
        }
        match known {
            Some(known) => self.start_from_position(api, stream, &known).await,
            None => self.start_from_history(stream, history),
        }
    }

    /// Chooses the start of a durable that was deleted after this process had opened it.
    async fn start_from_position(
        &self,
        api: &Api,
        stream: Option<&StreamInfo>,
        known: &KnownPosition,
    ) -> Result<Start, BrokerError> {
        let Self {
            name,
            stream: stream_name,
            ..
        } = self;
        let ack_floor = known.ack_floor;
        let created = stream.map_or("", |stream| &stream.created);
        if !created.is_empty()
            && !known.stream_created.is_empty()
            && created != known.stream_created
        {
            tracing::warn!(
                "consumer `{name}` of stream `{stream_name}` is created again, because its stream was deleted and \
                 created again; it starts with the first message"
            );
            return Ok(Start::Sequence(1));
        }
        if self.stream_end(api, ack_floor, known.last_delivery).await? == StreamEnd::Lost {
            let time = self
                .resume_at(api, ack_floor, known.complete_at() - CLOCK_MARGIN)
                .await?;
            tracing::warn!(
                "consumer `{name}` of stream `{stream_name}` is created again, because the stream has lost its last \
                 messages; it starts with messages stored since {time}, and the inbox drops those that were handled"
            );
            return Ok(Start::Time(time));
        }
        tracing::warn!(
            "consumer `{name}` of stream `{stream_name}` was deleted while it was in use; it is created again \
             and continues after message {ack_floor}, since all messages up to it were acknowledged"
        );
        Ok(Start::Sequence(ack_floor + 1))
    }

    /// Chooses the start of a durable that this process has never opened, from the consumer's `StartAt` and from
    /// `history`, which says what the inbox table remembers of the consumer.
    fn start_from_history(
        &self,
        stream: Option<&StreamInfo>,
        history: History,
    ) -> Result<Start, BrokerError> {
        let Self {
            name,
            stream: stream_name,
            start,
            ..
        } = self;
        let now = stream.map_or_else(OffsetDateTime::now_utc, |stream| server_time(&stream.ts));
        if let Some(instance) = self.instance {
            return Ok(if instance.is_late {
                Start::Time(now - instance.started.elapsed())
            } else {
                Start::New
            });
        }
        match (start, history) {
            (StartAt::Now, History::Unknown) => Err(self.position_lost()),
            (StartAt::Now, History::Empty) => Ok(Start::New),
            (StartAt::Now, History::Handled { oldest, .. }) => {
                let time = now - oldest - Periods::current().start_margin;
                tracing::warn!(
                    "consumer `{name}` of stream `{stream_name}` has handled messages before, and its position is lost: it was \
                     deleted, or the server has lost it; it starts with messages stored since {time}, and the inbox \
                     drops those that were handled"
                );
                Ok(Start::Time(time))
            }
            _ => Ok(Start::All),
        }
    }

    /// Checks whether the durable is ahead of its stream, which means that its position includes messages that the
    /// stream has lost. If so, returns the start for the durable that replaces it. Otherwise returns `None`.
    pub(crate) async fn start_if_ahead(
        &self,
        api: &Api,
        position: &DurablePosition,
        history: History,
        info: &ConsumerInfo,
    ) -> Result<Option<Start>, BrokerError> {
        if !self.is_ahead(api, position, info).await? {
            return Ok(None);
        }
        let stream = api.stream(&self.stream).await.ok();
        if Self::is_work_queue(stream.as_ref()) {
            return Ok(Some(Start::All));
        }
        if position.of(info).is_none()
            && let Some(start) = self.recorded.start(api, stream.as_ref()).await?
        {
            return Ok(Some(start));
        }
        let latest = match (position.of(info), history) {
            (Some(known), _) => known.complete_at(),
            (None, History::Handled { latest, .. }) => server_time(&info.ts) - latest,
            // The consumer has handled nothing, so the start of the replacement is computed from the time at which the
            // old durable was created.
            (None, History::Empty) => server_time(&info.created),
            (None, History::Unknown) => return Err(self.position_lost()),
        };
        let time = self
            .resume_at(api, ack_floor(info), latest - CLOCK_MARGIN)
            .await?;
        Ok(Some(Start::Time(time)))
    }

    /// Returns the start of the durable that replaces `info`, if the consumer has returned to its recorded position since
    /// that durable was created. A stream that deletes acknowledged messages has nothing to read again.
    pub(super) async fn start_if_rewound(
        &self,
        api: &Api,
        stream: Option<&StreamInfo>,
        info: &ConsumerInfo,
    ) -> Result<Option<Start>, BrokerError> {
        let keeps_messages = stream
            .and_then(|stream| stream.config.get("retention"))
            .is_some_and(|retention| retention == "limits");
        let is_current = self
            .recorded
            .rewind
            .is_none_or(|rewind| rewind_of(&info.config) == Some(rewind));
        if is_current || !keeps_messages {
            return Ok(None);
        }
        Ok(Some(
            self.recorded
                .start(api, stream)
                .await?
                .unwrap_or_else(|| Start::of(&info.config, server_time(&info.created))),
        ))
    }

    /// Returns whether the durable's position includes messages that the stream has lost.
    pub(crate) async fn is_ahead(
        &self,
        api: &Api,
        position: &DurablePosition,
        info: &ConsumerInfo,
    ) -> Result<bool, BrokerError> {
        let reached = info.delivered.stream_seq;
        // If the durable's position is below the last delivered message, the server has already moved the durable back
        // after a loss. That message is then not compared.
        let last_delivery = position
            .of(info)
            .and_then(|known| known.last_delivery)
            .filter(|last| last.sequence <= reached);
        let stream_end = self.stream_end(api, reached, last_delivery).await?;
        Ok(stream_end == StreamEnd::Lost)
    }

    /// Checks that the stream still has its last messages. The stream must reach the sequence `reached`, and must not
    /// have another message at the sequence of `last_delivery`.
    async fn stream_end(
        &self,
        api: &Api,
        reached: u64,
        last_delivery: Option<LastDelivery>,
    ) -> Result<StreamEnd, BrokerError> {
        let failed = |error: &ApiError| {
            error.while_doing(format_args!(
                "compare stream `{}` with the position of `{}`",
                self.stream, self.name
            ))
        };
        let reached = reached.max(last_delivery.map_or(0, |last| last.sequence));
        for attempt in 1.. {
            match api.stream(&self.stream).await {
                Ok(stream) if stream.state.last_seq >= reached => break,
                Ok(_) if attempt >= STREAM_READS => return Ok(StreamEnd::Lost),
                Ok(_) => tokio::time::sleep(STREAM_READ_INTERVAL).await,
                // Without the permission to read the stream, the stream counts as complete.
                Err(error) if error.is_denied() => return Ok(StreamEnd::Complete),
                Err(error) => return Err(failed(&error)),
            }
        }
        let Some(LastDelivery {
            sequence,
            stored_at,
        }) = last_delivery
        else {
            return Ok(StreamEnd::Complete);
        };
        match api.message_at(&self.stream, sequence, Part::Head).await {
            // A newer message has taken the sequence of the delivered one.
            Ok(Some(stored)) if stored.stored_at != stored_at => Ok(StreamEnd::Lost),
            Err(error) if !error.is_denied() => Err(failed(&error)),
            _ => Ok(StreamEnd::Complete),
        }
    }

    /// Returns the time of the first message after `ack_floor`, or `latest` if that is earlier.
    async fn resume_at(
        &self,
        api: &Api,
        ack_floor: u64,
        latest: OffsetDateTime,
    ) -> Result<OffsetDateTime, BrokerError> {
        let mut time = latest;
        for filter in &self.filters {
            match api
                .next_message(&self.stream, filter, ack_floor + 1, Part::Head)
                .await
            {
                Ok(Some(stored)) => time = time.min(stored.stored_at),
                Ok(None) => {}
                Err(error) if error.is_denied() => {}
                Err(error) => {
                    return Err(error.while_doing(format_args!(
                        "find the first unsettled message of consumer `{}` in stream `{}`",
                        self.name, self.stream
                    )));
                }
            }
        }
        Ok(time)
    }

    /// Returns whether the stream deletes each message when it is settled. So each message in such a stream still has
    /// to be handled.
    pub(super) fn is_work_queue(stream: Option<&StreamInfo>) -> bool {
        let retention = stream.and_then(|stream| stream.config.get("retention"));
        retention.and_then(Value::as_str) == Some("workqueue")
    }

    fn position_lost(&self) -> BrokerError {
        BrokerError::new(
            BrokerErrorKind::PositionLost,
            format!(
                "the position of consumer `{}` of stream `{}` is not known",
                self.name, self.stream
            ),
        )
    }
}
