//! Finds a *twin*: a durable with the same name, in a stream with the same name, in another JetStream of the account.
//!
//! The subject of an acknowledgement names only the stream and the durable, and a leaf node forwards it (`jsAckT` and
//! `denyAllClientJs` in the server's `jetstream_api.go`). So the acknowledgements of a twin settle this durable's messages.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::StreamExt;
use outbox_core::broker::BrokerError;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::api::{Api, ConsumerAction, ConsumerInfo, JsonSettings, metadata};

/// The metadata of a durable whose position is not reliable, because it has had a twin.
const MARK: &str = "outbox.twin";
/// The longest round trip to a twin. A request with one answer does not show whether a second one follows.
const ROUND_TRIP: Duration = Duration::from_millis(500);

/// Returns whether the durable must be replaced by one at the position that the database has recorded.
pub(crate) fn has_had_twin(settings: &JsonSettings) -> bool {
    metadata::get(settings, MARK).is_some()
}

/// Fails if a durable that this JetStream lacks would have a twin.
pub(super) async fn check_name(api: &Api, stream: &str, name: &str) -> Result<(), BrokerError> {
    if !has_listeners(api, stream, name, 1).await? {
        return Ok(());
    }
    // The listener can be a durable of this JetStream that another process is creating or deleting.
    sleep(ROUND_TRIP).await;
    let is_missing = async || {
        api.consumer(stream, name)
            .await
            .is_err_and(|error| error.is_missing())
    };
    if is_missing().await && has_listeners(api, stream, name, 1).await? && is_missing().await {
        return Err(refusal(stream, name));
    }
    Ok(())
}

/// Returns whether at least `count` durables take the acknowledgements of this name.
///
/// Each of them answers a heartbeat, and ignores it for an unknown sequence (`processAck` in the server's `consumer.go`).
async fn has_listeners(
    api: &Api,
    stream: &str,
    name: &str,
    count: usize,
) -> Result<bool, BrokerError> {
    let down = || BrokerError::unavailable("the connection to NATS is down");
    let connection = api.client.current().ok_or_else(down)?;
    let subject = format!("$JS.ACK.{stream}.{name}.1.{}.1.0.0", i64::MAX);
    if connection.denial(&subject).is_some() {
        return Ok(false);
    }
    let inbox = connection.nats.new_inbox();
    let answers = connection
        .nats
        .subscribe(inbox.clone())
        .await
        .map_err(|_| down())?;
    let sent = connection.publish(
        subject.into(),
        Some(inbox),
        Bytes::from_static(b"+WPI"),
        api.timeout,
    );
    sent.await.map_err(|_| down())?;
    // The status "no responders" comes at once.
    let answers = answers.take_while(|answer| std::future::ready(answer.status.is_none()));
    Ok(timeout(ROUND_TRIP, answers.take(count).count()).await == Ok(count))
}

pub(crate) fn refusal(stream: &str, name: &str) -> BrokerError {
    BrokerError::configuration(format!(
        "another JetStream of this account, such as the domain at the other end of a leaf node, also has consumer `{name}` of \
         stream `{stream}`, and each would acknowledge the messages of the other. Give each installation its own \
         `JetStream::builder().namespace(..)`, or deny `$JS.ACK.>` and the service's subjects on the link"
    ))
}

/// Looks for the twins that appear later, as when a link comes up. Clones share their knowledge.
#[derive(Debug, Clone, Default)]
pub(crate) struct TwinWatch {
    /// For each stream and durable, its state when it last had no twin.
    cleared: Arc<Mutex<HashMap<String, [u64; 3]>>>,
}

impl TwinWatch {
    /// Fails if the durable has a twin, so that no position is recorded from `info`. Marks the durable for all processes.
    ///
    /// The check takes [`ROUND_TRIP`], so only a JetStream with a domain makes it.
    pub(crate) async fn check(
        &self,
        api: &Api,
        stream: &str,
        name: &str,
        info: &ConsumerInfo,
    ) -> Result<(), BrokerError> {
        if api.domain().is_none() {
            return Ok(());
        }
        let key = format!("{stream}.{name}");
        let state = [
            info.delivered.consumer_seq,
            info.ack_floor.stream_seq,
            info.num_ack_pending,
        ];
        let is_marked = has_had_twin(&info.config);
        if !is_marked && self.cleared.lock().get(&key) == Some(&state) {
            return Ok(());
        }
        if !has_listeners(api, stream, name, 2).await? {
            self.cleared.lock().insert(key, state);
            return Ok(());
        }
        if !is_marked {
            let mut settings = info.config.clone();
            metadata::set(&mut settings, MARK, Some("1"));
            let marked = api
                .put_consumer(stream, name, &settings, ConsumerAction::Update)
                .await;
            marked.map_err(|error| refusal(stream, name).with_source(error))?;
        }
        Err(refusal(stream, name))
    }
}
