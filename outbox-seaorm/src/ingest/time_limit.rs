//! Limits the time of the calls to a broker's adapter, so that a silent broker causes an error instead of a hang.

use std::{sync::Arc, time::Duration};

use outbox_core::broker::{BrokerError, BrokerErrorKind, SourceBroker};
use tokio::time::timeout;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a call to an adapter, and fails if the call takes longer than [`CALL_TIMEOUT`].
pub(crate) async fn with_time_limit<T>(
    broker: &Arc<dyn SourceBroker>,
    call: impl Future<Output = Result<T, BrokerError>>,
) -> Result<T, BrokerError> {
    let answer = timeout(CALL_TIMEOUT, call).await;
    answer.unwrap_or_else(|_| Err(no_answer(broker, CALL_TIMEOUT)))
}

pub(super) fn no_answer(broker: &Arc<dyn SourceBroker>, within: Duration) -> BrokerError {
    let message = format!("{} has not answered within {within:?}", broker.describe());
    BrokerError::new(BrokerErrorKind::Unavailable, message)
}
