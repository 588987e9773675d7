//! Where a durable starts that is created again, because it is gone or ahead of its stream.

use std::time::Duration;

use outbox_core::{
    broker::{BrokerError, BrokerErrorKind, History, StartAt},
    periods::Periods,
};
use serde_json::Value;
use time::OffsetDateTime;

use super::{
    position::{DurablePosition, ack_floor, server_time},
    spec::Durable,
    start::Start,
};
use crate::api::{Api, ApiError, ConsumerInfo, StreamInfo};

/// How much earlier than the computed time a durable starts, since the clocks of servers and database differ.
const MARGIN: Duration = Duration::from_secs(300);
/// How many times a stream is looked at before its last messages count as lost: in a cluster, another server can know
/// of a message before the stream's leader does.
const LOOKS: u32 = 10;
const BETWEEN_LOOKS: Duration = Duration::from_millis(300);

/// The state of a stream's last message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StreamEnd {
    Complete,
    /// The stream has lost its last messages.
    Lost,
}

impl Durable {
    /// Where the durable starts if it does not exist.
    pub(crate) async fn first_start(
        &self,
        api: &Api,
        stream: Option<&StreamInfo>,
        position: &DurablePosition,
        history: History,
    ) -> Result<Start, BrokerError> {
        let Self {
            name,
            stream: on,
            start,
            ..
        } = self;
        if Self::keeps_only_unsettled(stream) {
            if self.instance.is_some() {
                let message = format!(
                    "consumer `{}` runs on every instance, and stream `{on}` is a work queue, in which each message goes to \
                     one consumer only; use a stream with limits retention",
                    self.consumer
                );
                return Err(BrokerError::new(BrokerErrorKind::Configuration, message));
            }
            return Ok(match start {
                StartAt::Now => Start::New,
                _ => Start::All,
            });
        }
        if let Some(since) = self.since {
            return Ok(if since == OffsetDateTime::UNIX_EPOCH {
                Start::Sequence(1)
            } else {
                Start::Time(since - Periods::current().start_margin)
            });
        }
        let known = position.lock().clone();
        if let Some(known) = known {
            let ack_floor = known.ack_floor;
            let created = stream.map_or("", |stream| &stream.created);
            if !created.is_empty() && !known.stream.is_empty() && created != known.stream {
                tracing::warn!(
                    "consumer `{name}` of stream `{on}` is created again, because its stream was deleted and created again; \
                     it starts with the first message"
                );
                return Ok(Start::Sequence(1));
            }
            if self.tail(api, ack_floor, known.seen).await? == StreamEnd::Lost {
                let time = self
                    .resume_at(api, ack_floor, known.sound() - MARGIN)
                    .await?;
                tracing::warn!(
                    "consumer `{name}` of stream `{on}` is created again, because the stream has lost its last messages; it \
                     starts with messages stored since {time}, and the inbox drops those that were handled"
                );
                return Ok(Start::Time(time));
            }
            tracing::warn!(
                "consumer `{name}` of stream `{on}` was deleted while it was in use; it is created again and continues \
                 after message {ack_floor}, since all messages up to it were acknowledged"
            );
            return Ok(Start::Sequence(ack_floor + 1));
        }
        let now = stream.map_or_else(OffsetDateTime::now_utc, |stream| server_time(&stream.ts));
        if let Some(instance) = self.instance {
            return Ok(match instance.is_late {
                true => Start::Time(now - instance.started.elapsed()),
                false => Start::New,
            });
        }
        match (start, history) {
            (StartAt::Now, History::Unknown) => Err(self.position_lost()),
            (StartAt::Now, History::Empty) => Ok(Start::New),
            (StartAt::Now, History::Handled { oldest, .. }) => {
                let time = now - oldest - Periods::current().start_margin;
                tracing::warn!(
                    "consumer `{name}` of stream `{on}` has handled messages before, and its position is lost: it was \
                     deleted, or the server has lost it; it starts with messages stored since {time}, and the inbox \
                     drops those that were handled"
                );
                Ok(Start::Time(time))
            }
            _ => Ok(Start::All),
        }
    }

    /// Where an existing durable has to start instead, because it would never deliver some messages; `None` if it is
    /// not ahead of its stream.
    pub(crate) async fn new_start(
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
        if Self::keeps_only_unsettled(stream.as_ref()) {
            return Ok(Some(Start::All));
        }
        let latest = match (position.of(info), history) {
            (Some(known), _) => known.sound(),
            (None, History::Handled { latest, .. }) => server_time(&info.ts) - latest,
            // It has handled nothing: what it is to deliver was stored after it was made.
            (None, History::Empty) => server_time(&info.created),
            (None, History::Unknown) => return Err(self.position_lost()),
        };
        let time = self
            .resume_at(api, ack_floor(info), latest - MARGIN)
            .await?;
        Ok(Some(Start::Time(time)))
    }

    /// Whether a durable is ahead of its stream.
    pub(crate) async fn is_ahead(
        &self,
        api: &Api,
        position: &DurablePosition,
        info: &ConsumerInfo,
    ) -> Result<bool, BrokerError> {
        let reached = info.delivered.stream_seq;
        // If the position is lower than what was seen, the server has corrected it.
        let seen = position.of(info).and_then(|known| known.seen);
        let seen = seen.filter(|(sequence, _)| *sequence <= reached);
        let tail = self.tail(api, reached, seen).await?;
        Ok(tail == StreamEnd::Lost)
    }

    /// Checks that the stream still has its last messages: that it goes up to `reached`, and that the message `seen`
    /// has the time at which it was stored.
    async fn tail(
        &self,
        api: &Api,
        reached: u64,
        seen: Option<(u64, OffsetDateTime)>,
    ) -> Result<StreamEnd, BrokerError> {
        let failed = |error: &ApiError| {
            error.while_doing(format_args!(
                "compare stream `{}` with the position of `{}`",
                self.stream, self.name
            ))
        };
        let reached = reached.max(seen.map_or(0, |(sequence, _)| sequence));
        for look in 1.. {
            match api.stream(&self.stream).await {
                Ok(stream) if stream.state.last_seq >= reached => break,
                Ok(_) if look >= LOOKS => return Ok(StreamEnd::Lost),
                Ok(_) => tokio::time::sleep(BETWEEN_LOOKS).await,
                // Without the permission to read the stream, it counts as complete.
                Err(error) if error.is_denied() => return Ok(StreamEnd::Complete),
                Err(error) => return Err(failed(&error)),
            }
        }
        let Some((sequence, stored_at)) = seen else {
            return Ok(StreamEnd::Complete);
        };
        match api.message_at(&self.stream, sequence).await {
            // Another message has its number.
            Ok(Some(stored)) if stored.stored_at != stored_at => Ok(StreamEnd::Lost),
            Err(error) if !error.is_denied() => Err(failed(&error)),
            _ => Ok(StreamEnd::Complete),
        }
    }

    /// `latest`, or when the first message after `floor` was stored, if that is earlier.
    async fn resume_at(
        &self,
        api: &Api,
        ack_floor: u64,
        latest: OffsetDateTime,
    ) -> Result<OffsetDateTime, BrokerError> {
        let mut time = latest;
        for filter in &self.filters {
            match api.next_message(&self.stream, filter, ack_floor + 1).await {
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

    /// Whether the stream deletes messages when they are settled. A new durable then starts with all that it holds.
    fn keeps_only_unsettled(stream: Option<&StreamInfo>) -> bool {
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
