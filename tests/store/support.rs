//! Helpers of the store's tests.

use std::time::Duration;

use outbox::{
    AnyTransaction, SeaOrm,
    error::StoreError,
    store::{Clock, ManualClock},
};
use outbox_core::store::{
    ConfirmedRow, HeldFilter, HeldFrom, HeldReason, HeldRow, HeldSummary, HoldMove, InboxStore,
    InboxWriter, Lease, MessageKey, OpenAttempt, OutboxRecord, OutboxRow, PoolKind, PruneProgress,
    ReadQuery, Recorded, RelayStore, SeqRuns, Store,
};
use outbox_tests::TestDatabase;
use sea_orm::{ConnectionTrait, DatabaseConnection, Statement};
use uuid::Uuid;

pub const TARGET: &str = "default";
pub const MINUTE: Duration = Duration::from_secs(60);

/// A store with its tables.
pub async fn store(db: &TestDatabase) -> SeaOrm {
    migrated(SeaOrm::new(db.connection.clone())).await
}

/// A store whose time stands still.
pub async fn store_with_clock(db: &TestDatabase) -> (SeaOrm, ManualClock) {
    let clock = ManualClock::default();
    let store = SeaOrm::builder(db.connection.clone()).clock(Clock::Manual(clock.clone()));
    (migrated(store.build().expect("a store")).await, clock)
}

pub async fn migrated(store: SeaOrm) -> SeaOrm {
    store.migrate().await.expect("migrate");
    store.check_schema().await.expect("the schema is right");
    store
}

/// The inbox, for tests in which only a message's id matters.
pub trait ById {
    /// Whether each is new.
    async fn record_ids(
        &self,
        tx: &AnyTransaction,
        consumer: &str,
        ids: &[Uuid],
    ) -> Result<Vec<bool>, StoreError>;
    async fn begin_recorded_ids(
        &self,
        consumer: &str,
        ids: &[Uuid],
    ) -> Result<(AnyTransaction, Vec<bool>), StoreError>;
    async fn is_recorded(&self, consumer: &str, id: Uuid) -> Result<bool, StoreError>;
    /// Records a new start.
    async fn start(&self, consumer: &str, id: Uuid, isolated: bool) -> Result<(), StoreError>;
    /// One step of pruning for consumer `a`, from the beginning. Returns how many rows it has deleted.
    async fn prune_some(&self, age: Duration, limit: u32) -> Result<u64, StoreError>;
}

/// Returns the transaction of SeaORM inside `tx`.
pub fn of_sea_orm(tx: &AnyTransaction) -> &sea_orm::DatabaseTransaction {
    let wanted = std::any::TypeId::of::<sea_orm::DatabaseTransaction>();
    let lent = <SeaOrm as outbox::store::Store>::lend(tx, wanted);
    lent.and_then(|tx| tx.downcast_ref())
        .expect("a transaction of SeaORM")
}

/// Records messages in a new transaction, and commits it.
pub async fn record_all(store: &SeaOrm, consumer: &str, keys: &[MessageKey]) -> Vec<Recorded> {
    let writer = InboxWriter::new(consumer);
    let (tx, recorded) = store.begin_recorded(&writer, keys).await.expect("begin");
    store.commit_recorded(tx, &writer).await.expect("commit");
    recorded
}

pub fn key(id: &Uuid) -> MessageKey {
    MessageKey::new(*id, "test", "test", b"{}")
}

pub fn new(recorded: &[Recorded]) -> Vec<bool> {
    let is_new = |recorded: &Recorded| *recorded == Recorded::New;
    recorded.iter().map(is_new).collect()
}

impl ById for SeaOrm {
    async fn record_ids(
        &self,
        tx: &AnyTransaction,
        consumer: &str,
        ids: &[Uuid],
    ) -> Result<Vec<bool>, StoreError> {
        let keys: Vec<_> = ids.iter().map(key).collect();
        Ok(new(&self
            .record(tx, &InboxWriter::new(consumer), &keys)
            .await?))
    }

    async fn begin_recorded_ids(
        &self,
        consumer: &str,
        ids: &[Uuid],
    ) -> Result<(AnyTransaction, Vec<bool>), StoreError> {
        let keys: Vec<_> = ids.iter().map(key).collect();
        let (tx, recorded) = self
            .begin_recorded(&InboxWriter::new(consumer), &keys)
            .await?;
        Ok((tx, new(&recorded)))
    }

    async fn is_recorded(&self, consumer: &str, id: Uuid) -> Result<bool, StoreError> {
        Ok(self.look_up(consumer, &[key(&id)]).await? != [Recorded::New])
    }

    async fn start(&self, consumer: &str, id: Uuid, isolated: bool) -> Result<(), StoreError> {
        let start = OpenAttempt {
            attempt_id: Uuid::now_v7(),
            first: false,
            isolated,
            exclusive_for: Duration::ZERO,
            copy_id: None,
            tenant: None,
        };
        assert!(self.open_attempt(consumer, id, &start).await?);
        Ok(())
    }

