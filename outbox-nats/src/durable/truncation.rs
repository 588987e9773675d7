//! Notices when a stream has lost its last messages, as after a power cut. The durable is then ahead of the stream: its
//! position includes sequences that new messages will get, and it could skip these messages.

use std::time::Duration;

use outbox_core::broker::{BrokerError, BrokerErrorKind};
use tokio::{task::JoinSet, time::sleep};

use super::{position::DurablePosition, spec::Durable};
use crate::{api::Api, text::chain};

const PAUSE: Duration = Duration::from_secs(1);

/// The background task that checks whether a stream still has the last messages that a durable has delivered.
#[derive(Debug, Default)]
pub(crate) struct TruncationCheck(JoinSet<CheckOutcome>);

#[derive(Debug, Clone, Copy)]
enum CheckOutcome {
    Consistent,
    DurableAhead,
    /// The durable is deleted, or the permission to read it is missing.
    Unknown,
}

impl TruncationCheck {
    /// Starts checking whether the stream has lost its last messages. A lost connection or a new leader can mean that a
    /// server has crashed and lost them. The check runs in a task, so that deliveries do not wait for it if the
    /// connection breaks often.
    pub(crate) fn start(&mut self, api: &Api, durable: &Durable, position: &DurablePosition) {
        position.begin_check();
        let api = api.clone();
        let durable = durable.clone();
        let position = position.clone();
        // Replacing the set aborts an earlier check that still runs.
        self.0 = JoinSet::new();
        self.0.spawn(async move {
            loop {
                match api.consumer(&durable.stream, &durable.name).await {
                    Ok(info) => match durable.is_ahead(&api, &position, &info).await {
                        Ok(true) => return CheckOutcome::DurableAhead,
                        Ok(false) => {
                            position.check_passed(&info);
                            return CheckOutcome::Consistent;
                        }
                        Err(error) => tracing::debug!("{}", chain(&error)),
                    },
                    // Repeating the request would not help. The next pull reports a deleted durable.
                    Err(error) if error.is_missing() || error.is_denied() => {
                        return CheckOutcome::Unknown;
                    }
                    Err(_) => {}
                }
                sleep(PAUSE).await;
            }
        });
    }

    /// Fails if the check has finished and found that the stream has lost messages before the durable's position. Does
    /// not wait for a running check.
    pub(crate) fn check(&mut self, durable: &Durable) -> Result<(), BrokerError> {
        match self.0.try_join_next() {
            Some(Ok(CheckOutcome::DurableAhead)) => Err(BrokerError::new(
                BrokerErrorKind::Other,
                format!("{durable} is ahead of its stream, which has lost its last messages"),
            )),
            _ => Ok(()),
        }
    }
}
