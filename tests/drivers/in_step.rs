//! No connection gives a statement the answer to an earlier one, however a transaction ends.

use std::{
    any::Any,
    future::poll_fn,
    pin::pin,
    sync::{Arc, Mutex},
    task::Poll,
    time::Duration,
};

use fastrand::Rng;
use futures_util::{StreamExt, future::LocalBoxFuture};
use outbox::{
    AnyTransaction, BoxError, Bus, Consumer, Context, HandlerError, State,
    error::{StoreError, StoreErrorKind},
    handler, handlers,
    testing::Test,
};
use outbox_tests::{
    Database, PgBouncer, TestDatabase, chain, eventually, of_database, on_every_database, seed,
};
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, Statement, TransactionTrait,
};
use sqlx::{Acquire, Executor, PgConnection, Postgres};

use super::support::{Placed, assert_dead, effect, effects, open, place, start};
use crate::support::shop::{DEADLINE, numbers};

const MESSAGES: i64 = 60;
const ROWS: &str = "WITH RECURSIVE t (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM t WHERE n < 200) SELECT n FROM t";

/// Runs `work`, and drops it when it waits for the `nth` time. Returns `None` then.
async fn until_await<T>(mut nth: usize, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    poll_fn(|cx| match work.as_mut().poll(cx) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending => {
            nth -= 1;
            if nth == 0 {
                Poll::Ready(None)
            } else {
                Poll::Pending
            }
        }
    })
    .await
}

/// The random choices of one transaction.
struct Script {
    rng: Rng,
    operations_left: usize,
}

impl Script {
    fn new(number: i64) -> Self {
        let mut rng = Rng::with_seed(seed() as u64 * 10_000 + number as u64);
        let operations_left = rng.usize(1..4);
        Self {
            rng,
            operations_left,
        }
    }

    fn next_operation(&mut self) -> Option<Rng> {
        self.operations_left = self.operations_left.checked_sub(1)?;
        Some(self.rng.fork())
    }

    /// Runs an operation to its end or to a random await. Returns or ignores its error.
    async fn run(
        &mut self,
        operation: impl Future<Output = Result<(), BoxError>>,
    ) -> Result<(), BoxError> {
        // A driver that is out of step can wait forever, and then the time-out is the cancellation.
        let operation = tokio::time::timeout(Duration::from_millis(300), operation);
        match until_await(self.rng.usize(1..7), operation).await {
            Some(Ok(Ok(()))) => Ok(()),
            _ if self.rng.bool() => Ok(()),
            Some(Ok(error)) => error,
            _ => Err("the operation was cancelled".into()),
        }
    }
}

/// Returns a statement that no connection has prepared yet.
fn unprepared(rng: &mut Rng) -> String {
    format!("SELECT number, {} FROM effects", rng.u32(..))
}

async fn copy(connection: &mut PgConnection, mut rng: Rng) -> Result<(), BoxError> {
    if rng.bool() {
        let sql = format!("COPY ({ROWS}) TO STDOUT");
        let rows = connection.copy_out_raw(&sql).await?;
        rows.take(rng.choice([0, 1, 200, 201]).unwrap())
            .count()
            .await;
        return Ok(());
    }
    let mut copy = connection.copy_in_raw("COPY scratch FROM STDIN").await?;
    let line = rng.choice(["1\n", "one\n"]).unwrap();
    copy.send(line.as_bytes()).await?;
    match rng.u8(..3) {
        0 => drop(copy.finish().await?),
        1 => copy.abort("enough").await?,
        _ => return Err("a bad line".into()),
    }
    Ok(())
}

async fn statement_operation(tx: &impl ConnectionTrait, mut rng: Rng) -> Result<(), BoxError> {
    let statement = |sql| Statement::from_sql_and_values(tx.get_database_backend(), sql, []);
    match rng.u8(..4) {
        0 => drop(tx.query_all_raw(statement(unprepared(&mut rng))).await?),
        1 => drop(tx.query_one_raw(statement(ROWS.to_owned())).await?),
        2 => tx
            .execute_unprepared("SELECT * FROM missing")
            .await
            .map(drop)?,
        _ => tx.execute_unprepared(ROWS).await.map(drop)?,
    }
    Ok(())
}

async fn sea_orm_operation(
    tx: &(impl ConnectionTrait + TransactionTrait<Transaction = DatabaseTransaction>),
    mut rng: Rng,
) -> Result<(), BoxError> {
    if rng.u8(..5) > 0 {
        return statement_operation(tx, rng).await;
    }
    let nested = tx.begin().await?;
    let query = Statement::from_sql_and_values(tx.get_database_backend(), unprepared(&mut rng), []);
    nested.query_all_raw(query).await?;
    if rng.bool() {
        nested.commit().await?;
    }
    Ok(())
}

