#![doc = include_str!("../docs/crate.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

// The macros expand to `::outbox_core::..`, also in this crate's own documentation and tests.
#[allow(unused_extern_crates, reason = "used by what the macros expand to")]
extern crate self as outbox_core;

pub mod broker;
#[cfg(feature = "conformance")]
#[cfg_attr(docsrs, doc(cfg(feature = "conformance")))]
pub mod conformance;
pub mod error;
mod health;
pub mod middleware;
pub mod store;

/// No part of the public interface.
#[doc(hidden)]
pub mod failpoint;
/// No part of the public interface.
#[doc(hidden)]
pub mod periods;
/// No part of the public interface.
#[doc(hidden)]
pub mod serde_time;

mod bus;
mod calls;
mod component;
mod consumer;
mod copy_check;
#[cfg(feature = "sea-orm")]
mod driver_errors;
mod handler;
#[doc(hidden)]
pub mod loss;
mod message;
mod name;
mod pauses;
mod policy;
mod position;
mod problem;
mod record;
mod redact;
mod relay;
mod runtime;
mod schedule;
mod telemetry;
#[doc(hidden)]
pub mod tenant;
mod text;
mod wake;

pub use broker::Broker;
pub use bus::{AsBus, Bus, BusBuilder, OutgoingEvent, PublishOptions, Publishing};
#[doc(no_inline)]
pub use bytes::Bytes;
pub use consumer::{Consumer, ConsumerError, ConsumerState, ConsumerStatus, DeadDetails};
pub use error::BoxError;
#[cfg(feature = "sea-orm")]
pub use handler::SqlxGuard;
pub use handler::{
    BatchContext, Context, Entity, Extension, FromDelivery, HandlerCall, HandlerError,
    HandlerErrorKind, HandlerOptions, InboxRow, Json, MayRepeat, MissingVersions, Payload,
    Rejection, ReplyTo, Requirements, State, Unavailable, VersionError, VersionWithoutKind,
};
pub use health::{Health, HealthReport};
pub use message::{
    binding, codec,
    dead::{Dead, DeadMessage},
    envelope::{Envelope, TraceContext},
    event::{IntegrationEvent, OrderingKey},
    foreign,
    headers::Headers,
    media_type,
    request::Request,
    subject, wire,
};
pub use middleware::{
    Delivery, DeliveryError, DeliveryErrorKind, DeliveryOutcome, HandledDelivery, InboxLayer,
    TransactionalDelivery,
};
pub use outbox_macros::{CoreIntegrationEvent as IntegrationEvent, core_handler as handler};
pub use policy::{Backoff, DeadKeyPolicy};
pub use problem::{FailureScope, Problem, ProblemKind, Severity};
pub use record::BrokerConflict;
pub use relay::{DispatchError, Dispatched, Relay, RelayOptions, RelayState, RelayStatus};
pub use runtime::{Running, Runtime, RuntimeError, ShutdownReport, listen_for_signals};
#[cfg(feature = "cron")]
#[cfg_attr(docsrs, doc(cfg(feature = "cron")))]
pub use schedule::Schedule;
pub use schedule::ScheduleError;
pub use store::{
    Cancellation, Isolation, OpenTx, PublishTx, SqlStatement, SqlValue, Store, TimerRef,
};
pub use tenant::{current_tenant, with_tenant, without_tenant};

/// Items for the other crates of outbox. No part of the public interface.
#[doc(hidden)]
pub mod internal {
    #[cfg(feature = "sea-orm")]
    pub use crate::handler::SqlxCell;
    pub use crate::{
        bus::{Due, SagaScope, SentEvents, SentSteps, TestHooks},
        consumer::ConsumerNeeds,
        copy_check::CopyCheck,
        handler::{
            ArgumentRole, BeforeCommit, EventRole, HandlerOutput, LoadedArgument, ObservedReplies,
            SagaArgument, SagaCall, StartsSaga,
        },
        loss::{self, expiry},
        message::{
            dead::{AnnouncedEvent, announcement_type},
            request::{ANSWERS, ReturnAddress},
            round_trip::{find_loss, find_unreadable, find_unwritable, keeps_values},
            row::OWN_KEY_LINE,
            saga::{DEADLINE_OF, SagaHandler, answered_request},
            saga_address::SagaAddress,
            taken_request::{RequestFailure, TakenRequest},
            unread::source_if_needed,
        },
        name::check as check_name,
        position::{
            baseline::{Baseline, RecordedPosition},
            notices,
        },
        problem::{Circumstance, retries, stage, subjects},
        record::{REPLY_CONSUMER, with_earlier_releases},
        runtime::{HandledMessages, ReadServiceState, ServiceNeeds, ServiceState},
        telemetry::Chain,
        text::{counted, inflected, one_line, rough},
    };
}

/// Items for the code that the macros generate. No part of the public interface.
#[doc(hidden)]
pub mod __private {
    pub use std::{
        borrow::Cow,
        boxed::Box,
        option::Option::{self, None, Some},
        primitive::{bool, str, u8, u16},
        result::Result::{self, Err, Ok},
        string::ToString,
        task::{Context as TaskContext, Poll},
        vec::Vec,
    };

    pub use tower::Service;

    pub use crate::{
        error::{DecodeError, PublishError},
        handler::{
            ArgumentRole, BorrowedTransaction as TransactionArgument, EventArgument, Handler,
            HandlerArgument, HandlerCall, HandlerError, HandlerFuture, HandlerInfo, HandlerOptions,
            HandlerReturn, Requirements, check, with_decoded,
        },
        message::{
            codec::{Codec, Json},
            envelope::Envelope,
            event::{IntegrationEvent, OrderingKey},
            foreign::UserFunction,
            request::{Request, reply_type},
        },
        middleware::{
            DeliveryError, HandledDelivery, ServiceFuture, TransactionalDelivery, call_handler,
        },
    };

    pub use crate::message::{subject::with_fields, wire::decode_payload as decode};

    /// Returns a consumer without handlers. The macro `handlers!` adds its handlers to this value.
    pub fn consumer() -> crate::Consumer {
        crate::Consumer::empty()
    }
}
