//! Implements [`Store`], the trait that each process needs: transactions, writing events, and checks of the database.

use std::{
    any::{Any, TypeId},
    error::Error,
    time::Duration,
};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use outbox_core::{
    error::{StoreError, StoreErrorKind},
    store::{
        BusTx, Cancellation, MessageKey, OpenTx, OutboxRecord, OutboxRow, PoolKind, SqlStatement,
        Store, TimerRef, Tracked,
    },
    tenant,
};
use sea_orm::DatabaseTransaction;
use uuid::Uuid;

use super::{
    caller_transaction::CallerTransaction,
    cancellation, insert,
    owners::Owners,
    requests,
    timers::{EarlierEvent, Timers},
    writer::Writer,
};
use crate::{
    db::{
        dialect::sql,
        driver::{AnyTransaction, SqlLibrary},
        error::{self, failed, overdue, refused},
        guard,
        last_statements::LastStatements,
    },
    notify::Notification,
    schema::migrate,
    store::SeaOrm,
};

const WRITE: &str = "write events";
const TRACK: &str = "write the row of a request";
const CANCEL: &str = "cancel a delayed event";

#[async_trait]
#[doc(hidden)]
impl Store for SeaOrm {
    type Tx = AnyTransaction;
    type Writer<'a> = Writer<'a>;

    fn lend(tx: &AnyTransaction, wanted: TypeId) -> Option<&(dyn Any + Send + Sync)> {
        tx.lend(wanted)
    }

    fn addresses(tx: &AnyTransaction) -> [usize; 2] {
        tx.addresses()
    }

    fn address(writer: &Writer<'_>) -> Option<usize> {
        Some(writer.address)
    }