/// The numbers of the messages whose handler got another statement's answer.
type Misread = Arc<Mutex<Vec<i64>>>;

/// Returns the script of a handler. Only that of the first delivery has operations, so that the message is handled in the end.
fn script_of(order: &Placed, seen: &Mutex<Vec<i64>>) -> Script {
    let mut seen = seen.lock().unwrap();
    let mut script = Script::new(order.number);
    if seen.contains(&order.number) {
        script.operations_left = 0;
    }
    seen.push(order.number);
    script
}

#[derive(Clone, Default)]
struct Calls {
    seen: Arc<Mutex<Vec<i64>>>,
    misread: Misread,
}

/// Writes the effect of `order`, and returns the script of this delivery.
async fn write_effect(
    order: &Placed,
    tx: &impl ConnectionTrait,
    calls: &Calls,
) -> Result<Script, BoxError> {
    let done = tx.execute_unprepared(&effect(order.number).0).await?;
    if done.rows_affected() != 1 {
        calls.misread.lock().unwrap().push(order.number);
    }
    Ok(script_of(order, &calls.seen))
}

#[handler(consumer = "sea-orm")]
async fn with_sea_orm(
    order: Placed,
    tx: &DatabaseTransaction,
    calls: State<Calls>,
) -> Result<(), BoxError> {
    let mut script = write_effect(&order, tx, &calls).await?;
    while let Some(rng) = script.next_operation() {
        script.run(sea_orm_operation(tx, rng)).await?;
    }
    Ok(())
}

#[handler(consumer = "any-transaction")]
async fn with_any_transaction(
    order: Placed,
    tx: &AnyTransaction,
    calls: State<Calls>,
) -> Result<(), BoxError> {
    let mut script = write_effect(&order, tx, &calls).await?;
    while let Some(rng) = script.next_operation() {
        script.run(statement_operation(tx, rng)).await?;
    }
    Ok(())
}

/// Writes the effect `number`, runs random operations, and commits. Returns `None` if the transaction is dropped.
type Writer = fn(Bus, i64) -> LocalBoxFuture<'static, Option<Result<(), StoreError>>>;

const WRITE_WITH_SEA_ORM: Writer = |bus, number| {
    Box::pin(async move {
        let tx = bus.begin().await.unwrap();
        let done = tx.execute_unprepared(&effect(number).0).await.unwrap();
        assert_eq!(done.rows_affected(), 1, "the answer to writer {number}");
        let mut script = Script::new(number);
        let is_lent = script.rng.bool();
        while let Some(rng) = script.next_operation() {
            if is_lent {
                script.run(sea_orm_operation(&*tx, rng)).await.ok()?;
            } else {
                script.run(sea_orm_operation(&tx, rng)).await.ok()?;
            }
        }
        Some(tx.commit().await)
    })
};

mod of_sqlx {
    outbox_tests::per_database! {
        use super::super::*;

        async fn operation(connection: &mut DbConnection, mut rng: Rng) -> Result<(), BoxError> {
            if let Some(postgres) = (&mut *connection as &mut (dyn Any + Send)).downcast_mut::<PgConnection>()
                && rng.bool()
            {
                return copy(postgres, rng).await;
            }
            match rng.u8(..4) {
                0 => drop(sqlx::query(sqlx::AssertSqlSafe(unprepared(&mut rng))).fetch_all(connection).await?),
                1 => drop(sqlx::query(ROWS).fetch(connection).take(rng.usize(..3)).count().await),
                2 => connection.execute("SELECT * FROM missing").await.map(drop)?,
                _ => connection.execute(ROWS).await.map(drop)?,
            }
            Ok(())
        }

        async fn run(connection: &mut DbConnection, mut script: Script) -> Result<(), BoxError> {
            while let Some(mut rng) = script.next_operation() {
                let maybe_nested = async {
                    if rng.u8(..4) > 0 {
                        return operation(connection, rng).await;
                    }
                    let mut nested = connection.begin().await?;
                    operation(&mut nested, rng).await?;
                    Ok(nested.commit().await?)
                };
                script.run(maybe_nested).await?;
            }
            Ok(())
        }

        async fn answers_its_own_query(connection: &mut DbConnection, number: i64) -> bool {
            let query = sqlx::AssertSqlSafe(format!("SELECT '{number}'"));
            let answer = sqlx::query_scalar::<_, String>(query).fetch_all(connection).await;
            answer.is_ok_and(|answer| answer == [number.to_string()])
        }

        #[handler(consumer = "sqlx")]
        async fn with_sqlx(order: Placed, connection: &mut DbConnection, calls: State<Calls>) -> Result<(), BoxError> {
            if !answers_its_own_query(connection, order.number).await {
                calls.misread.lock().unwrap().push(order.number);
            }
            connection.execute(effect(order.number)).await?;
            run(connection, script_of(&order, &calls.seen)).await
        }

        pub(crate) fn consumer() -> Consumer {
            handlers![with_sqlx]
        }

        pub(crate) fn writer() -> Writer {
            |bus, number| Box::pin(async move {
                let mut tx = bus.begin_sqlx::<Db>().await.unwrap();
                assert!(answers_its_own_query(&mut tx, number).await, "the answer to writer {number}");
                tx.execute(effect(number)).await.unwrap();
                run(&mut tx, Script::new(number)).await.ok()?;
                Some(tx.commit().await)
            })
        }

        /// Takes all connections of the application's pool, so that no rollback is still running.
        pub(crate) async fn assert_pool_is_in_step(bus: &Bus) {
            let pool = bus.sqlx_pool::<Db>().unwrap();
            let mut taken = Vec::new();
            for number in 0..pool.options().get_max_connections() {
                let mut connection = tokio::time::timeout(DEADLINE, pool.acquire()).await.unwrap().unwrap();
                assert!(answers_its_own_query(&mut connection, number.into()).await);
                assert!(!sqlx::Connection::is_in_transaction(&*connection));
                taken.push(connection);
            }
        }
    }
}

