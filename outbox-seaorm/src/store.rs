//! Defines the store, and the state that its clones share.

use std::{
    collections::HashMap,
    fmt,
    ops::Deref,
    sync::{
        Arc, Once, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::{Lease, MessageKey},
};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use uuid::Uuid;

use crate::{
    db::{
        Db, batches::Batches, dialect::Fragment, error::refused, guard, opaque::Opaque,
        service::ServiceScope,
    },
    state::{
        appended::Appended, background::Background, handled_counts::HandledCounts,
        in_flight::InFlightToken, job_usage::JobUsage, notices::Notices, notifier::Notifier,
        poll_rate::PollRate, subscriptions::Subscriptions,
    },
};

#[cfg(feature = "replication")]
use crate::replication::Replication;

/// Stores events through SeaORM, in PostgreSQL, MySQL, MariaDB or SQLite.
///
/// Cheap to clone. All clones share their connections.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// # extern crate outbox_seaorm as outbox;
/// use outbox::SeaOrm;
///
/// let db = sea_orm::Database::connect("postgres://localhost/shop").await?;
/// let store = SeaOrm::new(db);
/// store.migrate().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct SeaOrm {
    pub(crate) inner: Opaque<Inner>,
    pub(crate) db: Arc<Db>,
}

/// Lets this crate use a `SeaOrm` wherever a `&Db` is expected. Users gain nothing from it, because `Db` has no public
/// method.
#[doc(hidden)]
impl Deref for SeaOrm {
    type Target = Db;

    fn deref(&self) -> &Db {
        &self.db
    }
}

/// Collects the rows of concurrent handlers, so that one statement on the inbox or the attempt log serves them all.
/// Each request gets `true` if the statement has succeeded for all rows.
pub(crate) type CoalescingQueue = Batches<CoalescedRequest, bool>;

/// A request in a [`CoalescingQueue`].
pub(crate) struct CoalescedRequest {
    /// The store that runs the statement. The queue cannot keep the store itself: the store owns the queue, so neither
    /// would ever be dropped.
    pub(crate) store: SeaOrm,
    pub(crate) row: CoalescedRow,
}

/// One message's values in a statement that runs for several messages at once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CoalescedRow {
    pub(crate) message_id: Uuid,
    /// For a statement on the inbox, the message's fingerprint. For a statement on the attempt log, the id of the
    /// attempt.
    pub(crate) token: Uuid,
    /// The `OpenAttempt::copy_id` of an attempt that opens.
    pub(crate) copy_id: Option<Uuid>,
    /// The tenant of an inbox row.
    pub(crate) tenant: Option<Uuid>,
}

impl CoalescedRow {
    /// Returns the values for a statement on the inbox.
    pub(crate) fn of(message: &MessageKey) -> Self {
        Self {
            message_id: message.id(),
            token: message.fingerprint(),
            copy_id: None,
            tenant: message.tenant(),
        }
    }
}

/// The kind of a lease's renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Renewal {
    /// The renewal only extends the lease.
    Plain,
    /// The renewal also adds one to `times_caught_up`. The holder transfers messages from a broker into a queue, and
    /// has found the broker empty.
    CaughtUp,
}

/// A request to renew a lease with [`Renewal::CaughtUp`]. Such requests are collected, so that one UPDATE renews many
/// leases.
pub(crate) struct CaughtUpLease {
    pub(crate) store: SeaOrm,
    pub(crate) lease: Lease,
}

