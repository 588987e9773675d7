//! Dead letters: a broker keeps the messages that cannot be handled, and replays them.

use std::{fmt, future::Future, time::SystemTime};

use super::{
    error::BrokerError,
    finding::MessageQuery,
    subscribing::{ConsumerSpec, SubscribingBroker},
};
use crate::message::wire_message::{StreamPosition, WireMessage};

/// Dead letters from this number on are in the store's database, and the others in the broker. Such a dead letter is of an
/// ordered consumer, and later messages of its key can wait for it.
pub const FIRST_OF_ORDERED: u64 = 1 << 62;

const LATEST: u64 = 10_000;

/// A broker that keeps dead letters: messages that a consumer could not handle.
pub trait DeadLetterBroker: SubscribingBroker {
    /// Stores a dead letter, waits until that is confirmed, and returns its number. Storing the same letter again
    /// changes nothing and returns the same number.
    ///
    /// # Errors
    ///
    /// [`BrokerError`]: nothing is known to be stored; the original must not be settled.
    fn dead_letter(
        &self,
        letter: &DeadLetter,
    ) -> impl Future<Output = Result<u64, BrokerError>> + Send;

    /// Dead letters above `after`, oldest first, at most `limit`; of one consumer if given. Fewer if
    /// they are large: go on after the last until none comes.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    fn dead_letters(
        &self,
        consumer: Option<&str>,
        after: u64,
        limit: usize,
    ) -> impl Future<Output = Result<Vec<(u64, DeadLetter)>, BrokerError>> + Send;

    /// One dead letter by its number.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    fn dead_letter_by_number(
        &self,
        number: u64,
    ) -> impl Future<Output = Result<Option<DeadLetter>, BrokerError>> + Send;

    /// Dead letters of messages with this id or key, and perhaps others. The default returns those of the latest 10,000.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    fn dead_letters_with(
        &self,
        wanted: &MessageQuery,
    ) -> impl Future<Output = Result<Vec<(u64, DeadLetter)>, BrokerError>> + Send {
        let _ = wanted;
        async {
            let latest = self.latest_dead_letters(1).await?;
            let last = latest.first().map_or(0, |(number, _)| *number);
            let mut after = last.saturating_sub(LATEST);
            let mut all = Vec::new();
            loop {
                let page = self.dead_letters(None, after, 1000).await?;
                let Some((last, _)) = page.last() else {
                    return Ok(all);
                };
                after = *last;
                all.extend(page);
            }
        }
    }

    /// How many dead letters there are. A broker that has to read them can stop at
    /// [`Backlog::COUNT_LIMIT`](crate::store::Backlog::COUNT_LIMIT).
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    fn dead_letter_count(&self) -> impl Future<Output = Result<u64, BrokerError>> + Send;

    /// Some of the latest dead letters, at most `limit`.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    fn latest_dead_letters(
        &self,
        limit: usize,
    ) -> impl Future<Output = Result<Vec<(u64, DeadLetter)>, BrokerError>> + Send;

    /// Whether later messages of its key wait for this dead letter. The default is `false`.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    fn blocks_its_key(
        &self,
        number: u64,
    ) -> impl Future<Output = Result<bool, BrokerError>> + Send {
        let _ = number;
        async { Ok(false) }
    }

    /// Lets later messages of its key pass this dead letter, which stays. Returns `false`, the default, if none wait for it.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    fn release_key(&self, number: u64) -> impl Future<Output = Result<bool, BrokerError>> + Send {
        let _ = number;
        async { Ok(false) }
    }

    /// Sends a dead letter back to the consumer that failed, and to no other, then removes it.
    /// Repeating it is harmless. `false` if there is no such letter (any more).
    ///
    /// # Errors
    ///
    /// [`BrokerError`]; the letter is still there.
    fn replay(&self, number: u64) -> impl Future<Output = Result<bool, BrokerError>> + Send;

    /// Removes a dead letter. `false` if there is no such letter (any more).
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the broker is unavailable, or refuses the request.
    fn discard(&self, number: u64) -> impl Future<Output = Result<bool, BrokerError>> + Send;

    /// Opens the consumer's private stream of replayed dead letters.
    ///
    /// # Errors
    ///
    /// As [`subscribe`](SubscribingBroker::subscribe).
    fn subscribe_replays(
        &self,
        spec: &ConsumerSpec,
    ) -> impl Future<Output = Result<Self::Subscription, BrokerError>> + Send;
}

/// A message that a consumer gave up, with all that is needed to understand and replay it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "broker adapters build it")]
pub struct DeadLetter {
    /// The consumer that gave it up.
    pub consumer: String,
    /// Where the original is stored.
    pub origin: StreamPosition,
    /// The original message.
    pub message: WireMessage,
    /// Why.
    pub reason: DeadReason,
    /// The last error's text.
    pub error: String,
    /// The first error's text, if another.
    pub first_error: Option<String>,
    /// Counted attempts.
    pub attempts: u32,
    /// Deliveries.
    pub deliveries: u64,
    /// How often it had been replayed before.
    pub replays: u32,
    /// When the first failure was recorded.
    pub first_failed_at: Option<SystemTime>,
    /// When it was given up.
    pub dead_at: SystemTime,
}

/// Why a consumer gave a message up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum DeadReason {
    /// The headers or the payload cannot be read.
    Undecodable,
    /// No handler of this consumer takes an event of this type.
    UnknownType,
    /// The version is newer than this build knows.
    NewerVersion,
    /// The handler rejected it.
    Rejected,
    /// It failed as often as allowed.
    OutOfAttempts,
    /// It crashed its process as often as allowed.
    Crashed,
    /// The handler ended the transaction itself, so its effect may be half done.
    TransactionEnded,
    /// Another message of the same source was handled with the same id.
    ReusedId,
    /// It has waited as long as allowed for another service or for an earlier version.
    Unavailable,
    /// An operator has ended its retries.
    Operator,
}

impl DeadReason {
    const ALL: [Self; 10] = [
        Self::Undecodable,
        Self::UnknownType,
        Self::NewerVersion,
        Self::Rejected,
        Self::OutOfAttempts,
        Self::Crashed,
        Self::TransactionEnded,
        Self::ReusedId,
        Self::Unavailable,
        Self::Operator,
    ];

    /// The name in headers and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Undecodable => "undecodable",
            Self::UnknownType => "unknown-type",
            Self::NewerVersion => "newer-version",
            Self::Rejected => "rejected",
            Self::OutOfAttempts => "out-of-attempts",
            Self::Crashed => "crashed",
            Self::TransactionEnded => "transaction-ended",
            Self::ReusedId => "reused-id",
            Self::Unavailable => "unavailable",
            Self::Operator => "operator",
        }
    }

    /// The reason of this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.as_str() == name)
    }
}

impl fmt::Display for DeadReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
