//! What core asks of a database: traits that a store adapter implements, each for one job.
//!
//! | to | implement |
//! |---|---|
//! | publish events | [`Store`] |
//! | start a runtime | [`ProcessStore`] |
//! | run a relay | [`LeaseStore`], [`RelayStore`] |
//! | run consumers | [`InboxStore`], [`AttemptStore`], [`SharedTransactionStore`], [`TombstoneStore`] |
//! | show what waits, replay dead events, and remember what operators do | [`AdminStore`], [`JournalStore`], [`ReplayStore`] |
//! | resend events that a stream has lost | [`ConfirmedStore`], optional |
//! | handle the messages of a key in their order | [`OrderedStore`] |
//! | apply the versions of an entity in their order | [`VersionStore`], if handlers need it |
//!
//! [`ConfirmedStore`] has defaults: for a store that cannot do this, write an empty `impl`.
//!
//! All times are computed by the database's clock; durations are passed, never instants.

mod admin;
mod attempts;
mod budget;
mod confirmed;
mod held;
mod inbox;
mod inbox_writer;
mod journal;
mod lease;
mod message_key;
mod ordering;
pub(crate) mod part;
mod processes;
mod publishing;
mod relay;
mod replays;
mod row;
mod shared_transaction;
mod tombstones;
mod versions;

pub(crate) use budget::{ConnectionBudget, ConnectionPermit, ConnectionShare, largest_share};
pub(crate) use message_key::in_source;
pub(crate) use publishing::{AnyTxGuard, TxGuard};
pub use {
    admin::{
        ActiveRelay, AdminStore, Backlog, ConsumerTrace, Handled, MessageTrace, WaitingMessage,
    },
    attempts::{AttemptEnd, AttemptLog, AttemptStart, AttemptStore, Charge},
    confirmed::ConfirmedStore,
    held::{HeldFilter, HeldFrom, HeldHead, HeldReason, HeldRow, HoldMove},
    inbox::{CallFailure, InboxStore, Pruned},
    inbox_writer::InboxWriter,
    journal::{ChangedLetter, JournalEntry, JournalStore},
    lease::{Lease, LeaseStore},
    message_key::{Identity, MessageKey, Recorded},
    ordering::OrderedStore,
    processes::{
        ConsumerDescription, HandlerDescription, Process, ProcessDescription, ProcessStore,
        TargetDescription, this_host,
    },
    publishing::{DEFAULT_TARGET, OpenTx, Pool, Store, UnitOfWork},
    relay::{ReadQuery, RelayStore, SeqRuns, WatermarkProbe},
    replays::{Replay, ReplayState, ReplayStore, ReplayedLetter},
    row::{OutboxRecord, OutboxRow, Settled},
    shared_transaction::SharedTransactionStore,
    tombstones::TombstoneStore,
    versions::VersionStore,
};
