//! Sends requests to the JetStream API.
//!
//! async-nats has a client for this API too. Unlike that client, this one fails at once on a permission violation, and
//! frees requests that are never answered. It also keeps settings as JSON, so an update preserves the fields that this
//! version does not know.

mod ack_subject;
mod consumer_info;
mod error;
pub(crate) mod metadata;
mod peek;
mod range;
mod stored;

use std::{collections::HashMap, sync::Arc, time::Duration};

use async_nats::Subject;
use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value, json};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

pub(crate) use self::{
    ack_subject::AckSubject,
    error::{ApiError, Refusal, code},
    peek::{Part, Peek, Selector},
    range::{RangeReader, SideConnection},
    stored::{RawStreamMessage, origin, parse_headers},
};
use crate::connection::{NatsRequestError, ReconnectingClient};

/// The settings of a stream or a consumer, as JSON.
pub(crate) type JsonSettings = Map<String, Value>;

/// A client of the JetStream API.
#[derive(Debug, Clone)]
pub(crate) struct Api {
    pub(crate) client: ReconnectingClient,
    domain: Option<Arc<str>>,
    pub(crate) timeout: Duration,
    /// Whether each stream is behind a link to other servers, by its name. The number is that of the connection.
    remote: Arc<Mutex<HashMap<String, (u64, bool)>>>,
}

#[derive(Deserialize)]
struct ApiResponse<T> {
    error: Option<Refusal>,
    #[serde(flatten)]
    body: Option<T>,
}

/// The effect that a request to `CONSUMER.CREATE` may have. JetStream uses that one request both to create and to
/// update a consumer.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ConsumerAction {
    Create,
    Update,
    CreateOrUpdate,
}

impl ConsumerAction {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Update => "update",
            Self::CreateOrUpdate => "",
        }
    }
}

/// An entry in the list of a stream's consumers.
#[derive(Debug, Deserialize)]
pub(crate) struct ListedConsumer {
    pub(crate) name: String,
    #[serde(flatten)]
    pub(crate) info: ConsumerInfo,
}

/// The settings and the state of a stream.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct StreamInfo {
    pub(crate) config: JsonSettings,
    #[serde(default)]
    pub(crate) state: StreamState,
    /// The state of the servers that replicate the stream. While they elect a leader, this object has no `leader`
    /// field, and `state` can be out of date.
    #[serde(default)]
    pub(crate) cluster: Option<JsonSettings>,
    /// The time at which the stream was created. It changes when the stream is deleted and created again.
    #[serde(default)]
    pub(crate) created: String,
    /// The server's time when it responded.
    #[serde(default)]
    pub(crate) ts: String,
}

/// Parses a time that the server has sent. Returns this host's current time if the text is invalid.
pub(crate) fn server_time(text: &str) -> OffsetDateTime {
    OffsetDateTime::parse(text, &Rfc3339).unwrap_or_else(|_| OffsetDateTime::now_utc())
}

/// Returns whether a stream with these settings is on several servers.
pub(crate) fn is_replicated(stream: &JsonSettings) -> bool {
    stream
        .get("num_replicas")
        .is_some_and(|replicas| replicas != 1)
}

/// The range of messages in a stream. `last_seq` is the last sequence that was assigned, even if that message is
/// deleted.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct StreamState {
    #[serde(default)]
    pub(crate) messages: u64,
    #[serde(default)]
    pub(crate) first_ts: String,
    #[serde(default)]
    pub(crate) last_ts: String,
    #[serde(default)]
    pub(crate) first_seq: u64,
    #[serde(default)]
    pub(crate) last_seq: u64,
}

/// The server of a cluster that leads a consumer.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
struct Leadership {
    leader: Option<String>,
    /// Servers before 2.12 leave this out, and so does a consumer with one replica.
    leader_since: Option<String>,
}

