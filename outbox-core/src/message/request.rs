//! Defines requests, and the attributes that lead an outcome back to the service or the saga that has asked.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{envelope::Envelope, event::IntegrationEvent};

/// The attribute of a request that names its asker: a service, or the [address](super::saga_address::SagaAddress) of a saga.
pub(crate) const REPLY_TO: &str = "replyto";
/// The attribute of a request that names the subject of its failure, if its event has the option `dead_subject`.
pub(crate) const DEAD_SUBJECT: &str = "deadsubject";
/// The header of a dead request that says whether its handler answers it (`true`), or only observes it (`false`).
pub const ANSWERS: &str = "outbox-answers";
/// The attribute of an outcome that names its request: the value of [`REPLY_TO`], a slash, and the request's id.
pub(crate) const IN_REPLY_TO: &str = "inreplyto";

/// An event that has a reply. Implement it with `#[event(reply = ..)]`.
///
/// The handler of a request returns the reply. outbox publishes the reply in the handler's transaction. If the request
/// becomes a dead letter instead, the consumer publishes [`Dead`](crate::Dead). An implementation by hand must also set
/// [`IntegrationEvent::REPLY_TYPE`].
///
/// ```
/// # extern crate outbox_core as outbox;
/// use outbox::{HandlerError, IntegrationEvent, handler};
/// # use serde::{Deserialize, Serialize};
///
/// #[derive(Serialize, Deserialize, IntegrationEvent)]
/// #[event(subject = "shop.credit.check", reply = CreditChecked)]
/// struct CheckCredit { cents: u64 }
///
/// #[derive(Serialize, Deserialize, IntegrationEvent)]
/// #[event(subject = "shop.credit.checked")]
/// struct CreditChecked { is_approved: bool }
///
/// #[handler(consumer = "credit")]
/// async fn check_credit(request: CheckCredit) -> Result<CreditChecked, HandlerError> {
///     Ok(CreditChecked { is_approved: request.cents < 50_000 })
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a request",
    label = "this event names no reply",
    note = "add `reply = TheReply` to the `#[event(..)]` of `{Self}`"
)]
pub trait Request: IntegrationEvent {
    /// The event that answers this request.
    type Reply: IntegrationEvent;
}

/// Returns the value of [`IntegrationEvent::REPLY_TYPE`] for the request `Q`.
#[must_use]
pub const fn reply_type<Q: Request>() -> Option<&'static str> {
    Some(Q::Reply::TYPE)
}

/// A request with its asker. The outcome of the request is sent to this address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReturnAddress {
    /// The value of the attribute `replyto`. It is empty if the request was published as an ordinary event.
    pub asker: String,
    /// The request's id, as its publisher has written it. Another program can use any text.
    request: String,
}

impl ReturnAddress {
    pub(crate) fn new(asker: String, request: Uuid) -> Self {
        Self {
            asker,
            request: request.to_string(),
        }
    }

    /// Returns the address for the outcome of `request`.
    pub(crate) fn of_request<T>(request: &Envelope<T>) -> Self {
        let id = request.attribute("id");
        Self {
            asker: request.attribute(REPLY_TO).unwrap_or_default().to_owned(),
            request: id.map_or_else(|| request.id.to_string(), str::to_owned),
        }
    }

    /// Returns the address that a reply, or the announcement of a failed request, is sent to.
    #[must_use]
    pub fn of_outcome<T>(outcome: &Envelope<T>) -> Option<Self> {
        Self::parse(outcome.attribute(IN_REPLY_TO)?)
    }

    /// Reads the value of [`IN_REPLY_TO`]. The result is right for the requests of outbox, whose ids have no slash.
    pub(super) fn parse(attribute: &str) -> Option<Self> {
        let (asker, request) = attribute.rsplit_once('/')?;
        Some(Self {
            asker: asker.to_owned(),
            request: request.to_owned(),
        })
    }

    /// Returns the request's id. Returns `None` if the id is no UUID, and so is not from outbox.
    #[must_use]
    pub fn request_id(&self) -> Option<Uuid> {
        self.request.parse().ok()
    }

    /// Returns the value of the attribute [`IN_REPLY_TO`].
    pub(crate) fn attribute(&self) -> String {
        format!("{}/{}", self.asker, self.request)
    }
}
