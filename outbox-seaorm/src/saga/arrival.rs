//! Decides how a message finds its saga: by the saga's address, or by a key.

use outbox_core::{
    HandlerError,
    internal::{
        DEADLINE_OF, EventRole, ObservedReplies, ReturnAddress, SagaAddress, SagaCall, StartsSaga,
        check_name,
    },
};
use uuid::Uuid;

use super::row;
use crate::outbox::caller_transaction::CallerTransaction;

/// The longest key in bytes. A longer key would not fit into its column on every database.
const MAX_KEY: usize = 255;

/// What a message is for the sagas of one name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ArrivalKind {
    /// A deadline, which has the saga's address.
    Deadline,
    /// The reply or the failure of a step, which has the saga's address.
    Outcome { request: Uuid },
    /// The outcome of a request that the saga has not sent. It can only start a saga.
    OutcomeForOthers,
    /// An outcome that names no asker. It counts for an [early](super::row::SagaRow::is_early) saga, and is otherwise for others.
    OutcomeWithoutAsker,
    /// An event that no saga can have asked for, or that the handler wants to observe.
    Observed,
    /// Any other event.
    Plain,
}

/// A message with the saga that it concerns.
pub(super) struct SagaArrival {
    pub(super) kind: ArrivalKind,
    pub(super) saga: SagaAddress,
}

/// The sagas that a handler takes.
#[derive(Clone, Copy)]
pub(super) struct SagaKind<'a> {
    pub(super) service: &'a str,
    pub(super) name: &'static str,
    pub(super) starts: StartsSaga,
}

impl SagaKind<'_> {
    fn parse_own(self, address: &str) -> Option<SagaAddress> {
        SagaAddress::parse(address)
            .filter(|saga| saga.service == self.service && saga.name == self.name)
    }
}

impl SagaArrival {
    /// Finds the saga of the call's message. Returns `None` if the message is for no saga of this kind.
    pub(super) async fn of(
        call: SagaCall<'_>,
        tx: CallerTransaction<'_>,
        sagas: SagaKind<'_>,
    ) -> Result<Option<Self>, HandlerError> {
        let message = call.0.envelope();
        if let Some(owner) = message.attribute(DEADLINE_OF) {
            let kind = ArrivalKind::Deadline;
            return Ok(sagas.parse_own(owner).map(|saga| Self { kind, saga }));
        }
        let address = ReturnAddress::of_outcome(message);
        if let Some(address) = &address
            && let Some(saga) = sagas.parse_own(&address.asker)
            && let Some(request) = address.request_id()
            && sagas.starts != StartsSaga::Always
        {
            let kind = ArrivalKind::Outcome { request };
            return Ok(Some(Self { kind, saga }));
        }
        let kind = match address {
            _ if sagas.starts == StartsSaga::Always => ArrivalKind::Observed,
            _ if call.observed_replies() == ObservedReplies::All => ArrivalKind::Observed,
            Some(address) if address.asker.is_empty() => ArrivalKind::OutcomeWithoutAsker,
            Some(_) => ArrivalKind::OutcomeForOthers,
            // A consumer that only observes the request has announced its own dead letter.
            None if call.event_role() == EventRole::FailedRequest => {
                ArrivalKind::OutcomeWithoutAsker
            }
            None => ArrivalKind::Plain,
        };
        if kind == ArrivalKind::OutcomeForOthers && sagas.starts == StartsSaga::Never {
            return Ok(None);
        }
        let key = call.key().and_then(|key| {
            let key = key.ok_or_else(without_key)?;
            check_identity(sagas.name, &key).map(|()| key)
        });
        let is_only_for_early_sagas =
            kind == ArrivalKind::OutcomeWithoutAsker && sagas.starts == StartsSaga::Never;
        if key.is_err()
            && is_only_for_early_sagas
            && !row::has_open_early_saga(tx, sagas.name).await?
        {
            return Ok(None);
        }
        let saga = SagaAddress {
            service: sagas.service.to_owned(),
            name: sagas.name.to_owned(),
            key: key?,
        };
        Ok(Some(Self { kind, saga }))
    }

    pub(super) const fn has_address(&self) -> bool {
        matches!(
            self.kind,
            ArrivalKind::Deadline | ArrivalKind::Outcome { .. }
        )
    }
}

fn without_key() -> HandlerError {
    HandlerError::reject(
        "the message has no ordering key, so its saga cannot be found: publish it with a key, or give the handler the \
         option `saga_key` and replay the message. If the message answers a request, let that request's handler return \
         the reply",
    )
}

fn check_identity(name: &str, key: &str) -> Result<(), HandlerError> {
    check_name(name).map_err(|why| HandlerError::reject(format!("the saga's {why}")))?;
    if (1..=MAX_KEY).contains(&key.len()) && !key.chars().any(char::is_control) {
        return Ok(());
    }
    Err(HandlerError::reject(format!(
        "the key of saga `{name}` must have 1 to {MAX_KEY} bytes and no control characters, and has {} bytes: give the \
         handler a `saga_key` that returns such a key",
        key.len()
    )))
}
