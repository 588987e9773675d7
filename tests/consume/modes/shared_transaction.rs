//! A handler has the same result in a shared transaction as alone.

use std::time::Duration;

use outbox::{BoxError, MayRepeat, handler, handlers};
use outbox_tests::{Database, test_on};
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, Statement, TransactionTrait,
};

use crate::consume::{
    cell::{Cell, Mode},
    job_service::{Job, Step, jobs, third_has},
    world::World,
};

async fn an_optional_step_waits_for_a_locked_row(database: Database) {
    const ADD: &str = "UPDATE mails SET number = number + 1";
    let world = World::open(Cell::of(Mode::Shared, database)).await;
    world.run("INSERT INTO mails (number) VALUES (0)").await;
    world
        .publish(&third_has(5, &Step::OptionalSql(ADD.to_owned())))
        .await;
    let lock = world.db.connection.begin().await.unwrap();
    lock.execute_unprepared(ADD).await.unwrap();
    let running = world.start().await;
    world
        .until("the step", async || !world.probe.attempts(3).is_empty())
        .await;
    // The lock lasts longer than any limit of a shared transaction.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    if database == Database::Postgres {
        world.until_effects(4).await;
    }
    lock.commit().await.unwrap();
    world.finish(running, 1..=5, &[]).await;
    assert_eq!(world.count("mails WHERE number = 2").await, 1);
}

test_on!(an_optional_step_waits_for_a_locked_row: postgres, mariadb, mysql);

/// Each handler locks one row, so none could meet a deadlock alone. Two shared transactions lock both in opposite orders.
async fn an_optional_step_sees_no_deadlock_of_shared_transactions(database: Database) {
    let world = World::open(Cell::of(Mode::Shared, database)).await;
    world
        .run("INSERT INTO mails (id, number) VALUES (1, 0), (2, 0)")
        .await;
    let jobs = jobs(16, |number| {
        let row = 1 + (number + (number - 1) / 8) % 2;
        let add = format!("UPDATE mails SET number = number + 1 WHERE id = {row}");
        vec![
            Step::OptionalSql(add),
            Step::Sleep(Duration::from_millis(200)),
        ]
    });
    world.publish(&jobs).await;
    world.finish(world.start().await, 1..=16, &[]).await;
    assert_eq!(world.count("mails WHERE number = 8").await, 2);
}

test_on!(an_optional_step_sees_no_deadlock_of_shared_transactions: postgres, mariadb, mysql);

/// The transaction commits after the first slow call. The inbox rows of the others must not be in it.
async fn slow_handlers_run_once(database: Database) {
    let world = World::open(Cell::of(Mode::Shared, database)).await;
    world
        .publish(&jobs(3, |_| vec![Step::Sleep(Duration::from_secs(1))]))
        .await;
    world.finish(world.start().await, 1..=3, &[]).await;
    assert_eq!(world.probe.calls(), 3);
}

test_on!(slow_handlers_run_once: postgres, mysql, sqlite);

/// The first handler reads the table. Then a row changes, and the second handler must see that.
async fn a_handler_does_not_read_the_snapshot_of_an_earlier_one(database: Database) {
    #[handler(consumer = "worker")]
    async fn copy(
        job: Job,
        tx: &DatabaseTransaction,
        db: MayRepeat<DatabaseConnection>,
    ) -> Result<(), BoxError> {
        let read = format!("SELECT number FROM mails WHERE id = {}", job.number);
        let row = tx
            .query_one_raw(Statement::from_string(tx.get_database_backend(), read))
            .await?;
        let number: i64 = row.ok_or("no row")?.try_get_by_index(0)?;
        tx.execute_unprepared(&format!("INSERT INTO effects (number) VALUES ({number})"))
            .await?;
        if job.number == 1 {
            db.execute_unprepared("UPDATE mails SET number = 2 WHERE id = 2")
                .await?;
        }
        Ok(())
    }
    let world = World::open(Cell::of(Mode::Shared, database)).await;
    world
        .run("INSERT INTO mails (id, number) VALUES (1, 1), (2, 0)")
        .await;
    world.publish(&jobs(2, |_| vec![])).await;
    let consumer = handlers![copy].messages_per_transaction(8).concurrency(1);
    let runtime = world.bus.runtime().state(world.db.connection.clone());
    world
        .settle(&world.start_runtime(runtime.consumer(consumer)).await)
        .await;
    assert_eq!(world.effects().await, [1, 2]);
}

test_on!(a_handler_does_not_read_the_snapshot_of_an_earlier_one: postgres, mariadb, mysql);
