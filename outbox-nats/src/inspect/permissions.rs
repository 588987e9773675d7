//! Checks the permissions of a service's NATS user.

use std::{collections::BTreeMap, time::Duration};

use async_nats::{HeaderMap, HeaderValue, Subject, header::NATS_EXPECTED_STREAM};
use bytes::Bytes;
use futures_util::future::join_all;
use outbox_core::broker::{BrokerError, BrokerErrorKind};

use crate::{
    api::Api,
    connection::{NatsRequestError, Reply, violated_subject},
    dlq::Dlq,
    scope::NatsScope,
};

/// The longest wait for the reply to a message that tests a permission. The server does not answer a permitted test
/// acknowledgement, so that test always takes this long. The server reports a denial at once.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The kind of message that tests whether the server accepts a subject. No probe has an effect.
#[derive(Debug, Clone, Copy)]
enum PermissionProbe {
    /// A published message whose header `Nats-Expected-Stream` names a stream that does not exist, so no stream stores
    /// it.
    Message,
    /// The API request has invalid JSON, so the server does not execute it.
    Request,
    /// A heartbeat for a delivery that does not exist.
    Acknowledgement,
}

impl PermissionProbe {
    async fn send(self, api: &Api, subject: &str) -> Result<Reply, NatsRequestError> {
        let headers = match self {
            Self::Message => Some(HeaderMap::from_iter([(
                NATS_EXPECTED_STREAM,
                HeaderValue::from_lossy("outbox-check"),
            )])),
            Self::Request | Self::Acknowledgement => None,
        };
        let payload = match self {
            Self::Message => "",
            Self::Request => "{",
            Self::Acknowledgement => "+WPI",
        };
        api.client
            .request(
                &Subject::from(subject),
                headers.as_ref(),
                &Bytes::from(payload),
                TIMEOUT,
            )
            .await
    }

    /// Returns a sentence if the answer shows that a permission or a stream is missing, and `None` if nothing is
    /// missing. Fails if the server could not be reached, because the test then proves nothing.
    fn interpret(
        self,
        subject: &str,
        answer: Result<Reply, NatsRequestError>,
    ) -> Result<Option<String>, BrokerError> {
        match (self, answer) {
            (_, Err(NatsRequestError::Denied(text)))
                if violated_subject(&text) == Some(subject) =>
            {
                Ok(Some(format!(
                    "the user has no permission to publish to `{subject}`"
                )))
            }
            (Self::Message, Err(NatsRequestError::NoResponders)) => Ok(Some(format!(
                "no stream stores messages for subject `{subject}`"
            ))),
            (_, Err(NatsRequestError::Disconnected))
            | (Self::Message, Err(NatsRequestError::TimedOut)) => {
                let message = format!("NATS has not answered for subject `{subject}`");
                Err(BrokerError::new(BrokerErrorKind::Unavailable, message))
            }
            _ => Ok(None),
        }
    }
}

/// Returns the API's subjects with which a relay finds lost events in `stream`, and a consumer returns to its position.
fn for_positions<'a>(
    api: &'a Api,
    stream: &str,
    durable: Option<&str>,
) -> impl Iterator<Item = String> + use<'a> {
    let mut requests = Vec::from(
        ["STREAM.INFO", "STREAM.MSG.GET", "CONSUMER.CREATE"]
            .map(|request| format!("{request}.{stream}")),
    );
    if let Some(durable) = durable {
        requests.extend(
            ["CREATE", "DELETE"].map(|request| format!("CONSUMER.{request}.{stream}.{durable}")),
        );
    }
    requests.into_iter().map(|request| api.subject(&request))
}

/// Fails with the names of the missing permissions that a relay needs in `stream`, or the consumer with this `durable`.
pub(crate) async fn require_for_positions(
    api: &Api,
    stream: &str,
    durable: Option<&str>,
) -> Result<(), BrokerError> {
    let subjects = Vec::from_iter(for_positions(api, stream, durable));
    let answers = join_all(
        subjects
            .iter()
            .map(|subject| PermissionProbe::Request.send(api, subject)),
    )
    .await;
    let mut missing = Vec::new();
    for (subject, answer) in subjects.iter().zip(answers) {
        if PermissionProbe::Request
            .interpret(subject, answer)?
            .is_some()
        {
            missing.push(subject.as_str());
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let purpose = match durable {
        Some(durable) => format!(
            "Consumer `{durable}` needs that to read messages again after a failover of its database"
        ),
        None => format!(
            "The relay needs that to find the events that stream `{stream}` has lost in a power failure"
        ),
    };
    Err(BrokerError::configuration(format!(
        "the NATS user has no permission to publish to `{}`: grant it. {purpose}",
        missing.join("`, `")
    )))
}

/// Describes each permission that the user lacks to publish to `publishes` and to consume `reads`. An entry of `reads`
/// is a consumer's name and a subject.
pub(crate) async fn missing(
    api: &Api,
    scope: &NatsScope,
    dlq: &Dlq,
    publishes: &[String],
    reads: &[(String, String)],
) -> Result<Vec<String>, BrokerError> {
    let published = publishes
        .iter()
        .map(|subject| scope.namespace.subject(subject));
    let mut probes: BTreeMap<_, _> = published
        .map(|subject| (subject, PermissionProbe::Message))
        .collect();
    let mut missing = Vec::new();
    for (consumer, subject) in reads {
        let subject = &scope.namespace.subject(subject);
        let durable = scope.durable(consumer);
        let streams = api.streams_of(subject).await.map_err(|error| {
            error.while_doing(format_args!("find the stream of subject `{subject}`"))
        })?;
        if streams.is_empty() {
            missing.push(format!("no stream stores messages for subject `{subject}`"));
        }
        for request in ["GET", "DELETE"] {
            probes.insert(
                api.subject(&format!("STREAM.MSG.{request}.{}", dlq.stream)),
                PermissionProbe::Request,
            );
        }
        for stream in &streams {
            probes.extend(
                for_positions(api, stream, Some(&durable))
                    .map(|subject| (subject, PermissionProbe::Request)),
            );
            for request in ["INFO", "MSG.NEXT"] {
                let subject = api.subject(&format!("CONSUMER.{request}.{stream}.{durable}"));
                probes.insert(subject, PermissionProbe::Request);
            }
            let acknowledgement = format!("$JS.ACK.{stream}.{durable}.outbox-check");
            probes.insert(acknowledgement, PermissionProbe::Acknowledgement);
            probes.insert(
                dlq.example_subject(consumer, stream),
                PermissionProbe::Message,
            );
        }
    }
    let sent = probes
        .iter()
        .map(|(subject, probe)| async move { (subject, probe, probe.send(api, subject).await) });
    for (subject, probe, answer) in join_all(sent).await {
        missing.extend(probe.interpret(subject, answer)?);
    }
    Ok(missing)
}
