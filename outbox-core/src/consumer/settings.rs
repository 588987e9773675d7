//! This module defines the settings of a consumer and its handlers, after the builder has checked them.

use std::{
    any::TypeId,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use super::decide::RetryLimits;
use crate::{
    broker::{ConsumerLimits, ConsumerSpec, History, KeyLimit, StartAt},
    bus::SagaEvents,
    handler::{HandlerInfo, HandlerOptions, StartsSaga, VersionScope},
    message::{
        dead::AnnouncedEvent,
        envelope::Envelope,
        foreign::KeyFunctions,
        route::Routes,
        saga::{SagaHandler, SagaRouting},
        subject::{covers, matches, overlaps},
    },
    middleware::{InboxMode, TransactionOwner},
    policy::DeadKeyPolicy,
    store::{ConsumerDescription, HandlerDescription, SubjectRecord},
    tenant,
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

    /// The name of the consumer.
    #[must_use]
    pub fn consumer(&self) -> &str {
        &self.consumer
    }
}

/// What a consumer stores about its messages. `mode.rs` has all consequences of this choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConsumerMode {
    /// One process handles each message, and the inbox drops copies.
    WithInbox,
    /// One process handles each message, and a copy is handled again.
    WithoutInbox,
    /// Each runtime gets every message, and stores nothing about it.
    EveryInstance,
}

/// How many messages of a consumer fail in normal operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpectedFailures {
    None,
    /// The consumer has `tolerate_failures`.
    Some,
}

/// What the [announcement](crate::Dead) of a dead letter has besides the kind of reason.
///
/// Each service that can read the announcement's subject sees these details. Erasing the dead letter does not erase
/// them. A detail that does not fit into the bus's largest message is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum DeadDetails {
    /// The text of the last error.
    Error,
    /// The text of the last error, and the payload for [`Dead::event`](crate::Dead::event).
    ErrorAndPayload,
}

/// The consumer's options for announcements.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct AnnouncementOptions {
    /// The consumer also announces the dead letters of handlers that do not reply.
    pub(super) is_on: bool,
    pub(super) details: Option<DeadDetails>,
}

/// How the dead letters of one handler are announced.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AnnouncementSettings {
    pub(super) event: AnnouncedEvent,
    pub(super) details: Option<DeadDetails>,
}

/// How many messages the fetch loop collects for one executor, and for how long (`collect.rs`).
#[derive(Debug, Clone, Copy)]
pub(crate) struct Grouping {
    /// The size of a batch or of a shared transaction. It is 1 for all other consumers.
    pub(crate) size: usize,
    /// How long the first message waits for others.
    pub(crate) linger: Duration,
}

/// What the program says about the past of a consumer's handlers.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub(crate) struct Declarations {
    /// Filters, each with the name of a consumer that has had the handlers of its subjects.
    pub(crate) moves: Vec<(String, String)>,
    /// The consumers that have the same subjects, and other handlers.
    pub(crate) independent_of: BTreeSet<String>,
    /// The former name of each renamed saga, by its present name.
    pub(crate) renamed_sagas: BTreeMap<String, String>,
    /// The consumer only stores replies, which does no harm twice.
    pub(crate) is_built_in: bool,
}

/// The settings of one consumer.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub(crate) struct ConsumerSettings {
    pub(crate) name: Arc<str>,
    pub(crate) subjects: Vec<String>,
    pub(crate) handlers: Routes<HandlerSettings>,
    /// The most calls that run at the same time. A batch or a shared transaction is one call.
    pub(crate) concurrency: usize,
    /// The least time between two calls across all processes, if the consumer has a rate limit.
    pub(crate) call_interval: Option<Duration>,
    pub(crate) declared: Declarations,
    /// The recorded subjects with their inboxes, if a handler has moved to this consumer. The narrowest subject is first.
    pub(super) inboxes: Vec<(String, Arc<str>)>,
    /// The subjects that had a partner when the runtime started, each with that consumer's name.
    pub(super) partners: Vec<(String, Arc<str>)>,
    /// Whether one of the subjects had a partner in another consumer when the runtime started.
    pub(super) has_unfinished_move: bool,
    pub(crate) ack_wait: Duration,
    pub(crate) unsupported_retry_delay: Duration,
    pub(crate) versions: VersionScope,
    pub(super) mode: ConsumerMode,
    pub(super) failures: ExpectedFailures,
    pub(crate) grouping: Grouping,
    pub(crate) shares_transactions: bool,
    pub(crate) start_at: StartAt,
    /// The policy of an ordered consumer for a key that has a dead letter. It is `None` for a consumer without order.
    pub(crate) order: Option<DeadKeyPolicy>,
    /// Whether the user has asked for `Block`, which also blocks for the letters that the default exempts.
    pub(crate) has_explicit_block: bool,
    pub(crate) consumer_limits: ConsumerLimits,
    pub(crate) sagas: SagaRouting,
    /// The name of the subject's field and of the header that have the tenant.
    pub(super) tenant_name: Arc<str>,
    /// The events that all consumers of the runtime handle for sagas.
    pub(crate) saga_events: Arc<SagaEvents>,
}

