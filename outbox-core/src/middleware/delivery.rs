//! This module defines the request and the response of the layers around the inbox.

use std::{any::TypeId, sync::Arc};

use bytes::Bytes;
use http::Extensions;

use super::DeliveryError;
use super::{TransactionEnded, call_state::CallState};
use crate::{
    broker::StreamPosition,
    bus::SagaEvents,
    bus::{EventEncoder, Provenance, PublishOptions},
    error::BoxError,
    error::PublishError,
    handler::{HandlerOptions, ReceivedMessage, StateMap, VersionScope},
    message::{envelope::Envelope, event::IntegrationEvent},
    store::Interruption,
    store::{Isolation, MessageKey, Recorded},
    tenant,
};

/// One or more messages for one consumer. This is the request of layers around the inbox.
///
/// A delivery has several messages only for a handler that takes a `Vec`, and with
/// [`messages_per_transaction`](crate::Consumer::messages_per_transaction). They have the same event type, and the same tenant.
///
/// A retry layer can clone a delivery and handle it again. Each call runs in a new transaction.
#[derive(Debug, Clone)]
pub struct Delivery {
    /// The messages of the delivery. There is at least one.
    pub(crate) messages: Arc<[ReceivedMessage]>,
    pub(crate) consumer: Arc<str>,
    pub(crate) mode: InboxMode,
    pub(crate) owner: TransactionOwner,
    pub(crate) state: StateMap,
    pub(crate) saga_events: Arc<SagaEvents>,
    /// The handler replies, so a dead letter of its message is the outcome of a request.
    pub(crate) is_answered: bool,
    /// The handler takes batches or shares transactions, also if this delivery has one message.
    pub(crate) takes_groups: bool,
    pub(crate) versions: VersionScope,
    pub(crate) isolation: Option<Isolation>,
    pub(crate) messaging_system: &'static str,
    pub(crate) tenant_name: Arc<str>,
    pub(crate) extensions: Extensions,
    pub(crate) call_state: Arc<CallState>,
}

/// How the inbox records the messages of a handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InboxMode {
    /// The inbox begins one transaction, and calls the handler once with all messages.
    Transaction,
    /// The inbox begins one transaction, and calls the handler once per message.
    Shared,
    /// The handler starts without a transaction. The inbox writes its rows in `Context::begin`, or after the handler.
    Deferred,
}

/// Who begins and commits the transaction of a handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransactionOwner {
    Inbox {
        /// The type as which the handler borrows the transaction, if only one library has that type.
        borrowed: Option<TypeId>,
    },
    /// The handler takes `InboxRow`. For the inbox and the executor, it is a handler without a transaction.
    Handler,
}

impl Delivery {
    /// A delivery for a unit test of a layer or a handler: the first attempt at a new message, for the consumer `test`.
    ///
    /// # Errors
    ///
    /// The event cannot be serialised, or its key is not valid.
    pub fn test<E: IntegrationEvent>(event: &E) -> Result<Self, PublishError> {
        Ok(Self {
            messages: Arc::new([test_message(event, 1)?]),
            consumer: Arc::from("test"),
            mode: InboxMode::Transaction,
            owner: TransactionOwner::Inbox { borrowed: None },
            state: StateMap::default(),
            saga_events: Arc::default(),
            is_answered: false,
            takes_groups: false,
            versions: VersionScope::TEST,
            isolation: None,
            messaging_system: crate::telemetry::OUTBOX,
            tenant_name: tenant::DEFAULT_NAME.into(),
            extensions: Extensions::new(),
            call_state: CallState::new(
                HandlerOptions::new().timeout,
                None,
                tokio_util::sync::CancellationToken::new(),
            ),
        })
    }

    /// A delivery for a unit test of a handler that takes a `Vec`.
    ///
    /// # Errors
    ///
    /// As [`test`](Self::test).
    pub fn test_batch<E: IntegrationEvent>(first: &E, others: &[E]) -> Result<Self, PublishError> {
        let events = std::iter::once(first).chain(others).zip(1..);
        let messages = events.map(|(event, sequence)| test_message(event, sequence));
        let mut batch = Self::test(first)?.with_messages(messages.collect::<Result<_, _>>()?);
        batch.takes_groups = true;
        Ok(batch)
    }

