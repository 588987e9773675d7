//! A handler cannot commit beside its inbox row by accident.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};

use outbox::{
    BoxError, Bus, Consumer, Context, IntegrationEvent, MayRepeat, State, handler, handlers,
    testing::Test,
};
use outbox_tests::{Database, TestDatabase, chain, on_every_database};
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction};
use serde::{Deserialize, Serialize};
use sqlx::{SqliteConnection, SqlitePool};

use crate::support::shop::numbers;

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed")]
struct Placed;

const EFFECT: &str = "INSERT INTO effects VALUES (1)";

#[derive(Clone, Default)]
struct Calls(Arc<AtomicU32>);

impl Calls {
    /// Fails the first call.
    fn count(&self) -> Result<(), BoxError> {
        match self.0.fetch_add(1, Ordering::SeqCst) {
            0 => Err("the mail server is busy".into()),
            _ => Ok(()),
        }
    }
}

/// A function of the service, which its routes call, too.
async fn reserve(bus: &Bus) -> Result<(), BoxError> {
    let tx = bus.begin().await?;
    tx.execute_unprepared(EFFECT).await?;
    Ok(tx.commit().await?)
}

#[handler(consumer = "stock")]
async fn by_accident(_: Placed, bus: State<Bus>, calls: State<Calls>) -> Result<(), BoxError> {
    let _ = reserve(&bus).await;
    calls.count()
}

#[handler(consumer = "stock")]
async fn on_purpose(_: Placed, bus: State<Bus>, calls: State<Calls>) -> Result<(), BoxError> {
    reserve(&bus.may_repeat()).await?;
    calls.count()
}

#[handler(consumer = "stock")]
async fn in_a_task(_: Placed, State(bus): State<Bus>, calls: State<Calls>) -> Result<(), BoxError> {
    tokio::spawn(async move { reserve(&bus).await }).await??;
    calls.count()
}

/// Commits two chunks, and then a transaction without a checkpoint.
#[handler(consumer = "stock")]
async fn long_job(
    _: Placed,
    bus: State<Bus>,
    calls: State<Calls>,
    cx: Context,
) -> Result<(), BoxError> {
    for chunk in cx.checkpoint::<u64>().await?.unwrap_or(0) + 1..=2 {
        let tx = bus.begin().await?;
        tx.execute_unprepared(EFFECT).await?;
        match chunk {
            1 => cx.save_checkpoint(&tx, chunk, &chunk).await?,
            _ => cx.save_checkpoint(&*tx, chunk, &chunk).await?,
        }
        tx.commit().await?;
    }
    let _ = reserve(&bus).await;
    calls.count()
}

/// What has happened to one message.
#[derive(Debug, PartialEq)]
struct Outcome {
    calls: u32,
    effects: i64,
    letters: usize,
}

/// Handles one message. The error of a letter must name the fix.
async fn handle(db: &TestDatabase, consumer: Consumer) -> Outcome {
    let create = "DROP TABLE IF EXISTS effects; CREATE TABLE effects (number BIGINT)";
    db.connection.execute_unprepared(create).await.unwrap();
    let test = Test::new(db.connection.clone()).await.unwrap();
    let bus = test.bus();
    let calls = Calls::default();
    let runtime = bus.runtime().state(bus.clone()).state(calls.clone());
    let running = runtime.consumer(consumer).start().await.unwrap();
    let tx = bus.begin().await.unwrap();
    bus.publish(&tx, &Placed).await.unwrap();
    tx.commit().await.unwrap();
    test.settle().await.unwrap();
    running.stop().await.unwrap();
    let letters = test.dead_letters().await.unwrap();
    assert!(
        letters
            .iter()
            .all(|letter| letter.error.contains("bus.may_repeat().begin()")),
        "{letters:#?}"
    );
    Outcome {
        calls: calls.0.load(Ordering::SeqCst),
        effects: numbers(&db.connection, "SELECT COUNT(*) AS number FROM effects").await[0],
        letters: letters.len(),
    }
}

on_every_database! {
    async fn a_second_transaction_in_a_handler_is_refused_before_its_first_effect(db: TestDatabase) {
        let refused = Outcome { calls: 1, effects: 0, letters: 1 };
        assert_eq!(handle(&db, handlers![by_accident]).await, refused);
        let only_the_chunks = Outcome { effects: 2, ..refused };
        assert_eq!(handle(&db, handlers![long_job]).await, only_the_chunks);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_transaction_is_allowed_where_its_writes_may_repeat() {
    let db = Database::Sqlite.fresh().await;
    for consumer in [
        handlers![on_purpose],
        handlers![in_a_task],
        handlers![by_accident].without_inbox(),
    ] {
        let repeated = Outcome {
            calls: 2,
            effects: 2,
            letters: 0,
        };
        assert_eq!(handle(&db, consumer).await, repeated);
    }
}

#[handler(consumer = "stock")]
async fn beside_sea_orm(
    _: Placed,
    _: &DatabaseTransaction,
    _: State<DatabaseConnection>,
) -> Result<(), BoxError> {
    Ok(())
}

#[handler(consumer = "stock")]
async fn beside_sqlx(
    _: Placed,
    _: &mut SqliteConnection,
    _: State<Arc<SqlitePool>>,
) -> Result<(), BoxError> {
    Ok(())
}

#[handler(consumer = "stock")]
async fn reads_beside(
    _: Placed,
    _: &DatabaseTransaction,
    _: MayRepeat<DatabaseConnection>,
) -> Result<(), BoxError> {
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pool_beside_a_handlers_transaction_is_refused_at_the_start() {
    let db = Database::Sqlite.fresh().await;
    let test = Test::new(db.connection.clone()).await.unwrap();
    let pool = Arc::new(db.connection.get_sqlite_connection_pool().clone());
    let runtime = || {
        test.bus()
            .runtime()
            .state(db.connection.clone())
            .state(Arc::clone(&pool))
    };
    for consumer in [handlers![beside_sea_orm], handlers![beside_sqlx]] {
        let error = chain(&runtime().consumer(consumer).start().await.unwrap_err());
        assert!(error.contains("take `MayRepeat<"), "{error}");
    }
    let running = runtime()
        .consumer(handlers![reads_beside])
        .start()
        .await
        .unwrap();
    running.stop().await.unwrap();
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Position {
    File { file: u64 },
    Line { file: u64, line: u64 },
}

/// The next attempt would read the checkpoint as a `File`, and repeat its lines.
#[handler(consumer = "stock")]
async fn ambiguous_job(
    _: Placed,
    bus: State<Bus>,
    calls: State<Calls>,
    cx: Context,
) -> Result<(), BoxError> {
    cx.checkpoint::<Position>().await?;
    let tx = bus.begin().await?;
    tx.execute_unprepared(EFFECT).await?;
    let position = Position::Line { file: 1, line: 2 };
    if cx.save_checkpoint(&tx, 2, &position).await.is_ok() {
        tx.commit().await?;
    }
    calls.count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chunk_with_a_checkpoint_that_changes_in_decoding_does_not_commit() {
    let db = Database::Sqlite.fresh().await;
    assert_eq!(handle(&db, handlers![ambiguous_job]).await.effects, 0);
}
