//! Reads the state of a consumer from its leader.
//!
//! In a cluster, a server also answers `CONSUMER.INFO` while it creates or recovers its replica. It sends an empty or an old
//! state (`jsConsumerInfoRequest` in the server's `jetstream_api.go`), in which the consumer seems to have no messages.

use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{Api, ApiError, ConsumerInfo, is_replicated};

/// The time before a request is repeated that another server than the leader has answered.
const PAUSE: Duration = Duration::from_millis(50);

impl Api {
    /// Returns the consumer's settings and state. Fails if only other servers than its leader answer in time.
    pub(crate) async fn consumer(
        &self,
        stream: &str,
        name: &str,
    ) -> Result<ConsumerInfo, ApiError> {
        let suffix = format!("CONSUMER.INFO.{stream}.{name}");
        let deadline = Instant::now() + self.timeout;
        loop {
            let info = self.request(&suffix, &Value::Null).await?;
            if self.is_from_leader(stream, &info).await? {
                return Ok(info);
            }
            if Instant::now() >= deadline {
                return Err(ApiError::Offline(name.to_owned()));
            }
            sleep(PAUSE).await;
        }
    }

    async fn is_from_leader(&self, stream: &str, info: &ConsumerInfo) -> Result<bool, ApiError> {
        if let Some(cluster) = &info.cluster {
            return Ok(cluster.contains_key("leader"));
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