async fn open_with_scratch(db: &TestDatabase, pool: DatabaseConnection) -> Test {
    let create = format!(
        "{}; CREATE TABLE scratch (n BIGINT)",
        super::support::CREATE_EFFECTS
    );
    db.connection.execute_unprepared(&create).await.unwrap();
    Test::new(pool).await.unwrap()
}

async fn assert_handlers_have_their_effects(db: &TestDatabase, consumer: Consumer) {
    let test = open_with_scratch(db, db.connection.clone()).await;
    let calls = Calls::default();
    let runtime = test.bus().runtime().state(calls.clone()).consumer(consumer);
    let running = runtime.start().await.unwrap();
    place(test.bus(), 1..=MESSAGES).await;
    // One call can be too short on MySQL, where each connection whose driver hangs takes a second to close.
    eventually("the end of all messages", DEADLINE, async || {
        test.settle().await
    })
    .await;
    running.stop().await.unwrap();

    assert_eq!(*calls.misread.lock().unwrap(), [0; 0], "seed {}", seed());
    let mut ended = effects(&db.connection).await;
    for letter in test.dead_letters().await.unwrap() {
        assert!(
            letter.error.contains("of a nested transaction"),
            "{letter:#?}"
        );
        ended.push(letter.key.unwrap().parse().unwrap());
    }
    ended.sort_unstable();
    assert_eq!(
        ended,
        Vec::from_iter(1..=MESSAGES),
        "one effect or a letter"
    );
}

async fn assert_commits_tell_the_truth(db: &TestDatabase, writer: Writer) {
    let test = open_with_scratch(db, db.connect(2).await).await;
    let mut committed = Vec::new();
    let mut unknown = Vec::new();
    for number in 1..=MESSAGES {
        match writer(test.bus().clone(), number).await {
            Some(Ok(())) => committed.push(number),
            Some(Err(error)) if error.kind() == StoreErrorKind::CommitUnknown => {
                unknown.push(number)
            }
            _ => {}
        }
    }
    of_database!(db.kind, of_sqlx, assert_pool_is_in_step(test.bus()).await);
    let mut saved = effects(&db.connection).await;
    saved.retain(|number| !unknown.contains(number));
    assert_eq!(saved, committed, "seed {}", seed());
}