/// The settings and the state of a consumer.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ConsumerInfo {
    pub(crate) config: JsonSettings,
    #[serde(default)]
    pub(crate) num_pending: u64,
    #[serde(default)]
    pub(crate) num_ack_pending: u64,
    #[serde(default)]
    pub(crate) num_redelivered: u64,
    #[serde(default)]
    pub(crate) delivered: SequenceInfo,
    /// The position up to which the consumer has acknowledged all messages.
    #[serde(default)]
    pub(crate) ack_floor: SequenceInfo,
    /// The number of open pull requests.
    #[serde(default)]
    pub(crate) num_waiting: u64,
    /// The consumer is paused, for another `pause_remaining` nanoseconds.
    #[serde(default)]
    pub(crate) paused: bool,
    #[serde(default)]
    pub(crate) pause_remaining: u64,
    /// A single server leaves this out.
    #[serde(default)]
    cluster: Option<Leadership>,
    /// The time at which the consumer was created. It changes when the consumer is deleted and created again.
    #[serde(default)]
    pub(crate) created: String,
    /// The server's time when it responded.
    #[serde(default)]
    pub(crate) ts: String,
}

/// A position of a consumer, as a sequence of the stream and as a count of the consumer's deliveries.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct SequenceInfo {
    /// The time at which the position last moved. It is empty if the position has not moved since the server started.
    #[serde(default)]
    pub(crate) last_active: String,
    #[serde(default)]
    pub(crate) stream_seq: u64,
    #[serde(default)]
    pub(crate) consumer_seq: u64,
}

impl Api {
    pub(crate) fn new(client: ReconnectingClient, domain: Option<&str>, timeout: Duration) -> Self {
        Self {
            client,
            domain: domain.map(Arc::from),
            timeout,
            remote: Arc::default(),
        }
    }

    /// Returns a copy that sends its requests with another client.
    pub(crate) fn with_client(&self, client: ReconnectingClient) -> Self {
        Self {
            client,
            remote: Arc::default(),
            ..self.clone()
        }
    }

    /// Returns the full subject of the API function `suffix`.
    pub(crate) fn subject(&self, suffix: &str) -> String {
        match &self.domain {
            Some(domain) => format!("$JS.{domain}.API.{suffix}"),
            None => format!("$JS.API.{suffix}"),
        }
    }

    /// Returns the domain that the requests reach. Without a configured one, that is the domain of the connected server.
    pub(crate) fn domain(&self) -> Option<Arc<str>> {
        self.domain
            .clone()
            .or_else(|| self.client.current()?.domain.clone())
    }

    /// Returns a copy that sends its requests to another domain.
    pub(crate) fn in_domain(&self, domain: &str) -> Self {
        Self::new(self.client.clone(), Some(domain), self.timeout)
    }

    /// Returns whether JetStream can be on this server or behind it, so that a missing answer is an outage.
    fn may_reach_jetstream(&self) -> bool {
        self.domain().is_some()
            || self.client.current().is_none_or(|connection| {
                let server = connection.nats.server_info();
                server.jetstream || server.cluster.is_some()
            })
    }

    async fn request<T: DeserializeOwned>(
        &self,
        suffix: &str,
        body: &Value,
    ) -> Result<T, ApiError> {
        let subject = self.subject(suffix);
        // If the server has recently denied the permission for this subject, the request is not sent. The server would
        // log another error for each attempt.
        let connection = self.client.current();
        if let Some(text) = connection.and_then(|connection| connection.denial(&subject)) {
            return Err(ApiError::Request {
                error: NatsRequestError::Denied(text),
                subject,
                jetstream: true,
            });
        }
        let payload = if body.is_null() {
            Bytes::new()
        } else {
            Bytes::from(body.to_string())
        };
        let reply = self
            .client
            .request(
                &Subject::from(subject.as_str()),
                None,
                &payload,
                self.timeout,
            )
            .await;
        match reply {
            Ok(reply) => serde_json::from_value(response_body(&reply.payload)?)
                .map_err(|error| ApiError::Unreadable(error.to_string())),
            Err(error) => Err(ApiError::Request {
                error,
                subject,
                jetstream: self.may_reach_jetstream(),
            }),
        }
    }

