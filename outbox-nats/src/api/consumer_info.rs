//! Reads the state of a consumer from its leader.
//!
//! In a cluster, a server also answers `CONSUMER.INFO` while it creates or recovers its replica. It sends an empty or an old
//! state (`jsConsumerInfoRequest` in the server's `jetstream_api.go`), in which the consumer seems to have no messages.
//! A new leader answers the same until it has counted the consumer's messages (`setLeader` in `consumer.go`).

use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{Api, ApiError, ConsumerInfo, Leadership, is_replicated, server_time};

/// The time before a request is repeated. A new leader counts within a few milliseconds.
const PAUSE: Duration = Duration::from_millis(100);

/// A server that has been the leader for this long has counted the consumer's messages.
const ESTABLISHED: Duration = Duration::from_secs(5);

impl ConsumerInfo {
    /// Returns the leadership if the state has no backlog, and its leader may not have counted yet.
    fn doubtful_leadership(&self) -> Option<&Leadership> {
        let leadership = self.cluster.as_ref()?;
        let since = leadership.leader_since.as_deref().map(server_time);
        let is_established = since.is_some_and(|since| server_time(&self.ts) - since > ESTABLISHED);
        // A leader accepts pulls only after it has counted.
        let has_counted = is_established || self.num_pending > 0 || self.num_waiting > 0;
        (!has_counted).then_some(leadership)
    }
}

impl Api {
    /// Returns the consumer's settings and state. Fails if only other servers than its leader answer in time.
    ///
    /// A leader that may be new has to report an empty backlog twice.
    pub(crate) async fn consumer(
        &self,
        stream: &str,
        name: &str,
    ) -> Result<ConsumerInfo, ApiError> {
        let suffix = format!("CONSUMER.INFO.{stream}.{name}");
        let deadline = Instant::now() + self.timeout;
        let mut doubted = None;
        loop {
            let info = self.request(&suffix, &Value::Null).await?;
            let previous = doubted.take();
            if self.is_from_leader(stream, &info).await? {
                doubted = info.doubtful_leadership().cloned();
                if doubted.is_none() || doubted == previous {
                    return Ok(info);
                }
            }
            if Instant::now() >= deadline {
                return Err(ApiError::Offline(name.to_owned()));
            }
            sleep(PAUSE).await;
        }
    }

    async fn is_from_leader(&self, stream: &str, info: &ConsumerInfo) -> Result<bool, ApiError> {
        if let Some(cluster) = &info.cluster {
            return Ok(cluster.leader.is_some());
        }
        if info.delivered.stream_seq > 0 || info.num_pending > 0 || info.num_waiting > 0 {
            return Ok(true);
        }
        // The empty state names no cluster, and so equals that of an unused consumer on a single server.
        match self.stream(stream).await {
            Ok(stream) => Ok(!is_replicated(&stream.config)),
            Err(error) if error.is_denied() => Ok(true),
            Err(error) => Err(error),
        }
    }
}
