//! The engine reaches the database through the traits of this module.
//!
//! These traits have one implementation, in `outbox-seaorm`. They are outside semantic versioning: any release can
//! change them.
//!
//! | trait | for |
//! |---|---|
//! | [`Store`] | transactions, and the events in them |
//! | [`RelayStore`] | the relay and its lease |
//! | [`InboxStore`] | the inbox, the attempt log, and the versions of entities |
//! | [`QueueStore`] | subscriptions and dead letters |
//! | [`RuntimeStore`] | processes, schedules and maintenance |
//!
//! The database's clock computes all times, so the methods take durations and not instants. Only the periods of
//! schedules are instants.

mod attempts;
mod backlog;
mod begin_rule;
mod budget;
mod field_values;
mod held;
mod inbox;
mod inbox_writer;
mod jobs;
mod lease;
mod loss;
mod message_key;
mod preparation;
mod process_status;
mod processes;
mod publishing;
mod queue_writer;
mod queues;
mod relay;
mod runtime;
mod sagas;
mod schedules;
mod service_record;
mod statement;
mod subscriptions;
mod timers;
mod unit_of_work;
mod versions;

pub use self::{
    attempts::{AttemptEnd, AttemptLog, Charge, OpenAttempt, OperatorRequest, RetryNote},
    backlog::{Backlog, Leader},
    held::{
        HeldFilter, HeldFrom, HeldReason, HeldRow, HeldSummary, HoldMove, PassedHeld,
        UnknownHeldReason,
    },
    inbox::{Aborted, CallFailure, EarlyEnd, HandledAges, InboxStore, PruneCursor, PruneProgress},
    inbox_writer::InboxWriter,
    lease::Lease,
    loss::{Copies, DatabaseServer, KnownOrigins, Loss},
    message_key::{Identity, MessageKey, Recorded, in_source},
    preparation::{BeginOptions, Caller, Isolation, Preparation},
    process_status::{HandlerSample, LastReceived, ProcessStatus, RunningMessage, Sample},
    processes::{
        ConsumerDescription, HandlerDescription, Process, ProcessDescription, TargetDescription,
        this_host,
    },
    publishing::{BusTx, DEFAULT_TARGET, OpenTx, PoolKind, PublishTx, Store},
    queue_writer::{EncodedRow, QueueWriter, WriteOutcome},
    queues::{Announcement, EarlierLetter, LetterPlace, QueueStore},
    relay::{ReadQuery, RelayStore, SeqRuns, WatermarkProbe},
    runtime::RuntimeStore,
    sagas::{CanReadState, OpenSagas, SagaRows, Tracked},
    schedules::{PeriodState, StoredSchedule},
    service_record::{Installation, RecordedHandler, ServiceRecord, ServiceRecords},
    statement::{SqlStatement, SqlValue},
    subscriptions::{Move, SubjectRecord, Subscribed},
    timers::{Cancellation, SCHEDULE_PREFIX, TimerRef},
    unit_of_work::{Coverage, UnitOfWork},
    versions::{KindVersion, VersionRow, VersionTarget},
};
pub(crate) use self::{
    begin_rule::{BeginRule, CallerKind, InboxRowPlace},
    budget::{ConnectionBudget, ConnectionPermit, ConnectionShare, largest_share},
    field_values::FieldValues,
    preparation::Lender,
    publishing::{AnyTxGuard, TxGuard},
};
#[doc(hidden)]
pub use self::{
    jobs::{CheckpointClaim, CheckpointCounts, Interruption, SavedCheckpoint},
    runtime::OperatorState,
};
pub use crate::{
    component::Component,
    message::row::{ConfirmedRow, OutboxRecord, OutboxRow, RequestTracking},
};
