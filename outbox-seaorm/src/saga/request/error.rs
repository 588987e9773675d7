//! Defines why a caller gets no reply.

use outbox_core::{
    DeadMessage,
    error::{DecodeError, StoreError},
};
use uuid::Uuid;

/// Why a [`PendingReply`](crate::saga::PendingReply) has no reply.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplyError {
    /// No reply has arrived in time. The request is not cancelled, so its reply can still come.
    #[error(
        "request {id} of type `{event_type}` has no reply yet: ask again by its id. If no reply ever comes, check that \
         a handler returns the reply, and that a runtime of this service has the request in `.consumer(replies![..])`"
    )]
    #[non_exhaustive]
    TimedOut {
        /// The request's id.
        id: Uuid,
        /// The request's stable name.
        event_type: &'static str,
    },
    /// The request has become a dead letter. This outcome stays, even if an operator replays the request.
    #[error(
        "request {} of type `{}` is a dead letter of consumer `{}` in service `{}`, with the reason `{}`: see \
         `outbox show` in that service",
        .0.id, .0.event_type, .0.consumer, .0.service, .0.reason
    )]
    DeadLetter(Box<DeadMessage>),
    /// A handler has failed the request with [`ReplyTo::fail`](outbox_core::ReplyTo::fail), or the saga that has taken
    /// the request has ended without a reply. The `reason` is then `failed`, with the handler's text as the `error`, or
    /// `saga-ended`. A request that was cancelled, replaced or discarded has the reason `cancelled`. There is no dead letter.
    #[error(
        "request {} of type `{}` has failed in service `{}`, with the reason `{}`",
        .0.id, .0.event_type, .0.service, .0.reason
    )]
    Failed(Box<DeadMessage>),
    /// This service has no committed request with this id.
    #[error(
        "request {0} is not known: commit its transaction before you wait for the reply. The request is also unknown \
         after a rollback, in another service, for another tenant, and `inbox_retention` after its outcome"
    )]
    Unknown(Uuid),
    /// The id belongs to a request with another type of reply.
    #[error(
        "the reply to request {id} has the type `{found}`: ask for it with the type of its request"
    )]
    #[non_exhaustive]
    OtherType {
        /// The request's id.
        id: Uuid,
        /// The stable name of the stored reply.
        found: String,
    },
    /// The reply does not fit its Rust type, or has a newer version. It stays stored.
    #[error("the reply cannot be decoded")]
    Decode(#[from] DecodeError),
    /// The database returned an error.
    #[error("the reply could not be read")]
    Store(#[from] StoreError),
}
