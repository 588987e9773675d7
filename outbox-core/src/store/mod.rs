//! The traits that a store adapter implements, each for one job.
//!
//! These traits have one implementation, in `outbox-seaorm`. They are outside semantic versioning: any release can change them.
//!
//! | to | implement |
//! |---|---|
//! | publish events | [`Store`] |
//! | start a runtime | [`ProcessStore`], [`ScheduleStore`] |
//! | run a relay | [`LeaseStore`], [`RelayStore`] |
//! | run consumers | [`InboxStore`], [`AttemptStore`], [`SharedTransactionStore`], [`TombstoneStore`] |
//! | show what waits, replay dead events, and remember what operators do | [`AdminStore`], [`AuditStore`], [`ReplayStore`], [`ExpiryStore`] |
//! | resend events that a stream has lost | [`ConfirmedStore`], optional |
//! | handle the messages of a key in their order | [`OrderedStore`] |
//! | apply the versions of an entity in their order | [`VersionStore`], if handlers need it |
//!
//! [`ConfirmedStore`] has defaults: for a store that cannot do this, write an empty `impl`.
//!
//! All times are computed by the database's clock; durations are passed, never instants. Only the periods of schedules are instants.

mod admin;
mod attempts;
mod audit;
mod budget;
mod confirmed;
mod expiry;
mod held;
mod inbox;
mod inbox_writer;
pub(crate) mod into_broker;
mod lease;
mod message_key;
mod ordering;
mod process_status;
mod processes;
mod publishing;
mod relay;
mod replays;
mod schedules;
mod shared_transaction;
mod timers;
mod tombstones;
mod versions;

pub use self::{
    admin::{
        AdminStore, Backlog, ConsumerTrace, DatabaseObstacles, Leader, LockWait, MessageTrace,
        RetryingMessage, Throughput, WaitingMessage,
    },
    attempts::{
        AttemptEnd, AttemptLog, AttemptStart, AttemptStore, Charge, OperatorRequest, RetryNote,
    },
    audit::{
        AuditEntry, AuditKey, AuditState, AuditStore, AuditedMessage, Backup, BackupKind,
        ChangeState, DiscardedBackup,
    },
    confirmed::ConfirmedStore,
    expiry::{Expiry, ExpiryStore},
    held::{HeldChange, HeldFilter, HeldFrom, HeldHead, HeldReason, HeldRow, HoldMove},
    inbox::{CallFailure, InboxStore, Pruned},
    inbox_writer::InboxWriter,
    lease::{Lease, LeaseStore},
    message_key::{Identity, MessageKey, Recorded},
    ordering::OrderedStore,
    process_status::{ProcessStatus, RunningMessage, Sample, SubjectTraffic},
    processes::{
        ConsumerDescription, HandlerDescription, Process, ProcessDescription, ProcessStore,
        TargetDescription, this_host,
    },
    publishing::{DEFAULT_TARGET, OpenTx, Pool, Store, UnitOfWork},
    relay::{ReadQuery, RelayStore, SeqRuns, WatermarkProbe},
    replays::{Replay, ReplayProgress, ReplayState, ReplayStore},
    schedules::{PeriodState, ScheduleStore, StoredSchedule},
    shared_transaction::SharedTransactionStore,
    timers::{Cancellation, SCHEDULE_PREFIX, TimerRef},
    tombstones::TombstoneStore,
    versions::VersionStore,
};
pub(crate) use self::{
    budget::{ConnectionBudget, ConnectionPermit, ConnectionShare, largest_share},
    message_key::in_source,
    publishing::{AnyTxGuard, TxGuard},
};
pub use crate::{
    component::Component,
    message::row::{OutboxRecord, OutboxRow, Settled},
};
