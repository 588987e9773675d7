//! Publishes the relay's messages, and waits for the stream's confirmation of each one.
//!
//! Each message is published separately. The atomic batches of NATS are not used, because the server refuses a whole
//! batch if one message is a duplicate.

mod failure;
mod lost;

use std::{borrow::Cow, fmt, sync::Arc, time::Duration};

use async_nats::{HeaderMap, Subject, header::NATS_MESSAGE_ID};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use outbox_core::{
    broker::{
        BrokerError, Confirmed, FailureKind, PublishAck, PublishFailure, Publisher, WireMessage,
        async_trait,
    },
    failpoint::Failpoint,
    subject,
};
use parking_lot::Mutex;
use serde::Deserialize;
use uuid::Uuid;

use self::failure::{disconnected, from_refusal, from_request_error};
use crate::{
    api::{Api, Refusal},
    connection::{NatsRequestError, Reply},
    namespace::{self, Namespace},
    provision::Provision,
    wire,
};

/// Publishes over a separate connection, which closes when the publisher is dropped.
///
/// A message enters the connection's send queue at the first poll of its future, so messages are sent in the order of
/// these polls. If the connection breaks or the publisher is dropped, queued messages are never sent. A message that
/// has reached the socket may still be stored. If the relay publishes that message again, the stream drops the copy
/// within its duplicate window.
pub(crate) struct JetStreamPublisher {
    /// The API client, which uses the publisher's own connection.
    api: Api,
    provision: Arc<Provision>,
    namespace: Namespace,
    ack_timeout: Duration,
    stream_names: Arc<StreamNames>,
}

/// The JSON with which a stream confirms or refuses a message.
#[derive(Deserialize)]
struct PubAck<'a> {
    #[serde(borrow, default)]
    stream: Cow<'a, str>,
    #[serde(borrow, default)]
    domain: Cow<'a, str>,
    #[serde(default)]
    seq: u64,
    #[serde(default)]
    duplicate: bool,
    error: Option<Refusal>,
}

impl JetStreamPublisher {
    pub(crate) fn new(
        api: Api,
        provision: Arc<Provision>,
        namespace: Namespace,
        ack_timeout: Duration,
    ) -> Self {
        Self {
            api,
            provision,
            namespace,
            ack_timeout,
            stream_names: Arc::default(),
        }
    }
}

#[async_trait]
impl Publisher for JetStreamPublisher {
    fn publish(
        &self,
        message: WireMessage,
    ) -> BoxFuture<'static, Result<PublishAck, PublishFailure>> {
        // The reference is weak, so that a future that is not polled does not keep the connection alive.
        let connection = self.api.client.current().as_ref().map(Arc::downgrade);
        let stream_names = self.stream_names.clone();
        let domain = self.api.domain();
        let provision = Arc::downgrade(&self.provision);
        let timeout = self.ack_timeout;
        let prepared = prepare(message, &self.namespace);
        Box::pin(async move {
            let NatsMessage {
                subject,
                headers,
                payload,
            } = prepared?;
            let Some(connection) = connection.and_then(|connection| connection.upgrade()) else {
                return Err(disconnected(&subject));
            };
            let point = Failpoint::after(|| format!("message to {subject}: answered"));
            let sent = match connection.send(subject.clone(), Some(headers), payload, timeout) {
                Ok(sending) => sending.await,
                Err(error) => Err(error),
            };
            // The wait for the confirmation must not keep the connection alive.
            drop(connection);
            let reply = match sent {
                Ok(mut request) => request.reply().await,
                Err(error) => Err(error),
            };
            match reply {
                Ok(reply) => {
                    point.passed();
                    parse_confirmation(&subject, &reply, domain.as_deref(), &stream_names)
                }
                Err(error) => {
                    if matches!(error, NatsRequestError::NoResponders)
                        && let Some(provision) = provision.upgrade()
                    {
                        provision.stream_is_missing(&subject);
                    }
                    Err(from_request_error(&subject, &error))
                }
            }
        })
    }

    fn connection(&self) -> Option<u64> {
        self.api
            .client
            .current()
            .map(|connection| connection.number)
    }

    async fn has_lost(&self, message: &Confirmed) -> Result<bool, BrokerError> {
        if let Some((domain, stream)) = message.stream.split_once('.') {
            return lost::has_lost(&self.api.in_domain(domain), stream, message).await;
        }
        self.provision.check_once(&message.stream).await?;
        lost::has_lost(&self.api, &message.stream, message).await
    }

    async fn stream_of(&self, subject: &str) -> Option<String> {
        self.api
            .streams_of(&self.namespace.subject(subject))
            .await
            .ok()?
            .pop()
    }
}

/// A message in the types of async-nats, ready to be sent.
struct NatsMessage {
    subject: Subject,
    headers: HeaderMap,
    payload: Bytes,
}

/// Adds the namespace and the deduplication id, and converts the headers. Rejects an invalid subject or header, because
/// sending it would break the connection.
fn prepare(mut message: WireMessage, namespace: &Namespace) -> Result<NatsMessage, PublishFailure> {
    let reject = |why: String| PublishFailure::new(FailureKind::Rejected, why);
    subject::validate(&message.subject).map_err(|error| reject(error.to_string()))?;
    if let Some(name) = namespace.get() {
        message.subject = namespace.subject(&message.subject);
        message.headers.append(namespace::HEADER, name.to_owned());
    }
    let deduplication_id = deduplication_id(&message);
    let mut headers = wire::to_nats(message.headers)
        .map_err(|why| reject(format!("subject `{}`: {why}", message.subject)))?;
    if let Some(id) = deduplication_id {
        headers.insert(NATS_MESSAGE_ID, id);
    }
    Ok(NatsMessage {
        subject: message.subject.into(),
        headers,
        payload: message.payload,
    })
}

