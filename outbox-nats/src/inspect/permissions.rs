//! Checks at the start that the NATS user may look into a stream, and replace a durable.

use std::time::Duration;

use async_nats::Subject;
use bytes::Bytes;
use futures_util::future::join_all;
use outbox_core::broker::BrokerError;

use crate::{
    api::Api,
    connection::{NatsRequestError, is_about},
};

/// The longest wait for an answer. The server reports a denial at once.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns whether the server denies a function of the API. The request has invalid JSON, so the server does not execute it.
async fn is_denied(api: &Api, subject: &str) -> Result<bool, BrokerError> {
    let answer = api
        .client
        .request(
            &Subject::from(subject),
            None,
            &Bytes::from_static(b"{"),
            TIMEOUT,
        )
        .await;
    match answer {
        Err(NatsRequestError::Denied(text)) => Ok(is_about(&text, subject)),
        Err(NatsRequestError::Disconnected) => Err(BrokerError::unavailable(format!(
            "NATS has not answered for subject `{subject}`"
        ))),
        _ => Ok(false),
    }
}

/// Returns the API's subjects with which a relay finds lost events in `stream`, and a consumer compares and returns to its position.
async fn for_positions(api: &Api, stream: &str, durable: Option<&str>) -> Vec<String> {
    let mut requests = vec![
        format!("STREAM.INFO.{stream}"),
        format!("STREAM.MSG.GET.{stream}"),
    ];
    if api.is_remote(stream).await.unwrap_or_default() {
        requests.push(format!("CONSUMER.CREATE.{stream}"));
    }
    if let Some(durable) = durable {
        requests.extend(
            ["CREATE", "DELETE"].map(|request| format!("CONSUMER.{request}.{stream}.{durable}")),
        );
    }
    requests
        .iter()
        .map(|request| api.subject(request))
        .collect()
}

/// Fails with the names of the missing permissions that a relay needs in `stream`, or the consumer with this `durable`.
pub(crate) async fn require_for_positions(
    api: &Api,
    stream: &str,
    durable: Option<&str>,
) -> Result<(), BrokerError> {
    let subjects = for_positions(api, stream, durable).await;
    let answers = join_all(subjects.iter().map(|subject| is_denied(api, subject))).await;
    let mut missing = Vec::new();
    for (subject, answer) in subjects.iter().zip(answers) {
        if answer? {
            missing.push(subject.as_str());
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let purpose = match durable {
        Some(durable) => format!(
            "Consumer `{durable}` needs that to read messages again that its database or its durable has lost"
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
