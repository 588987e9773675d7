//! Requests to the JetStream API.
//!
//! async-nats has its own; this one sees permission violations at once, forgets requests that are
//! never answered, and leaves settings alone that this version knows nothing about.

mod error;
pub(crate) mod metadata;
mod stored;

use std::time::Duration;

use async_nats::Subject;
use bytes::Bytes;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value, json};

pub(crate) use self::{
    error::{ApiError, Refusal, code},
    stored::{RawStreamMessage, origin, parse_headers},
};
use crate::connection::{NatsRequestError, ReconnectingClient};

/// The settings of a stream or a consumer, as JSON.
pub(crate) type JsonSettings = Map<String, Value>;

/// The JetStream API over a client.
#[derive(Debug, Clone)]
pub(crate) struct Api {
    pub(crate) client: ReconnectingClient,
    /// The prefix of its subjects: `$JS.API`, or `$JS.<domain>.API`.
    prefix: String,
    pub(crate) timeout: Duration,
}

#[derive(Deserialize)]
struct ApiResponse<T> {
    error: Option<Refusal>,
    #[serde(flatten)]
    body: Option<T>,
}

/// The settings and the state of a stream.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct StreamInfo {
    pub(crate) config: JsonSettings,
    #[serde(default)]
    pub(crate) state: StreamState,
    /// Has no `leader` during an election. The state can then be out of date.
    #[serde(default)]
    pub(crate) cluster: Option<JsonSettings>,
    /// When the stream was created. One that was deleted and created again has another time.
    #[serde(default)]
    pub(crate) created: String,
    /// The server's time.
    #[serde(default)]
    pub(crate) ts: String,
}

/// The first sequence that a stream has, and the last one that it has given.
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
    /// Everything up to here is settled.
    #[serde(default)]
    pub(crate) ack_floor: SequenceInfo,
    /// How many pull requests are open.
    #[serde(default)]
    pub(crate) num_waiting: u64,
    /// The consumer is paused, for another `pause_remaining` nanoseconds.
    #[serde(default)]
    pub(crate) paused: bool,
    #[serde(default)]
    pub(crate) pause_remaining: u64,
    /// When the consumer was created. One that was deleted and created again has another time.
    #[serde(default)]
    pub(crate) created: String,
    /// The server's time.
    #[serde(default)]
    pub(crate) ts: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct SequenceInfo {
    /// When the position last moved. Empty if it has not moved since the server started.
    #[serde(default)]
    pub(crate) last_active: String,
    #[serde(default)]
    pub(crate) stream_seq: u64,
    #[serde(default)]
    pub(crate) consumer_seq: u64,
}

impl Api {
    pub(crate) fn new(client: ReconnectingClient, domain: Option<&str>, timeout: Duration) -> Self {
        let prefix = domain.map_or_else(
            || "$JS.API".to_owned(),
            |domain| format!("$JS.{domain}.API"),
        );
        Self {
            client,
            prefix,
            timeout,
        }
    }

    /// The same API over another client.
    pub(crate) fn with_client(&self, client: ReconnectingClient) -> Self {
        Self {
            client,
            ..self.clone()
        }
    }

    /// The subject of a request.
    pub(crate) fn subject(&self, suffix: &str) -> String {
        format!("{}.{suffix}", self.prefix)
    }

