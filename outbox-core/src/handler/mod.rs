//! This module defines what a handler is, with its arguments, options and errors.

mod argument;
mod call;
mod context;
mod error;
mod extract;
mod function;
mod info;
mod macros;
mod message;
mod options;
mod payload;
mod reply;
mod saga_call;
mod state;
mod timer;
mod transaction;
mod versions;

pub use argument::{BeforeCommit, HandlerArgument, LoadedArgument};
pub use call::{HandlerCall, HandlerFuture};
pub use context::Context;
pub use error::{HandlerError, HandlerErrorKind, MissingVersions, Rejection, Unavailable};
pub use extract::{AnyTransaction, EventArgument, FromDelivery, State};
pub use function::{Handler, check};
pub use info::{ArgumentRole, EventRole, HandlerInfo, ObservedReplies, SagaArgument, StartsSaga};
pub use options::HandlerOptions;
pub use payload::{Json, Payload, with_decoded};
pub use reply::{HandlerOutput, HandlerReturn, ReplyTo};
pub use saga_call::SagaCall;
pub use state::Requirements;
pub(crate) use state::{StateMap, UnmetRequirement};
pub use versions::VersionError;
pub(crate) use {
    context::EventSink,
    error::{TooEarly, UnreadableState, marked_kind},
    message::ReceivedMessage,
    timer::Timer,
    transaction::TransactionSlot,
};