/// The state that all clones of a store share, also those of different services.
pub(crate) struct Inner {
    /// Whether the server of the MySQL dialect is MariaDB. The first publish finds out.
    pub(crate) is_mariadb: OnceLock<bool>,
    pub(crate) installation: OnceCell<outbox_core::store::Installation>,
    pub(crate) message_retention: Duration,
    /// The number of rows that this process has moved to the held table. [`SeaOrm::plan_hint`] takes it for the table's
    /// size.
    pub(crate) held: AtomicU64,
    /// This process's subscriptions to the broker in the database.
    pub(crate) subscriptions: Subscriptions,
    pub(crate) notifier: Notifier,
    pub(crate) background: Background,
    pub(crate) poll_rate: PollRate,
    pub(crate) job_usage: JobUsage,
    /// The subjects of each service, as this process has last read them.
    pub(crate) last_subjects:
        parking_lot::RwLock<HashMap<String, Arc<outbox_core::store::SubjectRecord>>>,
    pub(crate) appended: Appended,
    /// Whether PostgreSQL has denied this role the functions that read its control file.
    pub(crate) lacks_control_file: std::sync::atomic::AtomicBool,
    pub(crate) notices: Notices,
    #[cfg(feature = "sagas")]
    pub(crate) reply_waiters: crate::state::reply_waiters::ReplyWaiters,
    /// The rows of concurrent handlers that wait to be combined into one statement. There is one queue per consumer and
    /// kind of statement.
    pub(crate) coalesced: Mutex<HashMap<String, CoalescingQueue>>,
    /// Collects the lease renewals of the transfers that have found their broker empty, so that one UPDATE renews them
    /// all.
    pub(crate) renewals: OnceLock<Batches<CaughtUpLease, bool>>,
    pub(crate) handled: Mutex<HandledCounts>,
    #[cfg(feature = "sagas")]
    pub(crate) sagas_pruned_at: Mutex<Option<tokio::time::Instant>>,
    #[cfg(feature = "replication")]
    pub(crate) replication: Replication,
    #[cfg(feature = "testing")]
    pub(crate) faults: crate::state::faults::Faults,
    #[cfg(feature = "testing")]
    pub(crate) temporary: OnceLock<crate::db::pools::temporary::TemporaryTables>,
    pub(crate) in_flight: InFlightToken,
    /// Makes sure that only one warning says that the processes together can exceed the server's connection limit.
    pub(crate) limit_warning: Once,
}

impl SeaOrm {
    /// Keeps a notice for the health report of this process.
    pub(crate) fn note(&self, notice: outbox_core::Problem) {
        self.inner.notices.add(self.service.name(), notice);
    }

    /// Returns whether the relay gets its rows by logical replication.
    pub(crate) fn has_replication(&self) -> bool {
        #[cfg(feature = "replication")]
        return self.inner.replication.source.is_some();
        #[cfg(not(feature = "replication"))]
        return false;
    }

    /// Returns an SQL comment that changes when the held table has grown a lot. PostgreSQL keeps one plan per statement
    /// text, so a query with this comment is then planned anew.
    ///
    /// A plan that was made for an almost empty held table would read the whole table for each key.
    pub(crate) fn plan_hint(&self) -> Fragment {
        let held = self.inner.held.load(Ordering::Relaxed);
        self.dialect().replan_comment(held)
    }

    /// Waits for `commit`, for at most the statement time-out. After a time-out, the COMMIT continues in the database,
    /// and the error says that its outcome is unknown.
    pub(crate) async fn committed(
        &self,
        commit: impl Future<Output = Result<(), StoreError>> + Send,
    ) -> Result<(), StoreError> {
        #[cfg(feature = "testing")]
        if self.inner.faults.fails_commit() {
            // The future owns the transaction, so dropping the future rolls back.
            drop(commit);
            let message = "a test lets this commit fail";
            return Err(refused(StoreErrorKind::Unavailable, guard::COMMIT, message));
        }
        let done = self.connections.bounded(Duration::ZERO, commit).await;
        done.unwrap_or_else(|| {
            let message = "no answer within the statement time-out";
            Err(refused(
                StoreErrorKind::CommitUnknown,
                guard::COMMIT,
                message,
            ))
        })
    }

    /// Returns a store that sees only the consumers, dead letters and audit log of this service. It shares the
    /// connections and the outboxes.
    pub(crate) fn for_service(&self, service: &str) -> Self {
        Self {
            inner: self.inner.clone(),
            db: Arc::new(Db {
                service: ServiceScope::new(service),
                ..Db::clone(self)
            }),
        }
    }
}

impl fmt::Debug for SeaOrm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SeaOrm")
            .field("service", &self.service.name())
            .field("backend", &self.dialect().backend())
            .field(
                "targets",
                &self
                    .tables()
                    .outboxes()
                    .map(|(target, _)| target)
                    .collect::<Vec<_>>(),
            )
            .finish_non_exhaustive()
    }
}