    async fn request<T: DeserializeOwned>(
        &self,
        suffix: &str,
        body: &Value,
    ) -> Result<T, ApiError> {
        let subject = self.subject(suffix);
        // A refused subject is not used again for a while, since the server logs an error each time.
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
            Ok(reply) => {
                let answer: ApiResponse<Value> = parse(&reply.payload)?;
                match answer {
                    ApiResponse {
                        error: Some(refusal),
                        ..
                    } => Err(ApiError::Refused(refusal)),
                    ApiResponse { body, .. } => serde_json::from_value(body.unwrap_or_default())
                        .map_err(|error| ApiError::Unreadable(error.to_string())),
                }
            }
            Err(error) => {
                let jetstream = self
                    .client
                    .current()
                    .is_none_or(|connection| connection.nats.server_info().jetstream);
                Err(ApiError::Request {
                    error,
                    subject,
                    jetstream,
                })
            }
        }
    }

    /// Whether JetStream answers at all.
    pub(crate) async fn account(&self) -> Result<(), ApiError> {
        self.request::<Value>("INFO", &Value::Null).await.map(drop)
    }

    /// The names of the streams that carry `subject`, or any part of it.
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

    /// The names of all streams.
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
            let last = names.is_empty();
            all.extend(names);
            if last || all.len() >= page.total {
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

    pub(crate) async fn consumer(
        &self,
        stream: &str,
        name: &str,
    ) -> Result<ConsumerInfo, ApiError> {
        self.request(&format!("CONSUMER.INFO.{stream}.{name}"), &Value::Null)
            .await
    }

    /// All consumers of a stream, with their names.
    pub(crate) async fn consumers(
        &self,
        stream: &str,
    ) -> Result<Vec<(String, ConsumerInfo)>, ApiError> {
        #[derive(Deserialize)]
        struct Named {
            name: String,
            #[serde(flatten)]
            info: ConsumerInfo,
        }
        #[derive(Deserialize)]
        struct Page {
            #[serde(default)]
            total: usize,
            #[serde(default)]
            consumers: Option<Vec<Named>>,
        }
        let mut all = Vec::new();
        loop {
            let body = json!({ "offset": all.len() });
            let page: Page = self
                .request(&format!("CONSUMER.LIST.{stream}"), &body)
                .await?;
            let consumers = page.consumers.unwrap_or_default();
            let last = consumers.is_empty();
            all.extend(consumers.into_iter().map(|named| (named.name, named.info)));
            if last || all.len() >= page.total {
                return Ok(all);
            }
        }
    }

    /// Creates or updates a consumer; `action` is `create` or `update`.
    pub(crate) async fn put_consumer(
        &self,
        stream: &str,
        name: &str,
        settings: &JsonSettings,
        action: &str,
    ) -> Result<ConsumerInfo, ApiError> {
        let body = json!({ "stream_name": stream, "config": settings, "action": action });
        self.request(&format!("CONSUMER.CREATE.{stream}.{name}"), &body)
            .await
    }

    /// Deletes a consumer, which may be gone already.
    pub(crate) async fn delete_consumer(&self, stream: &str, name: &str) -> Result<(), ApiError> {
        let subject = format!("CONSUMER.DELETE.{stream}.{name}");
        match self.request::<Value>(&subject, &Value::Null).await {
            Err(error) if !error.is_missing() => Err(error),
            _ => Ok(()),
        }
    }

    /// A stored message; `None` if there is none (any more).
    async fn message(
        &self,
        stream: &str,
        which: &Value,
    ) -> Result<Option<RawStreamMessage>, ApiError> {
        #[derive(Deserialize)]
        struct Found {
            message: stored::Base64Message,
        }
        match self
            .request::<Found>(&format!("STREAM.MSG.GET.{stream}"), which)
            .await
        {
            Ok(found) => found.message.decode().map(Some),
            Err(error) if error.is(code::NO_MESSAGE) => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn message_at(
        &self,
        stream: &str,
        sequence: u64,
    ) -> Result<Option<RawStreamMessage>, ApiError> {
        self.message(stream, &json!({ "seq": sequence })).await
    }

    /// The first message from `sequence` on whose subject matches.
    pub(crate) async fn next_message(
        &self,
        stream: &str,
        filter: &str,
        sequence: u64,
    ) -> Result<Option<RawStreamMessage>, ApiError> {
        self.message(stream, &json!({ "seq": sequence, "next_by_subj": filter }))
            .await
    }

    pub(crate) async fn last_message(
        &self,
        stream: &str,
        subject: &str,
    ) -> Result<Option<RawStreamMessage>, ApiError> {
        self.message(stream, &json!({ "last_by_subj": subject }))
            .await
    }

    /// Deletes a stored message; `false` if it was not there.
    pub(crate) async fn delete_message(
        &self,
        stream: &str,
        sequence: u64,
    ) -> Result<bool, ApiError> {
        // Without overwriting its blocks: they are not secrets that must not be recovered.
        let body = json!({ "seq": sequence, "no_erase": true });
        match self
            .request::<Value>(&format!("STREAM.MSG.DELETE.{stream}"), &body)
            .await
        {
            Ok(_) => Ok(true),
            Err(error) if error.is(code::SEQUENCE_NOT_FOUND) || error.is(code::NO_MESSAGE) => {
                Ok(false)
            }
            // Of two deletions at the same moment, one can fail with this general code.
            Err(error) if error.is(code::DELETE_FAILED) => {
                match self.message_at(stream, sequence).await {
                    Ok(None) => Ok(false),
                    _ => Err(error),
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Publishes on a stream's subject and waits for its confirmation: the sequence.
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
            .await;
        let reply = reply.map_err(|error| ApiError::Request {
            error,
            subject: subject.to_owned(),
            jetstream: true,
        })?;
        match parse::<ApiResponse<Value>>(&reply.payload)? {
            ApiResponse {
                error: Some(refusal),
                ..
            } => Err(ApiError::Refused(refusal)),
            ApiResponse { body, .. } => serde_json::from_value::<Ack>(body.unwrap_or_default())
                .map(|ack| ack.seq)
                .map_err(|_| {
                    ApiError::Unreadable("something other than a stream answered".to_owned())
                }),
        }
    }

    /// Settles a delivery: a request, so that it is known to have arrived.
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

fn parse<T: DeserializeOwned>(payload: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(payload).map_err(|error| ApiError::Unreadable(error.to_string()))
}
