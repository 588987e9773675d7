//! This module defines what a handler is, with its arguments, options and errors.

mod argument;
mod batch_context;
mod call;
mod checkpoint;
mod context;
mod entity;
mod error;
mod extract;
mod function;
mod inbox_row;
mod info;
mod job;
mod macros;
mod message;
mod offered_row;
mod options;
mod payload;
mod publish;
mod reply;
mod saga_call;
mod sink;
#[cfg(feature = "sea-orm")]
mod sqlx_guard;
mod state;
mod stored_request;
mod timer;
mod transaction;
mod versions;

pub(crate) use self::job::{ClaimedCheckpoint, Ending, JobControl, UsedCheckpoint};
pub use argument::{BeforeCommit, HandlerArgument, LoadedArgument};
pub use batch_context::BatchContext;
pub use call::{HandlerCall, HandlerFuture};
pub use context::Context;
pub use entity::Entity;
pub use error::{
    HandlerError, HandlerErrorKind, MissingVersions, Rejection, Unavailable, VersionWithoutKind,
};
pub use extract::{BorrowedTransaction, EventArgument, Extension, FromDelivery, MayRepeat, State};
pub use function::{Handler, check};
pub use inbox_row::InboxRow;
pub use info::{ArgumentRole, EventRole, HandlerInfo, ObservedReplies, SagaArgument, StartsSaga};
pub use options::HandlerOptions;
pub use payload::{Json, Payload, with_decoded};
pub use reply::{HandlerOutput, HandlerReturn, ReplyTo};
pub use saga_call::SagaCall;
#[cfg(feature = "sea-orm")]
pub use sqlx_guard::{SqlxCell, SqlxGuard};
pub use state::Requirements;
pub(crate) use state::StateMap;
pub use versions::VersionError;
pub(crate) use {
    context::CallOptions,
    entity::VersionScope,
    error::{UnreadableState, marked_kind, missing_before},
    message::ReceivedMessage,
    offered_row::OfferedRow,
    sink::EventSink,
    timer::Timer,
    transaction::{TransactionCell, cannot_begin},
};
