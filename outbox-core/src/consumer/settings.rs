//! A consumer's settings.

use std::{sync::Arc, time::Duration};

use super::decide::Limits;
use crate::{
    broker::{ConsumerSpec, History, StartAt},
    handler::{HandlerInfo, HandlerOptions},
    message::{
        envelope::Envelope,
        foreign::{KeyFunctions, UserFunction},
        route::{Route, Routes},
        subject::matches,
    },
    middleware::InboxMode,
    policy::DeadKeyPolicy,
    store::{ConsumerDescription, HandlerDescription},
};

/// A consumer is not valid. The text says why, and what to change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("consumer `{consumer}`: {why}")]
pub struct ConsumerError {
    consumer: String,
    why: String,
}

impl ConsumerError {
    pub(crate) fn new(consumer: &str, why: impl Into<String>) -> Self {
        Self {
            consumer: consumer.chars().take(80).collect(),
            why: why.into(),
        }
    }

    /// The consumer.
    #[must_use]
    pub fn consumer(&self) -> &str {
        &self.consumer
    }
}

/// How messages are collected into deliveries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Grouping {
    /// The most messages of one delivery.
    pub(crate) size: usize,
    /// How long the first message waits for others.
    pub(crate) linger: Duration,
}

/// A consumer's settings.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) name: Arc<str>,
    pub(crate) subjects: Vec<String>,
    pub(crate) handlers: Routes<HandlerSettings>,
    /// For handlers of batches, how many batches.
    pub(crate) concurrency: usize,
    /// The least time between two calls of all processes, with a rate limit.
    pub(crate) call_interval: Option<Duration>,
    /// The program sets the name at run time, or says where a new consumer starts. So it expects that the consumer can be new.
    pub(crate) may_be_new: bool,
    pub(crate) ack_wait: Duration,
    pub(crate) unsupported_retry_delay: Duration,
    pub(crate) with_inbox: bool,
    pub(crate) grouping: Grouping,
    pub(crate) shares_transactions: bool,
    pub(crate) start_at: StartAt,
    /// Each runtime gets every message, and stores nothing about it.
    pub(crate) every_instance: bool,
    /// Set if the messages of each ordering key are handled one after the other.
    pub(crate) order: Option<DeadKeyPolicy>,
}

/// The settings of one handler.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HandlerSettings {
    pub(crate) name: &'static str,
    pub(crate) route: Route<'static>,
    /// As the handler declares it.
    subject: &'static str,
    pub(crate) id: Option<UserFunction>,
    pub(crate) key: Option<UserFunction>,
    pub(crate) options: HandlerOptions,
    pub(crate) mode: InboxMode,
    /// A delivery can have several messages.
    pub(crate) takes_groups: bool,
}

impl HandlerSettings {
    pub(super) fn new(
        info: &HandlerInfo,
        options: HandlerOptions,
        shares_transactions: bool,
    ) -> Self {
        let mode = match (info.takes_transaction, shares_transactions) {
            (false, _) => InboxMode::Deferred,
            (true, true) => InboxMode::Shared,
            (true, false) => InboxMode::Transaction,
        };
        Self {
            name: info.name,
            route: info.route,
            subject: info.subject,
            id: info.id,
            key: info.key,
            options,
            mode,
            takes_groups: info.takes_batches || mode == InboxMode::Shared,
        }
    }
}

impl Settings {
    pub(crate) const fn has_inbox(&self) -> bool {
        self.with_inbox
    }

    pub(crate) const fn is_every_instance(&self) -> bool {
        self.every_instance
    }

    /// The settings of the handler that takes this message.
    pub(crate) fn handler<T>(&self, message: &Envelope<T>) -> Option<&HandlerSettings> {
        self.handlers
            .find(&message.event_type, &message.subject)
            .filter(|_| !self.excludes(&message.subject))
    }

    /// Whether [`Consumer::subjects`](super::Consumer::subjects) leaves this subject out.
    pub(super) fn excludes(&self, subject: &str) -> bool {
        // After a subject transform in the broker, a wanted message matches no filter at all.
        !self.subjects.iter().any(|filter| matches(filter, subject))
            && self
                .handlers
                .values()
                .any(|it| matches(it.subject, subject))
    }

    /// The limits for this message. Without a handler, it has the defaults.
    pub(super) fn limits<T>(&self, message: &Envelope<T>) -> Limits {
        let options = self.handler(message).map(|handler| handler.options);
        Limits {
            options: options.unwrap_or_default(),
            unsupported_retry_delay: self.unsupported_retry_delay,
        }
    }

    /// The longest time-out of its handlers.
    pub(crate) fn longest_timeout(&self) -> Duration {
        let timeouts = self
            .handlers
            .values()
            .map(|handler| handler.options.timeout);
        timeouts.max().unwrap_or_default()
    }

    pub(crate) fn describe(&self) -> ConsumerDescription {
        let handler = |handler: &HandlerSettings| HandlerDescription {
            name: handler.name.to_owned(),
            event_type: handler.route.event_type.map(str::to_owned),
            subject: handler.route.filter.map(str::to_owned),
            max_attempts: handler.options.max_attempts,
            timeout: handler.options.timeout,
        };
        ConsumerDescription {
            name: self.name.to_string(),
            subjects: self.subjects.clone(),
            handlers: self.handlers.values().map(handler).collect(),
            ordered: self.order.is_some(),
            concurrency: self.concurrency,
            ack_wait: self.ack_wait,
        }
    }

    pub(crate) fn spec(&self) -> ConsumerSpec {
        ConsumerSpec {
            name: self.name.to_string(),
            subjects: self.subjects.clone(),
            ack_wait: self.ack_wait,
            start: self.start_at,
            order: self.order,
            history: History::Unknown,
            keys: KeyFunctions(
                self.handlers
                    .values()
                    .map(|it| (it.route, it.key))
                    .collect(),
            ),
        }
    }
}