    async fn has_inbox_row(
        &self,
        writer: Writer<'_>,
        inbox: &str,
        message: MessageKey,
    ) -> Result<bool, StoreError> {
        let select = sql!(
            "SELECT message_id FROM {self.tables().inbox} WHERE message_id IN (${message.id()}, ${message.id_in_source()}) \
             AND consumer = ${self.service.qualify(inbox)} AND fingerprint = ${message.fingerprint()} AND discarded = 0"
        );
        let look_up: BoxFuture<'_, _> = Box::pin(async {
            let tx = CallerTransaction {
                store: self,
                tx: writer.transaction(self, WRITE).await?,
                operation: WRITE,
            };
            tx.fetch(self.statement(select), |_| Ok(())).await
        });
        Ok(!self.within_timeout(WRITE, look_up).await?.is_empty())
    }

    fn notify(&self) {
        self.send_notification(Notification::Events, &[]);
    }

    async fn listen(&self, wake: impl Fn() + Send + Sync) -> ! {
        self.wake_on_events(wake).await
    }

    async fn insert(
        &self,
        writer: Writer<'_>,
        target: &str,
        records: &[OutboxRecord],
    ) -> Result<(), StoreError> {
        let checking = writer.for_insert(self, WRITE);
        let tx = self.within_timeout(WRITE, checking).await?;
        let owners = Owners::of(self, &writer, records);
        insert::insert_for(self, tx, &owners, target, records).await
    }

    async fn insert_returning(
        &self,
        writer: Writer<'_>,
        target: &str,
        record: &OutboxRecord,
    ) -> Result<Option<OutboxRow>, StoreError> {
        let insert = async {
            let tx = writer.for_insert(self, WRITE).await?;
            let owners = Owners::of(self, &writer, std::slice::from_ref(record));
            insert::insert_returning(self, tx, &owners, target, record).await
        };
        self.within_timeout(WRITE, insert).await
    }

    fn insert_statements(
        &self,
        targets: &[&str],
        record: &OutboxRecord,
    ) -> Result<Vec<SqlStatement>, StoreError> {
        insert::statements(self, targets, record)
    }

    async fn track_requests(
        &self,
        writer: Writer<'_>,
        records: &[OutboxRecord],
    ) -> Result<Tracked, StoreError> {
        let track: BoxFuture<'_, _> = Box::pin(async {
            let tx = CallerTransaction {
                store: self,
                tx: writer.transaction(self, TRACK).await?,
                operation: TRACK,
            };
            requests::track(tx, records).await
        });
        self.within_timeout(TRACK, track).await
    }

    async fn set_timer(
        &self,
        writer: Writer<'_>,
        targets: &[&str],
        record: &OutboxRecord,
    ) -> Result<(), StoreError> {
        let set: BoxFuture<'_, _> = Box::pin(async {
            let timers = Timers::new(self, writer.transaction(self, WRITE).await?);
            timers.set(targets, record, EarlierEvent::Cancel).await
        });
        self.within_timeout(WRITE, set).await.map(drop)
    }

    async fn cancel_timer(
        &self,
        writer: Writer<'_>,
        timer: &TimerRef,
        tenant: Option<&str>,
    ) -> Result<Cancellation, StoreError> {
        let cancel: BoxFuture<'_, _> = Box::pin(async {
            let timers = Timers::new(self, writer.transaction(self, CANCEL).await?);
            timers.cancel(timer, tenant.map(tenant::id)).await
        });
        self.within_timeout(CANCEL, cancel).await
    }

    async fn record_cancellation(
        &self,
        writer: Writer<'_>,
        id: Uuid,
        result: Cancellation,
        tenant: Option<&str>,
    ) -> Result<(), StoreError> {
        const OPERATION: &str = "cancel a message";
        let record: BoxFuture<'_, _> = Box::pin(async {
            let tx = CallerTransaction {
                store: self,
                tx: writer.transaction(self, OPERATION).await?,
                operation: OPERATION,
            };
            if !result.is_cancelled()
                && let Some(notify) = self.announce_cancellation()
            {
                tx.fetch(notify, |_| Ok(())).await?;
            }
            cancellation::record(tx, id, result, tenant.map(tenant::id)).await
        });
        self.within_timeout(OPERATION, record).await
    }

    async fn follow_cancellation(
        &self,
        writer: Writer<'_>,
        message: MessageKey,
    ) -> Result<Option<Uuid>, StoreError> {
        let follow: BoxFuture<'_, _> = Box::pin(async {
            let tx = CallerTransaction {
                store: self,
                tx: writer.transaction(self, WRITE).await?,
                operation: WRITE,
            };
            Timers::new(self, tx.tx).lock_id(message.id()).await?;
            cancellation::follow(tx, message).await
        });
        self.within_timeout(WRITE, follow).await
    }

    async fn begin(&self, pool: PoolKind) -> Result<AnyTransaction, StoreError> {
        if pool != PoolKind::Consumer {
            return self.begin_for_application(SqlLibrary::SeaOrm, None).await;
        }
        self.check_connection(guard::BEGIN)?;
        let tx = self.begin_handling(SqlLibrary::SeaOrm, None).await?.tx;
        let guarded = guard::set(tx, self.handling_guard());
        self.within_timeout(guard::BEGIN, guarded).await
    }

    async fn commit(&self, tx: AnyTransaction) -> Result<(), StoreError> {
        self.commit_guarded(tx, LastStatements::default()).await
    }

    async fn rollback(&self, tx: AnyTransaction) -> Result<(), StoreError> {
        self.roll_back(tx).await.map(drop)
    }

    async fn ping(&self) -> Result<u64, StoreError> {
        const TIMEOUT: Duration = Duration::from_secs(5);
        const OPERATION: &str = "reach the database";
        let connections = &self.connections;
        // The ping normally uses the connection that monitors the database for outages. With `share_connections` and on
        // SQLite there is no such connection, so the ping is an ordinary query.
        if connections.shared() || !self.dialect().has_server() {
            let answer = self.query(OPERATION, self.statement(sql!("SELECT 1")));
            return match tokio::time::timeout(TIMEOUT, answer).await {
                Ok(answer) => answer.map(|_| self.epoch()),
                Err(_) => Err(refused(
                    StoreErrorKind::Unavailable,
                    OPERATION,
                    "no answer within five seconds",
                )),
            };
        }
        let answer = connections.ping(TIMEOUT).await;
        answer.map_err(|error| failed(OPERATION, &error))
    }

    fn epoch(&self) -> u64 {
        self.connections.monitor.epoch()
    }

    fn classify(&self, error: &(dyn Error + 'static)) -> Option<StoreErrorKind> {
        self.connections.replace_if_outdated(error);
        error::classify(error)
    }

    fn targets(&self) -> Vec<String> {
        let targets = self.tables().outboxes();
        targets.map(|(target, _)| target.to_owned()).collect()
    }

    async fn check_schema(&self) -> Result<(), StoreError> {
        let connections = &self.connections;
        let check = migrate::check(self);
        let checked = connections
            .bounded(connections.acquire_timeout(), check)
            .await;
        checked.unwrap_or_else(|| Err(overdue("check the tables")))
    }
}

impl SeaOrm {
    /// Commits a transaction of the application that has the guard. `renumbering` follows the guard's release.
    pub(super) async fn commit_guarded(
        &self,
        tx: AnyTransaction,
        renumbering: LastStatements,
    ) -> Result<(), StoreError> {
        let statements = renumbering.after(guard::RELEASE);
        self.committed(guard::commit(&self.connections, tx, statements, None))
            .await
    }
}

impl OpenTx<SeaOrm> for DatabaseTransaction {
    fn for_bus(&self) -> Result<BusTx<'_, SeaOrm>, StoreError> {
        Ok(BusTx::unwatched(self.into()))
    }
}

impl OpenTx<SeaOrm> for AnyTransaction {
    fn for_bus(&self) -> Result<BusTx<'_, SeaOrm>, StoreError> {
        Ok(BusTx::unwatched(self.into()))
    }
}
