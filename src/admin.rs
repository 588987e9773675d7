//! Administration: what waits, what fails and why, and the actions that operators can take.
//!
//! The command and the dashboard use this API.
//!
//! Each change takes one path. [`Admin::plan`] finds exactly the messages that an [`Action`] concerns, and changes nothing.
//! [`Admin::apply`] changes these messages and no others, and records the result in the audit log.
//!
//! ```
//! use outbox::{Bus, admin::{Action, AdminError, MessageFilter}};
//!
//! async fn discard_test_orders(bus: &Bus) -> Result<(), AdminError> {
//!     let admin = bus.admin(); // with NATS: bus.admin().broker(jetstream.clone())
//!     let mut filter = MessageFilter::default();
//!     filter.text = Some("test order".to_owned());
//!     let plan = admin.plan(Action::Discard(filter.into())).await?;
//!     println!("{}?", plan.question()); // Discard 2 dead letters?
//!     let outcome = admin.apply(&plan, "ann", "left over from a load test").await?;
//!     println!("{}", outcome.summary); // 2 dead letters discarded
//!     Ok(())
//! }
//! ```

pub use outbox_core::{
    broker::{
        ConsumerProgress, DeadLetterId, InvalidDeadLetterId, SearchResult, ServerInfo, StreamWindow,
    },
    store::{
        Backlog, Component, ConsumerDescription, HandlerDescription, HandlerSample, HeldReason,
        LastReceived, Leader, Process, ProcessDescription, ProcessStatus, Sample,
        TargetDescription, UnknownHeldReason,
    },
};
#[doc(inline)]
pub use outbox_seaorm::admin::{
    Action, Activity, Admin, AdminError, Advice, AuditEntry, AuditState, Blocker, ConsumerOverview,
    ConsumerReset, DeadLetterCause, DeadLetterSummary, DiscardedMessage, Effect, EntryKind,
    HandlerStatistics, HeaderEdit, HistoryEntry, InvalidMessageRef, JobProgress, LastHandled,
    LastMessage, Lineage, LocatedMessage, MessageContent, MessageFilter, MessageHistory,
    MessageRef, MessageState, Outcome, Overview, PendingMessage, PlacedState, Plan, PlannedCount,
    PlannedMessage, RESTORABLE_FOR, Replay, ReplayOptions, ReplayOutcome, ReplayState,
    ReplayedMessage, ScheduleSummary, Selection, Step, SubjectCount, SubjectRemoval,
    TargetOverview, View,
};
#[cfg(feature = "sagas")]
#[cfg_attr(docsrs, doc(cfg(feature = "sagas")))]
#[doc(inline)]
pub use {
    outbox_core::store::OpenSagas,
    outbox_seaorm::admin::{
        Deadline, OpenSteps, SagaDetails, SagaEffect, SagaMessage, SagaRef, SagaSummary,
    },
};
