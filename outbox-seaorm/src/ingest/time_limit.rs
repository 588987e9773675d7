//! The time-out of an adapter's calls.

use std::{sync::Arc, time::Duration};

use outbox_core::broker::{BrokerError, BrokerErrorKind, SourceBroker};
use tokio::time::timeout;

const ANSWER: Duration = Duration::from_secs(10);

/// Limits the duration of an adapter's call.
pub(crate) async fn answer<T>(
    broker: &Arc<dyn SourceBroker>,
    call: impl Future<Output = Result<T, BrokerError>>,
) -> Result<T, BrokerError> {
    let answer = timeout(ANSWER, call).await;
    answer.unwrap_or_else(|_| Err(no_answer(broker, ANSWER)))
}

pub(super) fn no_answer(broker: &Arc<dyn SourceBroker>, within: Duration) -> BrokerError {
    let message = format!("{} has not answered within {within:?}", broker.describe());
    BrokerError::new(BrokerErrorKind::Unavailable, message)
}