    async fn prune_some(&self, age: Duration, limit: u32) -> Result<u64, StoreError> {
        let mut pruned = PruneProgress::default();
        self.prune(&["a".to_owned()], age, limit, &mut pruned)
            .await?;
        Ok(pruned.rows)
    }
}

pub fn record(key: Option<&str>) -> OutboxRecord {
    let mut record = OutboxRecord::new(
        Uuid::now_v7(),
        "shop.placed",
        "shop.orders.placed",
        &b"{}"[..],
    );
    record.key = key.map(str::to_owned);
    record
}

pub fn payload(bytes: Vec<u8>) -> OutboxRecord {
    let mut record = record(None);
    record.payload = bytes.into();
    record
}

/// Commits `records` and returns them as rows.
pub async fn publish(store: &SeaOrm, records: &[OutboxRecord]) -> Vec<OutboxRow> {
    let tx = store.begin(PoolKind::User).await.expect("begin");
    store
        .insert((&tx).into(), TARGET, records)
        .await
        .expect("insert");
    store.commit(tx).await.expect("commit");
    let rows = read(store, everything()).await;
    let ids: Vec<_> = records.iter().map(|record| record.id).collect();
    rows.into_iter()
        .filter(|row| ids.contains(&row.id))
        .collect()
}

pub fn everything() -> ReadQuery {
    ReadQuery {
        low_watermark: 0,
        exclude: SeqRuns::default(),
        limit: 10_000,
        max_bytes: usize::MAX,
        all: false,
    }
}

pub async fn read(store: &SeaOrm, query: ReadQuery) -> Vec<OutboxRow> {
    store.read(TARGET, &query).await.expect("read")
}

pub async fn read_ids(store: &SeaOrm) -> Vec<Uuid> {
    read(store, everything())
        .await
        .iter()
        .map(|row| row.id)
        .collect()
}

pub fn confirmed_row(row: &OutboxRow) -> ConfirmedRow {
    ConfirmedRow {
        seq: row.seq,
        id: row.id,
        stream: "S".into(),
        stream_seq: 1,
    }
}

/// Takes the lease of the default target.
pub async fn lease(store: &SeaOrm) -> Lease {
    let owner = Uuid::new_v4();
    let length = Duration::from_secs(10);
    let taken = store.acquire(TARGET, owner, length).await;
    assert!(taken.expect("acquire"), "the lease is free");
    Lease {
        target: TARGET.to_owned(),
        owner,
        length,
        per_minute: 0,
        first_seq: 0,
    }
}

pub fn to_held(row: &OutboxRow, reason: HeldReason) -> HoldMove {
    let error = (reason == HeldReason::Retrying).then(|| "first".to_owned());
    HoldMove {
        seq: row.seq,
        id: row.id,
        reason,
        due_in: Duration::ZERO,
        attempts: 1,
        error,
    }
}

pub fn all_held() -> HeldFilter {
    HeldFilter {
        limit: 10_000,
        max_bytes: usize::MAX,
        ..HeldFilter::default()
    }
}

pub async fn held(store: &SeaOrm, filter: HeldFilter) -> Vec<HeldRow> {
    store.held(&filter).await.expect("read held rows")
}

/// The held rows that have a number.
pub async fn all_heads(store: &SeaOrm) -> Vec<HeldSummary> {
    let mut heads = Vec::new();
    for position in [HeldFrom::Number(0), HeldFrom::Key(String::new())] {
        heads.extend(
            store
                .held_from(TARGET, &position, 10_000)
                .await
                .expect("walk"),
        );
    }
    heads
}

/// The first column of the first row of `sql`, as an integer.
pub async fn number(db: &DatabaseConnection, sql: &str) -> i64 {
    let statement = Statement::from_string(db.get_database_backend(), sql);
    let row = db
        .query_one_raw(statement)
        .await
        .expect(sql)
        .expect("a row");
    row.try_get_by_index::<i64>(0)
        .or_else(|_| row.try_get_by_index::<i32>(0).map(i64::from))
        .expect("a number")
}

pub async fn run(db: &impl ConnectionTrait, sql: &str) {
    db.execute_unprepared(sql)
        .await
        .unwrap_or_else(|error| panic!("{sql}: {error}"));
}

/// Waits until a statement that begins with `words` waits for a lock. MySQL shows such a wait only for an ALTER.
pub async fn until_waiting(db: &TestDatabase, words: &str) {
    let statements = if db.kind.speaks_mysql() {
        "information_schema.processlist WHERE db = DATABASE() AND (info NOT LIKE 'ALTER%' OR state LIKE 'Waiting%') AND info"
    } else {
        "pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock' AND query"
    };
    let sql = format!("SELECT COUNT(*) FROM {statements} LIKE '{words}%'");
    outbox_tests::eventually(words, MINUTE, async || {
        number(&db.connection, &sql).await > 0
    })
    .await;
}
