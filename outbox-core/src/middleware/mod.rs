//! Handlers as [tower](https://docs.rs/tower) services, and the layers around them.
//!
//! ```text
//! Delivery ──► outer layers ──► InboxLayer ──► inner layers ──► Router ──► handler
//!                                          TransactionalDelivery
//! ```
//!
//! Outer layers see every [`Delivery`], including duplicates. [`InboxLayer`] removes the duplicates and begins the
//! transaction. Inner layers see a [`TransactionalDelivery`]. A handler's failure is an `Err` to all of them.
//!
//! Attempts, heartbeats and acknowledgements are not layers. The consumer takes care of them around the whole stack.

mod boxed;
mod call_state;
mod delivery;
mod error;
mod from_fn;
mod inbox;
mod prepare;
mod router;
mod transactional;

#[doc(no_inline)]
pub use http::Extensions;

pub use self::{
    boxed::{
        BoxedService, DeliveryLayer, DeliveryService, Stack, TransactionLayer, TransactionService,
    },
    delivery::{Delivery, DeliveryOutcome, MessageOutcome},
    error::{DeliveryError, DeliveryErrorKind},
    from_fn::{FromFn, FromFnLayer, LayerRequest, Next, from_fn},
    inbox::{Inbox, InboxLayer},
    prepare::{PrepareFn, PrepareLayer, PrepareService, prepare},
    router::Router,
    transactional::{HandledDelivery, TransactionalDelivery},
};
pub(crate) use self::{
    call_state::{CallReport, CallState, IDLE_MARGIN, Phase, ROLLBACK_WAIT},
    delivery::{InboxMode, TransactionOwner},
    error::{Contended, NotReady, PanicText, TransactionEnded, second_run},
    inbox::{BuiltStack, build_stack, without_inbox},
};
#[doc(hidden)]
pub use self::{
    prepare::preparation,
    router::{ServiceFuture, call_handler},
};
pub use crate::store::Caller;
