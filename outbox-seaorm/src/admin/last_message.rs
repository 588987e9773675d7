//! Finds out when a consumer has last received a message, and when it has last handled one.

use std::time::SystemTime;

use outbox_core::serde_time;
use serde::Serialize;

use super::{error::AdminError, handle::Admin, sql};

/// The numbers of inbox rows that the searches read, one after the other. The inbox has no index on consumers, and the
/// small search is enough for a busy consumer.
const SEARCHED: [u64; 2] = [1000, 100_000];

/// The times at which a consumer has last received and handled a message. Created with [`Admin::last_message`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LastMessage {
    /// The time of the last known delivery, even if the handler has failed. Retries and replays count, too.
    ///
    /// A process reports its last delivery with each heartbeat, which is every 20 seconds. The report is kept for at
    /// least an hour after the process has ended. `None` if neither a report nor the inbox shows a delivery.
    #[serde(with = "serde_time")]
    pub received: Option<SystemTime>,
    /// The time of the last success.
    pub handled: LastHandled,
}

/// The time at which a consumer has last handled a message, as far as the inbox shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LastHandled {
    /// The consumer has handled its last message at this time.
    At(#[serde(with = "serde_time")] SystemTime),
    /// The consumer has handled no message since this time. Older rows of the inbox were not searched.
    NotSince(#[serde(with = "serde_time")] SystemTime),
    /// The inbox has no message that the consumer has handled. The inbox forgets messages after its retention.
    NoRecord,
}

impl Admin {
    /// Returns when a consumer has last received a message, and when it has last handled one. Reads the heartbeats of
    /// the processes, and searches the latest 100,000 rows of the inbox.
    pub async fn last_message(&self, consumer: &str) -> Result<LastMessage, AdminError> {
        let handled = self.last_handled(consumer).await?;
        let processes = self.own_processes().await?;
        let reported = processes
            .iter()
            .flat_map(|process| &process.status.last_received)
            .filter(|delivery| delivery.consumer == consumer)
            .map(|delivery| delivery.at)
            .max();
        // An inbox row can be newer than the last heartbeat, and it outlasts the report of its process.
        let received = match handled {
            LastHandled::At(at) => reported.max(Some(at)),
            LastHandled::NotSince(_) | LastHandled::NoRecord => reported,
        };
        Ok(LastMessage { received, handled })
    }

    async fn last_handled(&self, consumer: &str) -> Result<LastHandled, AdminError> {
        let mut known = LastHandled::NoRecord;
        for limit in SEARCHED {
            let rows = sql::handled::latest_rows(self.store(), consumer, limit).await?;
            known = match (rows.last_handled, rows.oldest) {
                (Some(at), _) => return Ok(LastHandled::At(at)),
                (None, Some(oldest)) if rows.count == limit => LastHandled::NotSince(oldest),
                (None, _) => return Ok(LastHandled::NoRecord),
            };
        }
        Ok(known)
    }
}
