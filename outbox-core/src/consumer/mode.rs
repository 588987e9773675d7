//! This module decides everything that differs between a durable consumer and a consumer that runs on every instance. A
//! consumer is durable unless it runs on every instance: its position in the stream outlasts its processes.
//!
//! The builder, the fetch loop and the executor ask the methods below. No other file matches on the mode. That is why
//! `admit` and `settle_failure` are here: they only choose the file that has the rules.
//!
//! | | durable, with or without an inbox | on every instance |
//! |---|---|---|
//! | subscription | one for all processes, and one for replays | one per process |
//! | during an outage of the database | pauses | continues |
//! | admission | by the attempt log (`admit.rs`) | each message that has a handler |
//! | open attempts | in the attempt log, where needed (`attempt_log.rs`) | not recorded |
//! | failures | in the attempt log (`fail.rs`) | counted by the broker's deliveries (`every_instance.rs`) |
//! | a message that cannot succeed | becomes a dead letter | is skipped |

use std::time::Duration;

use super::{
    attempt_log::OpenPolicy,
    classify::AttemptFailure,
    fetch::FeedKind,
    in_flight::{Attempt, InFlightDelivery},
    running_consumer::RunningConsumer,
    settings::{ConsumerMode, HandlerSettings},
    settlement::{Admission, LetterCause},
};
use crate::{
    broker::{DeadReason, StartAt},
    middleware::InboxMode,
    store::{AttemptLog, RuntimeStore},
};

impl ConsumerMode {
    /// Returns the mode after `Consumer::without_inbox`.
    pub(super) const fn without_inbox(self) -> Self {
        match self {
            Self::WithInbox | Self::WithoutInbox => Self::WithoutInbox,
            Self::EveryInstance => Self::EveryInstance,
        }
    }

    pub(super) const fn has_inbox(self) -> bool {
        matches!(self, Self::WithInbox)
    }

    /// Returns whether the consumer has a stored position, an attempt log and dead letters.
    ///
    /// Such a consumer cannot work while its database is unavailable.
    pub(super) const fn is_durable(self) -> bool {
        !matches!(self, Self::EveryInstance)
    }

    /// Returns the concurrency of a consumer that sets none. `usual` is the default for its kind of handlers.
    pub(super) const fn default_concurrency(self, usual: usize) -> usize {
        match self {
            Self::WithInbox | Self::WithoutInbox => usual,
            // Such a consumer typically updates a cache, which needs the events in the order of their stream.
            Self::EveryInstance => 1,
        }
    }

    /// Returns where a new subscription starts, given the user's option.
    pub(super) fn start_at(self, option: Option<StartAt>) -> StartAt {
        match self {
            Self::WithInbox | Self::WithoutInbox => option.unwrap_or_default(),
            Self::EveryInstance => StartAt::Now,
        }
    }

    /// Returns the sources of the consumer's messages. Each source gets a fetcher.
    pub(super) const fn feeds(self) -> &'static [FeedKind] {
        match self {
            Self::WithInbox | Self::WithoutInbox => &[FeedKind::Durable, FeedKind::Replays],
            Self::EveryInstance => &[FeedKind::Instance],
        }
    }

    /// Returns which attempts are opened in the attempt log before the handler runs.
    pub(super) const fn open_policy(self, inbox_mode: InboxMode) -> OpenPolicy {
        match (self, inbox_mode) {
            (Self::WithInbox, InboxMode::Deferred) => OpenPolicy::Exclusive,
            (Self::WithInbox | Self::WithoutInbox, _) => OpenPolicy::AfterRedelivery,
            (Self::EveryInstance, _) => OpenPolicy::Never,
        }
    }
}

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Decides whether a message runs now, and finds its handler. The rules are in `admit.rs` for a durable consumer,
    /// and otherwise in `every_instance.rs`.
    pub(super) async fn admit(&self, attempt: &mut Attempt<'_>) -> Admission<&HandlerSettings> {
        if self.settings.mode.is_durable() {
            self.admit_durable(attempt).await
        } else {
            self.admit_on_instance(attempt)
        }
    }

    /// Decides what follows the failure of a message, and settles the message. `cost` is how long the attempt took.
    pub(super) async fn settle_failure(
        &self,
        attempt: &Attempt<'_>,
        failure: &AttemptFailure,
        cost: Duration,
    ) {
        if self.settings.mode.is_durable() {
            self.fail_durable(attempt, failure, cost).await;
        } else {
            let settlement = self.retry_or_skip(attempt, failure);
            self.settle(attempt, settlement).await;
        }
    }

    /// Gives up a message whose headers cannot be decoded.
    pub(super) async fn settle_undecodable(&self, in_flight: &InFlightDelivery, error: String) {
        if self.settings.mode.is_durable() {
            let cause = LetterCause::new(DeadReason::Undecodable, error, &AttemptLog::default());
            self.dead_letter(in_flight, None, cause).await;
        } else {
            self.skip(in_flight, &error).await;
        }
    }
}