    /// Sets the value that the handler gets as `State<T>` in this delivery.
    #[must_use]
    pub fn with_state<T: Clone + Send + Sync + 'static>(mut self, value: T) -> Self {
        self.state.replace(value);
        self
    }

    /// Adds a header to each message. The broker's copy does not change. The header `tenant` gives a tenant to messages without one.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        for message in Arc::make_mut(&mut self.messages) {
            let envelope = Arc::make_mut(&mut message.envelope);
            envelope.headers.append(name.to_owned(), value.to_owned());
            if name.eq_ignore_ascii_case(&self.tenant_name) && !value.is_empty() {
                envelope.tenant.get_or_insert_with(|| value.into());
            }
        }
        self
    }

    /// The first message, with its payload not decoded.
    #[must_use]
    pub fn envelope(&self) -> &Envelope<Bytes> {
        &self.first().envelope
    }

    /// All messages of the delivery. There is at least one.
    pub fn envelopes(&self) -> impl ExactSizeIterator<Item = &Envelope<Bytes>> {
        self.messages.iter().map(|message| &*message.envelope)
    }

    /// The [tenant](Envelope::tenant) of all messages.
    #[must_use]
    pub fn tenant(&self) -> Option<&str> {
        self.envelope().tenant()
    }

    /// The values that layers have added to the delivery.
    #[must_use]
    pub const fn extensions(&self) -> &Extensions {
        &self.extensions
    }

    /// The extensions, to add a value for later layers and for the handler's [`Extension`](crate::Extension).
    pub const fn extensions_mut(&mut self) -> &mut Extensions {
        &mut self.extensions
    }

    /// The name of the consumer.
    #[must_use]
    pub fn consumer(&self) -> &str {
        &self.consumer
    }

    /// The value of type `T` that was given to [`Runtime::state`](../struct.Runtime.html#method.state).
    #[must_use]
    pub fn state<T: 'static>(&self) -> Option<&T> {
        self.state.get()
    }

    /// Where the first message is stored.
    #[must_use]
    pub fn origin(&self) -> &StreamPosition {
        &self.first().origin
    }

    /// The number of this attempt, starting at 1. Always 1 for several messages.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.first().attempt
    }

    /// How often the first message has been delivered, including this time.
    #[must_use]
    pub fn deliveries(&self) -> u64 {
        self.first().deliveries
    }

    pub(crate) fn inbox(&self) -> &Arc<str> {
        &self.first().inbox
    }

    pub(crate) fn first(&self) -> &ReceivedMessage {
        &self.messages[0]
    }

    pub(super) fn keys(&self) -> Vec<MessageKey> {
        self.messages.iter().map(|message| message.key).collect()
    }

    /// Returns a copy of this delivery with other `messages`, which must not be empty.
    pub(super) fn with_messages(&self, messages: Arc<[ReceivedMessage]>) -> Self {
        Self {
            messages,
            ..self.clone()
        }
    }

    /// Interrupts the call if the inbox has found a cancellation or a dead letter. The executor then settles the message, or splits
    /// the group.
    pub(super) fn check_not_cancelled(&self, recorded: &[Recorded]) -> Result<(), DeliveryError> {
        if !recorded.contains(&Recorded::Cancelled) && !recorded.contains(&Recorded::Dead) {
            return Ok(());
        }
        self.call_state.job.interrupt(Interruption::Cancelled);
        Err(Interruption::Cancelled.into())
    }

    /// Returns the delivery without its duplicates, or `None` if all messages are duplicates.
    ///
    /// Fails if an earlier attempt has ended its transaction with the handler's own COMMIT (`Recorded::Unfinished`). A
    /// part of that attempt's work is saved, and another call could repeat it.
    pub(super) fn only_new(&self, recorded: &[Recorded]) -> Result<Option<Self>, BoxError> {
        if recorded.contains(&Recorded::Unfinished) {
            return Err(TransactionEnded.into());
        }
        self.check_not_cancelled(recorded)?;
        if recorded.iter().any(|recorded| recorded.is_taken()) {
            return Err(DeliveryError::reused_id(self.envelope()).into());
        }
        let new: Arc<[_]> = self
            .messages
            .iter()
            .zip(recorded)
            .filter(|(_, recorded)| **recorded == Recorded::New)
            .map(|(message, _)| message.clone())
            .collect();
        Ok((!new.is_empty()).then(|| self.with_messages(new)))
    }
}

fn test_message<E: IntegrationEvent>(
    event: &E,
    sequence: u64,
) -> Result<ReceivedMessage, PublishError> {
    let record =
        EventEncoder::for_tests().record(event, PublishOptions::new(), &Provenance::none())?;
    let envelope = Envelope {
        tenant: record.tenant().map(Arc::from),
        event_type: record.event_type,
        version: record.version,
        subject: record.subject,
        key: record.key,
        content_type: E::content_type(E::VERSION).to_owned(),
        ..Envelope::for_tests(record.payload)
    };
    let origin = StreamPosition {
        stream: "test".to_owned(),
        sequence,
        stored_at: envelope.occurred_at,
    };
    Ok(ReceivedMessage::new(envelope, origin, Arc::from("test")))
}

/// The result of a successful delivery: one outcome per message.
///
/// Layers cannot create or copy it, so they cannot report success for a message that was not handled.
#[derive(Debug, PartialEq, Eq)]
pub struct DeliveryOutcome(pub(super) Vec<MessageOutcome>);

/// The outcome of one message of a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MessageOutcome {
    /// The handler has succeeded, and its transaction is committed.
    Handled,
    /// The message was handled before. The handler did not run.
    Duplicate,
    /// The handler has not run for this message yet, because the shared transaction was committed early, for example
    /// after a slow call. The message is not lost: the consumer runs it next, in a separate [`Delivery`].
    Skipped,
}

impl DeliveryOutcome {
    /// Returns the outcome of a delivery whose new messages were all handled.
    pub(super) fn of(recorded: &[Recorded]) -> Self {
        let outcome = |recorded: &Recorded| match recorded {
            Recorded::New => MessageOutcome::Handled,
            _ => MessageOutcome::Duplicate,
        };
        Self(recorded.iter().map(outcome).collect())
    }

    /// The outcomes, in the order of [`Delivery::envelopes`].
    #[must_use]
    pub fn messages(&self) -> &[MessageOutcome] {
        &self.0
    }

    /// Returns whether all messages were duplicates, so that the handler did not run.
    #[must_use]
    pub fn is_duplicate(&self) -> bool {
        self.duplicates() == self.0.len()
    }

    /// The number of messages that were handled.
    #[must_use]
    pub fn handled(&self) -> usize {
        self.count(MessageOutcome::Handled)
    }

    /// The number of duplicates.
    #[must_use]
    pub fn duplicates(&self) -> usize {
        self.count(MessageOutcome::Duplicate)
    }

    fn count(&self, wanted: MessageOutcome) -> usize {
        self.0.iter().filter(|outcome| **outcome == wanted).count()
    }
}