    /// Checks that JetStream responds for this account.
    pub(crate) async fn account(&self) -> Result<(), ApiError> {
        self.request::<Value>("INFO", &Value::Null).await.map(drop)
    }

    /// Returns the names of the streams that store any subject that `subject` matches.
    pub(crate) async fn streams_of(&self, subject: &str) -> Result<Vec<String>, ApiError> {
        #[derive(Deserialize)]
        struct Names {
            #[serde(default)]
            streams: Option<Vec<String>>,
        }
        let names: Names = self
            .request("STREAM.NAMES", &json!({ "subject": subject }))
            .await?;
        Ok(names.streams.unwrap_or_default())
    }

    /// Returns the names of all streams.
    pub(crate) async fn streams(&self) -> Result<Vec<String>, ApiError> {
        #[derive(Deserialize)]
        struct Names {
            #[serde(default)]
            total: usize,
            #[serde(default)]
            streams: Option<Vec<String>>,
        }
        let mut all = Vec::new();
        loop {
            let body = json!({ "offset": all.len() });
            let page: Names = self.request("STREAM.NAMES", &body).await?;
            let names = page.streams.unwrap_or_default();
            let is_empty_page = names.is_empty();
            all.extend(names);
            if is_empty_page || all.len() >= page.total {
                return Ok(all);
            }
        }
    }

    pub(crate) async fn stream(&self, name: &str) -> Result<StreamInfo, ApiError> {
        self.request(&format!("STREAM.INFO.{name}"), &Value::Null)
            .await
    }

    pub(crate) async fn create_stream(
        &self,
        name: &str,
        settings: JsonSettings,
    ) -> Result<(), ApiError> {
        self.request::<Value>(&format!("STREAM.CREATE.{name}"), &Value::Object(settings))
            .await
            .map(drop)
    }

    pub(crate) async fn update_stream(
        &self,
        name: &str,
        settings: JsonSettings,
    ) -> Result<(), ApiError> {
        self.request::<Value>(&format!("STREAM.UPDATE.{name}"), &Value::Object(settings))
            .await
            .map(drop)
    }

    /// Lists the consumers of a stream. Fails if one whose name begins with `prefix` is on a server that does not answer.
    pub(crate) async fn consumers(
        &self,
        stream: &str,
        prefix: &str,
    ) -> Result<Vec<ListedConsumer>, ApiError> {
        #[derive(Deserialize)]
        struct Page {
            total: usize,
            limit: usize,
            consumers: Option<Vec<ListedConsumer>>,
            /// The page counts these, too (`jsClusteredConsumerListRequest` in the server's `jetstream_cluster.go`).
            #[serde(default)]
            missing: Vec<String>,
        }
        let mut all = Vec::new();
        let mut offset = 0;
        loop {
            let page: Page = self
                .request(
                    &format!("CONSUMER.LIST.{stream}"),
                    &json!({ "offset": offset }),
                )
                .await?;
            if let Some(name) = page
                .missing
                .into_iter()
                .find(|name| name.starts_with(prefix))
            {
                return Err(ApiError::Offline(name));
            }
            all.extend(page.consumers.unwrap_or_default());
            offset += page.limit;
            if page.limit == 0 || offset >= page.total {
                return Ok(all);
            }
        }
    }

    /// Creates or updates a consumer.
    pub(crate) async fn put_consumer(
        &self,
        stream: &str,
        name: &str,
        settings: &JsonSettings,
        action: ConsumerAction,
    ) -> Result<ConsumerInfo, ApiError> {
        let body = json!({ "stream_name": stream, "config": settings, "action": action.as_str() });
        self.request(&format!("CONSUMER.CREATE.{stream}.{name}"), &body)
            .await
    }

    /// Deletes a consumer. A missing consumer or stream is no error.
    pub(crate) async fn delete_consumer(&self, stream: &str, name: &str) -> Result<(), ApiError> {
        let subject = format!("CONSUMER.DELETE.{stream}.{name}");
        match self.request::<Value>(&subject, &Value::Null).await {
            Err(error) if !error.is_missing() => Err(error),
            _ => Ok(()),
        }
    }

