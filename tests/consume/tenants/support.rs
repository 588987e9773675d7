//! A service whose handlers run the SQL of their message, in each kind of transaction.

use outbox::{
    BoxError, Bus, BusBuilder, Consumer, Context, IntegrationEvent, PublishOptions, Running,
    Runtime, State, handler, handlers, with_tenant,
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, Statement};
use serde::{Deserialize, Serialize};
use sqlx::{AssertSqlSafe, PgConnection, Postgres, raw_sql};

use crate::consume::{
    cell::{Cell, Library},
    world::World,
};

/// `{tenant}` in the SQL stands for the tenant that the handler sees.
#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.statements.run", key = key)]
pub(super) struct Run {
    pub(super) key: i64,
    pub(super) sql: String,
}

impl Run {
    pub(super) fn new(sql: &str) -> Self {
        Self {
            key: 7,
            sql: sql.to_owned(),
        }
    }

    /// Writes the value of `expression` into the table `notes`.
    pub(super) fn note(expression: &str) -> Self {
        Self::new(&format!("INSERT INTO notes (note) VALUES ({expression})"))
    }

    fn sql(&self, cx: &Context) -> String {
        self.sql
            .replace("{tenant}", cx.tenant().unwrap_or("nobody"))
    }
}

#[handler(consumer = "at_once")]
async fn at_once(run: Run, tx: &DatabaseTransaction, cx: Context) -> Result<(), BoxError> {
    tx.execute_unprepared(&run.sql(&cx)).await?;
    Ok(())
}

#[handler(consumer = "late")]
async fn late(run: Run, cx: Context) -> Result<(), BoxError> {
    cx.begin().await?.execute_unprepared(&run.sql(&cx)).await?;
    Ok(())
}

#[handler(consumer = "chunks")]
async fn chunks(run: Run, bus: State<Bus>, cx: Context) -> Result<(), BoxError> {
    if cx.checkpoint::<u64>().await?.is_none() {
        let tx = bus.begin().await?;
        tx.execute_unprepared(&run.sql(&cx)).await?;
        cx.save_checkpoint(&tx, 1, &1_u64).await?;
        tx.commit().await?;
    }
    Ok(())
}

#[handler(consumer = "at_once")]
async fn sqlx_at_once(run: Run, tx: &mut PgConnection, cx: Context) -> Result<(), BoxError> {
    raw_sql(AssertSqlSafe(run.sql(&cx))).execute(tx).await?;
    Ok(())
}

#[handler(consumer = "late")]
async fn sqlx_late(run: Run, cx: Context) -> Result<(), BoxError> {
    let mut tx = cx.begin_sqlx::<Postgres>().await?;
    raw_sql(AssertSqlSafe(run.sql(&cx)))
        .execute(&mut **tx)
        .await?;
    Ok(())
}

#[handler(consumer = "chunks")]
async fn sqlx_chunks(run: Run, bus: State<Bus>, cx: Context) -> Result<(), BoxError> {
    if cx.checkpoint::<u64>().await?.is_none() {
        let mut tx = bus.begin_sqlx::<Postgres>().await?;
        raw_sql(AssertSqlSafe(run.sql(&cx)))
            .execute(&mut **tx)
            .await?;
        cx.save_checkpoint(&mut tx, 1, &1_u64).await?;
        tx.commit().await?;
    }
    Ok(())
}

/// A consumer with `tx`, one with `cx.begin()`, and one with a chunk.
pub(super) fn consumers(cell: Cell) -> [Consumer; 3] {
    match cell.library {
        Library::SeaOrm => [handlers![at_once], handlers![late], handlers![chunks]],
        Library::Sqlx => [
            handlers![sqlx_at_once],
            handlers![sqlx_late],
            handlers![sqlx_chunks],
        ],
    }
}

pub(super) fn consumer_with_tx(cell: Cell) -> Consumer {
    let [first, ..] = consumers(cell);
    first
}

impl World {
    /// Opens a world with the table `notes`, and with these settings of the bus.
    pub(super) async fn with_notes(
        cell: Cell,
        configure: impl FnOnce(BusBuilder) -> BusBuilder,
    ) -> Self {
        let mut world = Box::pin(Self::open(cell)).await;
        world.bus = configure(Bus::builder("shop", world.bus.store().clone())).build();
        world
            .run("CREATE TABLE notes (note VARCHAR(200) NOT NULL)")
            .await;
        world
    }

    pub(super) fn runtime_of(&self, consumers: impl IntoIterator<Item = Consumer>) -> Runtime {
        let runtime = self.bus.runtime().state(self.bus.clone());
        consumers.into_iter().fold(runtime, Runtime::consumer)
    }

    pub(super) async fn serve(&self, consumers: impl IntoIterator<Item = Consumer>) -> Running {
        self.start_as_it_is(self.runtime_of(consumers)).await
    }

    /// Publishes in a transaction of the cell's library.
    pub(super) async fn commit<E: IntegrationEvent>(
        &self,
        event: &E,
        options: PublishOptions,
    ) -> Result<(), BoxError> {
        if self.cell.library == Library::Sqlx {
            let mut tx = self.bus.begin_sqlx::<Postgres>().await?;
            self.bus.publish_with(&mut tx, event, options).await?;
            return Ok(tx.commit().await?);
        }
        let tx = self.bus.begin().await?;
        self.bus.publish_with(&tx, event, options).await?;
        Ok(tx.commit().await?)
    }

    pub(super) async fn commit_as<E: IntegrationEvent>(
        &self,
        tenant: &str,
        event: &E,
        options: PublishOptions,
    ) {
        Box::pin(with_tenant(tenant, || self.commit(event, options)))
            .await
            .unwrap();
    }

    /// Runs `run` in a transaction that `bus` begins for the application.
    pub(super) async fn execute_on(&self, bus: &Bus, run: Run) {
        if self.cell.library == Library::Sqlx {
            let mut tx = bus.begin_sqlx::<Postgres>().await.unwrap();
            raw_sql(AssertSqlSafe(run.sql))
                .execute(&mut **tx)
                .await
                .unwrap();
            return tx.commit().await.unwrap();
        }
        let tx = bus.begin().await.unwrap();
        tx.execute_unprepared(&run.sql).await.unwrap();
        tx.commit().await.unwrap();
    }

    /// Waits for as many notes as are expected, and compares them in the order of their texts.
    pub(super) async fn expect_notes(&self, expected: &[&str]) {
        let enough = async || self.count("notes").await >= expected.len() as i64;
        self.until(&format!("the notes {expected:?}"), enough).await;
        let db = &self.db.connection;
        let select = Statement::from_string(db.get_database_backend(), "SELECT note FROM notes");
        let rows = db.query_all_raw(select).await.unwrap();
        let mut notes = Vec::from_iter(
            rows.iter()
                .map(|row| row.try_get_by_index::<String>(0).unwrap()),
        );
        notes.sort();
        assert_eq!(notes, expected);
    }

    /// Works like [`expect_notes`](Self::expect_notes), and deletes the notes.
    pub(super) async fn take_notes(&self, expected: &[&str]) {
        self.expect_notes(expected).await;
        self.run("DELETE FROM notes").await;
    }
}

pub(super) async fn note(tx: &DatabaseTransaction, text: String) -> Result<(), BoxError> {
    tx.execute_unprepared(&Run::note(&format!("'{text}'")).sql)
        .await?;
    Ok(())
}