/// The settings of one handler.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HandlerSettings {
    pub(crate) info: HandlerInfo,
    pub(crate) options: HandlerOptions,
    pub(crate) inbox_mode: InboxMode,
    pub(crate) owner: TransactionOwner,
    /// The handler takes batches or shares transactions, so one call of the stack can have several messages.
    pub(crate) takes_groups: bool,
    /// This is `None` if the handler's dead letters are not announced.
    pub(crate) announcement: Option<AnnouncementSettings>,
    /// The index of the subject's token that has the tenant.
    pub(super) tenant_token: Option<usize>,
}

impl AnnouncementOptions {
    /// Returns the event whose dead letters `handler` announces. A handler that answers requests always does.
    pub(super) fn of(self, handler: &HandlerInfo) -> Option<AnnouncedEvent> {
        handler
            .announced_event
            .filter(|_| self.is_on || handler.replies())
    }
}

impl HandlerSettings {
    /// Describes a handler whose consumer puts up to `messages_per_transaction` messages into one transaction.
    pub(super) fn new(
        info: &HandlerInfo,
        options: HandlerOptions,
        borrowed: Option<TypeId>,
        messages_per_transaction: u32,
        announcements: AnnouncementOptions,
        tenant_token: Option<usize>,
    ) -> Self {
        let announced = announcements.of(info);
        let inbox_mode = if !info.takes_transaction {
            InboxMode::Deferred
        } else if messages_per_transaction > 1 {
            InboxMode::Shared
        } else {
            InboxMode::Transaction
        };
        Self {
            info: *info,
            tenant_token,
            options,
            inbox_mode,
            owner: if info.has_own_transaction() {
                TransactionOwner::Handler
            } else {
                TransactionOwner::Inbox { borrowed }
            },
            takes_groups: info.takes_batches || inbox_mode == InboxMode::Shared,
            announcement: announced.map(|event| AnnouncementSettings {
                event,
                details: announcements.details,
            }),
        }
    }
}

/// Describes the sagas of `handlers` for the queue of their consumer in `service`.
pub(super) fn saga_routing<'a>(
    service: &str,
    handlers: impl Iterator<Item = &'a HandlerInfo>,
) -> SagaRouting {
    let route = |handler: &HandlerInfo| {
        let saga = handler.saga().map(|saga| SagaHandler {
            saga: saga.name,
            can_start: saga.starts != StartsSaga::Never,
        });
        (handler.route, saga)
    };
    SagaRouting {
        service: service.to_owned(),
        handlers: handlers.map(route).collect(),
    }
}

impl ConsumerSettings {
    pub(crate) const fn has_inbox(&self) -> bool {
        self.mode.has_inbox()
    }

    pub(crate) const fn is_every_instance(&self) -> bool {
        !self.mode.is_durable()
    }

    /// Takes the inboxes of moved handlers from the record of the service.
    pub(crate) fn adopt_inboxes(&mut self, recorded: &SubjectRecord) {
        if self.is_every_instance() {
            return;
        }
        let partners = self
            .subjects
            .iter()
            .flat_map(|subject| recorded.partners(&self.name, subject));
        self.partners = partners
            .map(|partner| (partner.subject.clone(), Arc::from(&*partner.consumer)))
            .collect();
        let shared = recorded.shared_subjects(&self.name);
        self.has_unfinished_move = recorded.has_copies_aside(&self.name)
            || self
                .subjects
                .iter()
                .any(|own| shared.iter().any(|other| overlaps(own, other)));
        if recorded.inboxes(&self.name).len() == 1 {
            return;
        }
        let mut entries = Vec::from_iter(recorded.of(&self.name));
        entries.sort_by_cached_key(|wide| {
            let covered = recorded
                .of(&self.name)
                .filter(|entry| covers(&wide.subject, &entry.subject));
            (wide.is_removed, covered.count())
        });
        self.inboxes = entries
            .iter()
            .map(|entry| (entry.subject.clone(), Arc::from(&*entry.inbox)))
            .collect();
    }

    /// Returns the other consumers that get this message, and record it in the same inbox.
    pub(super) fn partners<T>(&self, message: &Envelope<T>) -> impl Iterator<Item = &Arc<str>> {
        // A stream can store a message under another subject.
        let subject = self
            .handler(message)
            .map_or(&*message.subject, |handler| handler.info.subject);
        self.partners
            .iter()
            .filter(move |(filter, _)| overlaps(filter, subject))
            .map(|(_, partner)| partner)
    }