/// Returns the value of the header `Nats-Msg-Id`, or `None` for a message without an id. A stream drops a second
/// message with the same value as a duplicate.
///
/// The message's id alone is not unique, because an application can choose it. Two services may use the same id, and
/// one service may give `OrderPlaced` and `OrderPaid` the id of their purchase. So the value also contains the event's
/// source and type. It also contains a hash of the payload: a second event with a used id must reach the inbox, which reports
/// it. A message that follows a cancellation gets another hash, because it is no copy of the cancelled message. So does
/// the equal message of another tenant.
fn deduplication_id(message: &WireMessage) -> Option<String> {
    let id = message.id?;
    let headers = &message.headers;
    Some(match (headers.get("ce-source"), headers.get("ce-type")) {
        (Some(source), Some(event_type)) => {
            let cancellation = headers.get(outbox_core::wire::AFTER_CANCELLATION);
            let namespace = cancellation.and_then(|id| id.parse().ok());
            let namespace = namespace.unwrap_or(Uuid::NAMESPACE_OID);
            // An event that was written with SQL has only the header.
            let tenant = outbox_core::wire::stated_tenant(headers);
            let tenant = tenant
                .as_deref()
                .or_else(|| headers.get(outbox_core::tenant::DEFAULT_NAME));
            let namespace = tenant.map_or(namespace, |tenant| {
                Uuid::new_v5(&namespace, tenant.as_bytes())
            });
            let (hash, _) = Uuid::new_v5(&namespace, &message.payload).as_u64_pair();
            format!("{source}/{event_type}/{hash:016x}/{id}")
        }
        _ => id.to_string(),
    })
}

fn parse_confirmation(
    subject: &str,
    reply: &Reply,
    own_domain: Option<&str>,
    stream_names: &StreamNames,
) -> Result<PublishAck, PublishFailure> {
    match serde_json::from_slice::<PubAck<'_>>(&reply.payload) {
        Ok(PubAck {
            error: Some(refusal),
            ..
        }) => Err(from_refusal(subject, &refusal)),
        Ok(ack) if ack.seq > 0 && !ack.stream.is_empty() => Ok(PublishAck {
            // A subject reaches the streams of all domains, and a sequence means nothing in another one.
            stream: match &*ack.domain {
                domain if domain.is_empty() || own_domain == Some(domain) => {
                    stream_names.intern(&ack.stream)
                }
                domain => stream_names.intern(&format!("{domain}.{}", ack.stream)),
            },
            sequence: ack.seq,
            duplicate: ack.duplicate,
        }),
        _ => Err(PublishFailure::new(
            FailureKind::TimedOut,
            format!(
                "subject `{subject}`: something other than a stream answered; is there a responder on it?"
            ),
        )),
    }
}

/// The interned names of streams, which save an allocation per confirmation.
#[derive(Debug, Default)]
struct StreamNames(Mutex<Vec<Arc<str>>>);

impl StreamNames {
    fn intern(&self, name: &str) -> Arc<str> {
        let mut stream_names = self.0.lock();
        if let Some(known) = stream_names.iter().find(|known| ***known == *name) {
            return known.clone();
        }
        let new: Arc<str> = Arc::from(name);
        // A program that is no stream could answer the publishes, with a new name each time. The list is limited, so
        // that such answers cannot fill the memory.
        if stream_names.len() >= 64 {
            stream_names.clear();
        }
        stream_names.push(new.clone());
        new
    }
}

impl fmt::Debug for JetStreamPublisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JetStreamPublisher")
            .field("connected", &self.connection().is_some())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(text: &'static str) -> Result<PublishAck, PublishFailure> {
        parse_confirmation(
            "a.b",
            &Reply {
                payload: Bytes::from_static(text.as_bytes()),
            },
            Some("d"),
            &StreamNames::default(),
        )
    }

    #[test]
    fn only_a_stream_confirms() {
        let receipt = answer(r#"{"stream":"S","domain":"d","seq":7,"duplicate":true}"#).unwrap();
        assert_eq!(
            (&*receipt.stream, receipt.sequence, receipt.duplicate),
            ("S", 7, true)
        );
        for foreign in ["", "ok", "{}", "[]", r#"{"stream":"S"}"#, r#"{"seq":"7"}"#] {
            assert_eq!(
                answer(foreign).unwrap_err().kind(),
                FailureKind::TimedOut,
                "{foreign}"
            );
        }
        let refusal = r#"{"error":{"code":503,"err_code":10077,"description":"maximum messages exceeded"},"stream":"S","seq":0}"#;
        assert_eq!(
            answer(refusal).unwrap_err().kind(),
            FailureKind::Unavailable
        );
    }

    #[test]
    fn what_would_break_the_connection_is_rejected_first() {
        let message = |subject: &str, name: &'static str, value: &'static str| {
            let mut message = WireMessage {
                subject: subject.to_owned(),
                ..WireMessage::default()
            };
            message.headers.append(name, value);
            prepare(message, &Namespace::default()).map(drop)
        };
        assert!(message("a.b", "x", "y").is_ok());
        for (subject, name, value) in [
            ("a.b", "x", "y\nz"),
            ("a.b", "x", "y\rz"),
            ("a.b", "x y", "z"),
            ("a.b", "", "z"),
            ("a b", "x", "y"),
            ("", "x", "y"),
            ("a..b", "x", "y"),
        ] {
            assert_eq!(
                message(subject, name, value).unwrap_err().kind(),
                FailureKind::Rejected
            );
        }
    }
}
