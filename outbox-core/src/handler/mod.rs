//! This module defines what a handler is, with its arguments, options and errors.

mod call;
mod context;
mod error;
mod extract;
mod function;
mod macros;
mod message;
mod options;
mod payload;
mod state;
mod timer;
mod transaction;
mod versions;

pub use call::HandlerCall;
pub use context::Context;
pub use error::{HandlerError, HandlerErrorKind, HandlerReturn, Rejection, Unavailable};
pub use extract::{AnyTransaction, EventArgument, FromDelivery, State};
pub use function::{Handler, HandlerFuture, HandlerInfo, check};
pub use options::HandlerOptions;
pub use payload::{Json, Payload, with_decoded};
pub use state::Requirements;
pub(crate) use state::{StateMap, UnmetRequirement};
pub use versions::{MissingVersions, VersionError};
pub(crate) use {
    context::EventSink, error::marked_kind, message::ReceivedMessage, timer::Timer,
    transaction::TransactionSlot,
};