    /// Reads one message with `STREAM.MSG.GET`. Returns `None` if no message matches `selector`.
    pub(crate) async fn get_message(
        &self,
        stream: &str,
        selector: &Value,
    ) -> Result<Option<RawStreamMessage>, ApiError> {
        #[derive(Deserialize)]
        struct Found {
            message: stored::Base64Message,
        }
        match self
            .request::<Found>(&format!("STREAM.MSG.GET.{stream}"), selector)
            .await
        {
            Ok(found) => found.message.decode().map(Some),
            Err(error) if error.is(code::NO_MESSAGE) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates a temporary consumer. `selection` has its start and its filter.
    async fn peek(&self, stream: &str, part: Part, selection: Value) -> Result<Peek, ApiError> {
        let suffix = format!("CONSUMER.CREATE.{stream}");
        let subject = self.subject(&suffix);
        let disconnected = || ApiError::Request {
            error: NatsRequestError::Disconnected,
            subject: subject.clone(),
            jetstream: true,
        };
        let connection = self.client.current().ok_or_else(disconnected)?;
        let inbox = connection.nats.new_inbox();
        let messages = connection
            .nats
            .subscribe(inbox.clone())
            .await
            .map_err(|_| disconnected())?;
        let body =
            json!({ "stream_name": stream, "config": peek::settings(&inbox, part, selection) });
        let info: ConsumerInfo = self.request(&suffix, &body).await?;
        Ok(Peek {
            messages,
            count: info.num_pending + info.delivered.consumer_seq,
            returned: 0,
            subject,
            timeout: self.timeout,
        })
    }

    /// Returns whether a stream lies outside the cluster of the connected server, for example behind a leaf node's link.
    pub(crate) async fn is_remote(&self, stream: &str) -> Result<bool, ApiError> {
        let Some(connection) = self.client.current() else {
            return Ok(false);
        };
        if let Some(&(_, is_remote)) = self
            .remote
            .lock()
            .get(stream)
            .filter(|known| known.0 == connection.number)
        {
            return Ok(is_remote);
        }
        let cluster = match self.stream(stream).await {
            Err(error) if error.is_denied() => None,
            info => info?.cluster,
        };
        let server = connection.nats.server_info();
        let is_remote = cluster.map_or(!server.jetstream, |cluster| {
            let text = |field| cluster.get(field).and_then(Value::as_str);
            let is_in_cluster =
                server.cluster.is_some() && text("name") == server.cluster.as_deref();
            !is_in_cluster && text("leader") != Some(&server.server_name)
        });
        self.remote
            .lock()
            .insert(stream.to_owned(), (connection.number, is_remote));
        Ok(is_remote)
    }

    /// Reads one message through a temporary consumer. A work queue, or a stream with its most consumers, refuses that
    /// consumer, and gets `STREAM.MSG.GET` instead. So does a local stream for which the permission is missing.
    pub(crate) async fn peek_one(
        &self,
        stream: &str,
        part: Part,
        wanted: Selector<'_>,
    ) -> Result<Option<RawStreamMessage>, ApiError> {
        match self.peek(stream, part, wanted.for_consumer()).await {
            Ok(mut peek) => Ok(peek.next().await?.filter(|found| wanted.accepts(found))),
            Err(ApiError::Refused(_)) => self.get_message(stream, &wanted.for_get()).await,
            Err(error) if error.is_denied() && !self.is_remote(stream).await? => {
                self.get_message(stream, &wanted.for_get()).await
            }
            Err(error) => Err(error),
        }
    }

    /// Reads one message in a way that cannot break a link between servers.
    pub(crate) async fn message(
        &self,
        stream: &str,
        part: Part,
        wanted: Selector<'_>,
    ) -> Result<Option<RawStreamMessage>, ApiError> {
        if self.is_remote(stream).await? {
            return Box::pin(self.peek_one(stream, part, wanted)).await;
        }
        self.get_message(stream, &wanted.for_get()).await
    }

    pub(crate) async fn message_at(
        &self,
        stream: &str,
        sequence: u64,
        part: Part,
    ) -> Result<Option<RawStreamMessage>, ApiError> {
        self.message(stream, part, Selector::At(sequence)).await
    }

    /// Reads the first message at or after `sequence` whose subject matches `filter`.
    pub(crate) async fn next_message(
        &self,
        stream: &str,
        filter: &str,
        sequence: u64,
        part: Part,
    ) -> Result<Option<RawStreamMessage>, ApiError> {
        self.message(stream, part, Selector::Next(filter, sequence))
            .await
    }

    pub(crate) async fn last_message(
        &self,
        stream: &str,
        subject: &str,
        part: Part,
    ) -> Result<Option<RawStreamMessage>, ApiError> {
        self.message(stream, part, Selector::Last(subject)).await
    }

    /// Finds the sequence of the first message that was stored at `since` or later, by a binary search up to `last`.
    pub(crate) async fn first_since(
        &self,
        stream: &str,
        since: OffsetDateTime,
        last: u64,
    ) -> Result<u64, ApiError> {
        let mut low = 1;
        let mut high = last + 1;
        while low < high {
            let middle = low + (high - low) / 2;
            match self.next_message(stream, ">", middle, Part::Head).await? {
                Some(stored) if stored.stored_at < since => low = stored.sequence + 1,
                _ => high = middle,
            }
        }
        Ok(low)
    }

    /// Deletes a message from a stream. Returns `false` if the message was not there.
    pub(crate) async fn delete_message(
        &self,
        stream: &str,
        sequence: u64,
    ) -> Result<bool, ApiError> {
        // Without `no_erase`, the server would also overwrite the message's bytes on disk. Only secrets need that.
        let body = json!({ "seq": sequence, "no_erase": true });
        match self
            .request::<Value>(&format!("STREAM.MSG.DELETE.{stream}"), &body)
            .await
        {
            Ok(_) => Ok(true),
            Err(error) if error.is(code::SEQUENCE_NOT_FOUND) || error.is(code::NO_MESSAGE) => {
                Ok(false)
            }
            // If two processes delete a message at once, one can get this general code. The message is then gone
            // anyway.
            Err(error) if error.is(code::DELETE_FAILED) => {
                match self.message_at(stream, sequence, Part::Head).await {
                    Ok(None) => Ok(false),
                    _ => Err(error),
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Publishes a message, waits for the stream's confirmation, and returns the message's sequence.
    pub(crate) async fn publish(
        &self,
        subject: &str,
        headers: &async_nats::HeaderMap,
        payload: &Bytes,
    ) -> Result<u64, ApiError> {
        #[derive(Deserialize)]
        struct Ack {
            seq: u64,
        }
        let reply = self
            .client
            .request(
                &Subject::from(subject),
                Some(headers),
                payload,
                self.timeout,
            )
            .await
            .map_err(|error| ApiError::Request {
                error,
                subject: subject.to_owned(),
                jetstream: true,
            })?;
        serde_json::from_value::<Ack>(response_body(&reply.payload)?)
            .map(|ack| ack.seq)
            .map_err(|_| ApiError::Unreadable("something other than a stream answered".to_owned()))
    }

    /// Sends `payload`, such as `+ACK` or `-NAK`, to the reply subject of a delivered message. Waits until the server
    /// confirms that it has received the payload.
    pub(crate) async fn settle(
        &self,
        reply: &Subject,
        payload: Bytes,
    ) -> Result<(), NatsRequestError> {
        self.client
            .request(reply, None, &payload, self.timeout)
            .await
            .map(drop)
    }
}

/// Parses a response of JetStream, and turns the response's `error` field into an error.
fn response_body(payload: &[u8]) -> Result<Value, ApiError> {
    let response: ApiResponse<Value> =
        serde_json::from_slice(payload).map_err(|error| ApiError::Unreadable(error.to_string()))?;
    match response.error {
        Some(refusal) => Err(ApiError::Refused(refusal)),
        None => Ok(response.body.unwrap_or_default()),
    }
}
