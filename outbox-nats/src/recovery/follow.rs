//! Notices that a consumer's subjects have moved to another stream.

use std::time::{Duration, Instant};

use outbox_core::broker::{BrokerError, BrokerErrorKind};

use super::moved::{Whereabouts, is_left, list, whereabouts};
use crate::{api::Api, topology::consumer::Durable};

/// How often an idle consumer asks the server which streams carry its subjects.
const IDLE: Duration = Duration::from_secs(10);
/// How often it counts the messages that are left once the subjects have moved.
const LEAVING: Duration = Duration::from_secs(1);
/// How long it waits for an answer, since messages that arrive meanwhile wait as well.
const TIMEOUT: Duration = Duration::from_secs(1);

/// What is known of the streams that carry the subjects.
#[derive(Debug)]
pub(crate) struct Follow {
    /// When a message was last delivered, or the server last asked.
    last: Instant,
    last_known: Whereabouts,
    /// The permission to ask is missing.
    denied: bool,
}

impl Default for Follow {
    fn default() -> Self {
        Self {
            last: Instant::now(),
            last_known: Whereabouts::Here,
            denied: false,
        }
    }
}

impl Follow {
    pub(crate) fn delivered(&mut self) {
        self.last = Instant::now();
    }

    fn is_due(&self) -> bool {
        let pause = match self.last_known {
            Whereabouts::Moved(_) => LEAVING,
            Whereabouts::Here | Whereabouts::Apart(_) => IDLE,
        };
        !self.denied && self.last.elapsed() >= pause
    }

    /// Asks which streams carry the subjects, while no messages arrive.
    ///
    /// # Errors
    ///
    /// The subjects have moved to another stream, and this one holds nothing more for the consumer.
    pub(crate) async fn look(&mut self, api: &Api, durable: &Durable) -> Result<(), BrokerError> {
        // A stream that copies others gets its subjects from them.
        if !durable.follows || !self.is_due() {
            return Ok(());
        }
        self.last = Instant::now();
        let asking = whereabouts(api, &durable.subjects, &durable.stream);
        let found = match tokio::time::timeout(TIMEOUT, asking).await {
            Ok(Ok(found)) => found,
            Ok(Err(error)) => {
                self.denied = error.is_denied();
                return Ok(());
            }
            Err(_) => return Ok(()),
        };
        let news = found != self.last_known;
        self.last_known = found;
        match &self.last_known {
            Whereabouts::Here if news => {
                tracing::info!("{durable}: its stream carries all its subjects again");
            }
            Whereabouts::Here => {}
            Whereabouts::Apart(elsewhere) if news => tracing::error!(
                "{durable} no longer gets all its events, because a consumer reads one stream: {}; change the streams, \
                 or give the handlers of these subjects another consumer name",
                list(elsewhere)
            ),
            Whereabouts::Apart(_) => {}
            Whereabouts::Moved(elsewhere) => {
                let asking = api.consumer(&durable.stream, &durable.name);
                let Ok(Ok(info)) = tokio::time::timeout(TIMEOUT, asking).await else {
                    return Ok(());
                };
                let Durable {
                    stream, filters, ..
                } = durable;
                let asking = is_left(api, stream, &info, filters);
                let Ok(Ok(left)) = tokio::time::timeout(TIMEOUT, asking).await else {
                    return Ok(());
                };
                if !left {
                    return Err(BrokerError::new(
                        BrokerErrorKind::Other,
                        format!(
                            "{durable} has handled all messages of its stream, and its subjects have moved: {}",
                            list(elsewhere)
                        ),
                    ));
                }
                if news {
                    tracing::warn!(
                        "the subjects of {durable} have moved: {}; it handles the messages that are left first",
                        list(elsewhere)
                    );
                }
            }
        }
        Ok(())
    }
}
