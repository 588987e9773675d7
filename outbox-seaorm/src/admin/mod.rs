//! The administration API shows what waits, what fails and why, and offers the actions that operators can take.
//!
//! Each change has two steps. [`Admin::plan`] finds exactly the messages that an [`Action`] concerns, and changes
//! nothing. [`Admin::apply`] changes these messages and no others, and records the result in the audit log.

mod action;
mod activity;
mod advice;
mod apply;
mod audit;
mod cancel;
mod causes;
mod copy;
mod dead_letters;
mod deployment;
mod discarded;
mod edit;
mod erasure;
mod error;
mod handle;
mod handlers;
mod history;
mod last_message;
mod lineage;
mod located;
mod losses;
mod matcher;

mod messages;
mod names;
mod overview;
mod payloads;
mod pending;
mod plan;
mod planning;
mod problems;
mod removed;
mod replay_selection;
mod replays;
mod requests;
mod reset;
mod restore;
#[cfg(feature = "sagas")]
mod saga_ref;
#[cfg(feature = "sagas")]
mod saga_warnings;
#[cfg(feature = "sagas")]
mod sagas;
mod schedules;
mod search;
mod selection;
mod short_ids;
mod sign_outs;
pub(crate) mod sql;
mod states;
mod subjects;
mod summary;
mod unread;
mod waiting;
mod warnings;

pub use self::{
    action::{Action, ConsumerReset, HeaderEdit, ReplayOptions, SubjectRemoval},
    activity::Activity,
    advice::{Advice, Step, View},
    causes::DeadLetterCause,
    discarded::DiscardedMessage,
    error::AdminError,
    handle::Admin,
    handlers::HandlerStatistics,
    history::{EntryKind, HistoryEntry, MessageHistory},
    last_message::{LastHandled, LastMessage},
    lineage::{Effect, Lineage},
    located::{LocatedMessage, SubjectCount},
    overview::{ConsumerOverview, Overview, TargetOverview},
    pending::{Blocker, PendingMessage},
    plan::{Outcome, Plan, PlannedCount, PlannedMessage},
    replays::{ReplayOutcome, ReplayedMessage},
    schedules::ScheduleSummary,
    selection::{InvalidMessageRef, MessageFilter, MessageRef, Selection},
    sql::replays::{Replay, ReplayState},
    states::PlacedState,
    summary::{DeadLetterSummary, MessageContent},
};

#[cfg(feature = "sagas")]
pub use {
    self::saga_ref::SagaRef,
    crate::saga::{
        journal::{Deadline, SagaEffect, SagaMessage},
        read::{SagaDetails, SagaSummary},
        steps::OpenSteps,
    },
};

pub use crate::{
    audit::entry::{AuditEntry, AuditState},
    dead_letter::retention::RESTORABLE_FOR,
    job::{MessageState, progress::JobProgress},
};