on_every_database! {
    async fn handlers_of_sqlx_that_end_at_a_random_await_have_one_effect(db: TestDatabase) {
        assert_handlers_have_their_effects(&db, of_database!(db.kind, of_sqlx, consumer())).await;
    }

    async fn handlers_of_sea_orm_that_end_at_a_random_await_have_one_effect(db: TestDatabase) {
        assert_handlers_have_their_effects(&db, handlers![with_sea_orm]).await;
    }

    async fn handlers_with_any_transaction_that_end_at_a_random_await_have_one_effect(db: TestDatabase) {
        assert_handlers_have_their_effects(&db, handlers![with_any_transaction]).await;
    }

    async fn writers_of_sqlx_that_end_at_a_random_await_spoil_no_connection(db: TestDatabase) {
        assert_commits_tell_the_truth(&db, of_database!(db.kind, of_sqlx, writer())).await;
    }

    async fn writers_of_sea_orm_that_end_at_a_random_await_spoil_no_connection(db: TestDatabase) {
        assert_commits_tell_the_truth(&db, WRITE_WITH_SEA_ORM).await;
    }

    async fn a_cancelled_nested_begin_lets_no_later_statement_of_a_writer_commit(db: TestDatabase) {
        let test = open(&db).await;
        // A fast server can answer before the first await, and the begin then succeeds.
        let tx = loop {
            let tx = test.bus().begin().await.unwrap();
            tx.begin().await.unwrap().commit().await.unwrap();
            if until_await(1, tx.begin()).await.is_none() {
                break tx;
            }
        };
        let refused = tx.execute_unprepared(&effect(1).0).await.unwrap_err();
        assert!(refused.to_string().contains("of a nested transaction"), "{refused}");
        assert!(chain(&tx.commit().await.unwrap_err()).contains("of a nested transaction"));
        assert_eq!(effects(&db.connection).await, [0; 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_behind_pgbouncer_that_end_at_a_random_await_have_one_effect() {
    let server = outbox_tests::Postgres::start().await;
    let pooler = PgBouncer::start(server.port()).await;
    let url = pooler.server().create_database().await;
    let db = TestDatabase::on(Database::Postgres, url).await;
    assert_handlers_have_their_effects(&db, handlers![with_any_transaction]).await;
}

const IMPORT: i64 = 0;

/// Imports a file with a bad line, or else saves the balance of the order's account.
#[handler(consumer = "books")]
async fn import_or_book(
    order: Placed,
    tx: &mut sqlx::Transaction<'_, Postgres>,
) -> Result<(), HandlerError> {
    if order.number == IMPORT {
        let mut copy = tx.copy_in_raw("COPY effects FROM STDIN").await?;
        for line in ["1", "one"] {
            let number: i64 = line.parse().map_err(HandlerError::reject)?;
            copy.send(format!("{number}\n").into_bytes()).await?;
        }
        copy.finish().await?;
    }
    let query = sqlx::query_scalar("SELECT $1::bigint * 100").bind(order.number);
    let balance: Option<i64> = query.fetch_optional(&mut **tx).await?;
    tx.execute(effect(balance.unwrap_or(-1))).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_line_in_a_copy_fails_only_its_own_message() {
    let db = Database::Postgres.fresh().await;
    let test = open(&db).await;
    let running = start(&test, [handlers![import_or_book]]).await;
    for number in [1, IMPORT, 2, 3, 4] {
        place(test.bus(), [number]).await;
        test.settle().await.unwrap();
    }
    assert_eq!(effects(&db.connection).await, [100, 200, 300, 400]);
    assert_dead(&test, "invalid digit").await;
    running.stop().await.unwrap();
}

#[handler(consumer = "books")]
async fn skip_optional_work(
    order: Placed,
    connection: &mut PgConnection,
    _: Context,
) -> Result<(), BoxError> {
    // A fast server can answer before the first await, and the begin then succeeds.
    while until_await(1, connection.begin()).await.is_some() {}
    connection.execute(effect(order.number)).await?;
    Ok(())
}

/// Also leaves the connection out of step, so that the rollback cannot ask the server.
#[handler(consumer = "books")]
async fn skip_work_and_abandon_a_copy(
    order: Placed,
    connection: &mut PgConnection,
    cx: Context,
) -> Result<(), BoxError> {
    while until_await(1, connection.begin()).await.is_some() {}
    connection.execute(effect(order.number)).await?;
    drop(connection.copy_in_raw("COPY effects FROM STDIN").await?);
    Err(format!("attempt {} has a bad line", cx.attempt()).into())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_letter_of_a_cancelled_nested_begin_names_that_cause() {
    assert_blames_the_nested_begin(handlers![skip_optional_work]).await;
    assert_blames_the_nested_begin(handlers![skip_work_and_abandon_a_copy]).await;
}

async fn assert_blames_the_nested_begin(consumer: Consumer) {
    let db = Database::Postgres.fresh().await;
    let test = open(&db).await;
    let running = start(&test, [consumer]).await;
    place(test.bus(), [1]).await;
    test.settle().await.unwrap();
    assert_dead(&test, "the `begin` of a nested transaction was cancelled").await;
    assert!(
        !test.dead_letters().await.unwrap()[0]
            .error
            .contains("COMMIT")
    );
    let count = numbers(&db.connection, "SELECT COUNT(*) AS number FROM effects").await;
    assert!(count[0] <= 1, "the handler is not retried");
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn no_event_commits_alone_after_a_cancelled_nested_begin_of_sqlx() {
    let db = Database::Postgres.fresh().await;
    let test = open(&db).await;
    let mut tx = test.bus().begin_sqlx::<Postgres>().await.unwrap();
    while until_await(1, (&mut *tx).begin()).await.is_some() {}
    let refused = test.bus().publish(&mut tx, &Placed { number: 1 }).await;
    assert!(chain(&refused.unwrap_err()).contains("of a nested transaction"));
    assert!(chain(&tx.commit().await.unwrap_err()).contains("can have committed alone"));
}
