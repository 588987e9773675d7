//! Checks the permissions of a service's NATS user.

use std::{collections::BTreeMap, time::Duration};

use async_nats::{HeaderMap, Subject, header::NATS_EXPECTED_STREAM};
use bytes::Bytes;
use futures_util::future::join_all;
use outbox_core::broker::{BrokerError, BrokerErrorKind};

use crate::{
    api::Api,
    connection::{NatsRequestError, violated_subject},
    dlq::Dlq,
    scope::ServiceScope,
};

/// Acknowledgements are not answered. A refusal comes at once.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The message that finds out whether the server accepts a subject. Nothing that is sent has an effect.
#[derive(Debug, Clone, Copy)]
enum Question {
    /// The message expects a stream that does not exist, so no stream stores it.
    Message,
    /// The server cannot read this request.
    Request,
    Acknowledgement,
}

/// Describes each permission that is missing to publish to these subjects, and to read others: each with the name of its consumer.
pub(crate) async fn missing(
    api: &Api,
    scope: &ServiceScope,
    dlq: &Dlq,
    publishes: &[String],
    reads: &[(String, String)],
) -> Result<Vec<String>, BrokerError> {
    let published = publishes
        .iter()
        .map(|subject| scope.namespace.subject(subject));
    let mut questions: BTreeMap<_, _> = published
        .map(|subject| (subject, Question::Message))
        .collect();
    let mut missing = Vec::new();
    for (consumer, subject) in reads {
        let (subject, durable) = (&scope.namespace.subject(subject), &scope.durable(consumer));
        let streams = api.streams_of(subject).await;
        let streams = streams.map_err(|error| {
            error.while_doing(format_args!("find the stream of subject `{subject}`"))
        })?;
        if streams.is_empty() {
            missing.push(format!("no stream stores messages for subject `{subject}`"));
        }
        for request in ["GET", "DELETE"] {
            questions.insert(
                api.subject(&format!("STREAM.MSG.{request}.{}", dlq.stream)),
                Question::Request,
            );
        }
        for stream in &streams {
            for request in ["INFO", "MSG.NEXT"] {
                let subject = api.subject(&format!("CONSUMER.{request}.{stream}.{durable}"));
                questions.insert(subject, Question::Request);
            }
            let acknowledgement = format!("$JS.ACK.{stream}.{durable}.outbox-check");
            questions.insert(acknowledgement, Question::Acknowledgement);
            questions.insert(dlq.example(consumer, stream), Question::Message);
        }
    }
    let asked = questions.iter().map(|(subject, question)| async move {
        let (headers, payload) = match question {
            Question::Message => (
                Some(HeaderMap::from_iter([(
                    NATS_EXPECTED_STREAM,
                    "outbox-check".into(),
                )])),
                "",
            ),
            Question::Request => (None, "{"),
            Question::Acknowledgement => (None, "+WPI"),
        };
        let to = Subject::from(subject.as_str());
        let answer = api
            .client
            .request(&to, headers.as_ref(), &Bytes::from(payload), TIMEOUT)
            .await;
        (subject, question, answer)
    });
    for (subject, question, answer) in join_all(asked).await {
        match (question, answer) {
            (_, Err(NatsRequestError::Denied(text)))
                if violated_subject(&text) == Some(subject) =>
            {
                missing.push(format!(
                    "the user has no permission to publish to `{subject}`"
                ));
            }
            (Question::Message, Err(NatsRequestError::NoResponders)) => {
                missing.push(format!("no stream stores messages for subject `{subject}`"));
            }
            (_, Err(NatsRequestError::Disconnected))
            | (Question::Message, Err(NatsRequestError::TimedOut)) => {
                let message = format!("NATS has not answered for subject `{subject}`");
                return Err(BrokerError::new(BrokerErrorKind::Unavailable, message));
            }
            _ => {}
        }
    }
    Ok(missing)
}
