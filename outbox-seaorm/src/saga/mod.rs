//! Sagas, and request and reply. Both keep their rows in `outbox_saga`.
//!
//! | step | files |
//! |---|---|
//! | A handler takes a saga | `arguments`, `handle` |
//! | A message finds its saga: by an address, or by a key | `arrival` |
//! | The saga is locked, and the message is checked against it | `session`, `row`, `steps`, `state`, `journal` |
//! | The saga is saved after the handler | `save`, `taken_requests` |
//! | A caller sends a request, and waits for the reply | `request` |
//! | Operators and the application read sagas | `read`, `overdue` |
//! | Dead letters are replayed, and rows are erased and pruned | `letters`, `runs`, `retention` |
//!
//! A handler's transaction takes its locks in this order: the inbox row, the saga, its steps, the rows of deadlines.

mod arguments;
mod arrival;
mod early_journal;
mod handle;
pub(crate) mod journal;
pub(crate) mod letters;
mod nested_fields;
pub(crate) mod overdue;
pub(crate) mod read;
mod request;
pub(crate) mod retention;
mod row;
pub(crate) mod runs;
mod save;
mod session;
mod state;
pub(crate) mod steps;
mod taken_requests;

pub(crate) use self::request::store::STORES_FAILURES;
#[doc(hidden)]
pub use self::request::store::store_outcomes_of;
pub use self::{
    handle::{EndedSaga, MaybeEnded, NewSaga, Saga, SagaEntry},
    read::{ReadSagaError, SagaSnapshot},
    request::{error::ReplyError, pending::PendingReply},
    state::SagaState,
};
