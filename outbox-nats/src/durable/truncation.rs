//! Notices when a stream has lost its last messages, so that the durable is ahead of it.

use std::time::Duration;

use outbox_core::broker::{BrokerError, BrokerErrorKind};
use tokio::{task::JoinSet, time::sleep};

use super::{position::DurablePosition, spec::Durable};
use crate::{api::Api, text::chain};

const PAUSE: Duration = Duration::from_secs(1);

/// The task that compares a durable with its stream. It returns `true` if the durable is ahead.
#[derive(Debug, Default)]
pub(crate) struct TruncationCheck(JoinSet<bool>);

impl TruncationCheck {
    /// Compares the durable with its stream, which may have lost messages when the connection or the leader was lost.
    /// Runs in a task: if the connection breaks often, deliveries must not wait for it.
    pub(crate) fn start(&mut self, api: &Api, durable: &Durable, position: &DurablePosition) {
        position.doubt();
        let (api, durable) = (api.clone(), durable.clone());
        let position = position.clone();
        // Ends an earlier comparison that still runs.
        self.0 = JoinSet::new();
        self.0.spawn(async move {
            loop {
                match api.consumer(&durable.stream, &durable.name).await {
                    Ok(info) => match durable.is_ahead(&api, &position, &info).await {
                        Ok(ahead) => {
                            if !ahead {
                                position.agreed(&info);
                            }
                            return ahead;
                        }
                        Err(error) => tracing::debug!("{}", chain(&error)),
                    },
                    // The next pull returns the error.
                    Err(error) if error.is_missing() || error.is_denied() => return false,
                    Err(_) => {}
                }
                sleep(PAUSE).await;
            }
        });
    }

    /// # Errors
    ///
    /// The durable is ahead of its stream.
    pub(crate) fn check(&mut self, durable: &Durable) -> Result<(), BrokerError> {
        match self.0.try_join_next() {
            Some(Ok(true)) => Err(BrokerError::new(
                BrokerErrorKind::Other,
                format!("{durable} is ahead of its stream, which has lost its last messages"),
            )),
            _ => Ok(()),
        }
    }
}