    /// Returns the name of the inbox that records this message.
    pub(super) fn inbox<T>(&self, message: &Envelope<T>) -> &Arc<str> {
        let mut entries = self.inboxes.iter();
        let by_subject = entries
            .clone()
            .find(|(filter, _)| matches(filter, &message.subject));
        // A stream can store a message under another subject.
        let by_handler = || {
            entries.find(|(filter, _)| {
                self.handler(message)
                    .is_some_and(|handler| overlaps(filter, handler.info.subject))
            })
        };
        by_subject
            .or_else(by_handler)
            .map_or(&self.name, |(_, inbox)| inbox)
    }

    /// Returns the settings of the handler that takes this message.
    pub(crate) fn handler<T>(&self, message: &Envelope<T>) -> Option<&HandlerSettings> {
        self.handlers
            .find(&message.event_type, &message.subject)
            .filter(|_| !self.excludes(&message.subject))
    }

    /// Returns whether [`Consumer::subjects`](super::Consumer::subjects) leaves this subject out.
    pub(super) fn excludes(&self, subject: &str) -> bool {
        // A subject is excluded only if it matches no filter, and does match a handler's subject. The second condition
        // is for a broker that rewrites subjects: a wanted message then matches neither, and must not count as
        // excluded.
        !self.subjects.iter().any(|filter| matches(filter, subject))
            && self
                .handlers
                .values()
                .any(|handler| matches(handler.info.subject, subject))
    }

    /// Returns the limits of the message's handler, or the defaults if the message has no handler.
    pub(super) fn limits<T>(&self, message: &Envelope<T>) -> RetryLimits {
        let options = self.handler(message).map(|handler| handler.options);
        RetryLimits {
            options: options.unwrap_or_default(),
            unsupported_retry_delay: self.unsupported_retry_delay,
        }
    }

    /// Returns the longest time-out of the consumer's handlers.
    pub(crate) fn longest_timeout(&self) -> Duration {
        let timeouts = self
            .handlers
            .values()
            .map(|handler| handler.options.timeout);
        timeouts.max().unwrap_or_default()
    }

    /// Describes the consumer for the table of processes.
    pub(crate) fn describe(&self) -> ConsumerDescription {
        let key_limit = self.consumer_limits.key_limit.as_ref();
        let handler = |handler: &HandlerSettings| HandlerDescription {
            name: handler.info.name.to_owned(),
            event_type: handler.info.route.event_type.map(str::to_owned),
            subject: handler.info.route.filter.map(str::to_owned),
            event_subject: match handler.info.route.filter {
                Some(_) => None,
                None => Some(handler.info.subject.to_owned()),
            },
            max_attempts: handler.options.max_attempts,
            timeout: handler.options.timeout,
            saga: handler.info.saga().map(|saga| saga.name.to_owned()),
            only_observes: handler.info.only_observes(),
            replies: handler.info.replies(),
            computes_ids: handler.info.id.is_some(),
            tenant_token: handler.tenant_token,
        };
        ConsumerDescription {
            name: self.name.to_string(),
            subjects: self.subjects.clone(),
            handlers: self.handlers.values().map(handler).collect(),
            ordered: self.order.is_some(),
            without_inbox: !self.mode.has_inbox(),
            tolerates_failures: self.failures == ExpectedFailures::Some,
            concurrency: self.concurrency,
            latest_per_key: matches!(key_limit, Some(KeyLimit::Latest(_))),
            concurrency_per_key: match key_limit {
                Some(KeyLimit::PerKey(slots)) => Some(*slots),
                _ => None,
            },
            concurrency_per_tenant: match key_limit {
                Some(KeyLimit::PerTenant(slots, _)) => Some(*slots),
                _ => None,
            },
            tenant_header: Some(self.tenant_name.to_string())
                .filter(|name| name != tenant::DEFAULT_NAME),
            global_concurrency: self.consumer_limits.global_concurrency,
            call_interval: self.call_interval,
            ack_wait: self.ack_wait,
            declares_move: !self.declared.moves.is_empty(),
        }
    }

    /// Describes the consumer for the broker.
    pub(crate) fn spec(&self) -> ConsumerSpec {
        ConsumerSpec {
            name: self.name.to_string(),
            subjects: self.subjects.clone(),
            ack_wait: self.ack_wait,
            start: self.start_at,
            order: self.order,
            history: History::Unknown,
            recorded: Default::default(),
            limits: self.consumer_limits.clone(),
            sagas: self.sagas.clone(),
            keys: KeyFunctions(
                self.handlers
                    .values()
                    .map(|handler| (handler.info.route, handler.info.key))
                    .collect(),
            ),
        }
    }
}
