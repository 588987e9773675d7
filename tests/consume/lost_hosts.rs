//! A process freezes for ever while its handlers have open transactions. No test ends a connection.

use std::time::Duration;

use outbox::{Bus, Consumer, SeaOrm};
use outbox_tests::{Child, Database, eventually, test_on};
use sea_orm::{ConnectionTrait, TransactionTrait};

use super::{
    cell::{Cell, Mode, on_servers},
    child::{serve_if_spawned, spawn},
    job_service::{Step, jobs, sql},
    world::World,
};
use crate::support::shop::{DEADLINE, numbers};

/// So many jobs hang in the frozen process. In the other modes, one call can have them all.
const fn frozen_jobs(cell: Cell) -> i64 {
    match cell.mode {
        Mode::Batch | Mode::Shared => 1,
        _ => 10,
    }
}

/// Freezes a process in which the first jobs hang.
async fn freeze_in_handlers(world: &World) -> Child {
    let count = frozen_jobs(world.cell);
    world.publish(&jobs(count, |_| vec![Step::Hang])).await;
    let process = spawn(world);
    process
        .line_with(&format!("{count} running"), DEADLINE)
        .await;
    process.freeze();
    world.probe.repair();
    process
}

/// One attempt, so a failure that counts makes a dead letter.
fn consumer(cell: Cell, timeout: Duration) -> Consumer {
    let consumer = cell.consumer().ack_wait(Duration::from_secs(1));
    consumer.options(move |options| options.timeout(timeout).max_attempts(1))
}

async fn other_messages_pass_a_frozen_process(cell: Cell) {
    let consumer = || consumer(cell, Duration::from_hours(1));
    serve_if_spawned(cell, [consumer()]).await;
    let world = World::open(cell).await;
    let _frozen = freeze_in_handlers(&world).await;

    let other = world.start_on_real_clock(consumer()).await;
    let frozen = frozen_jobs(cell);
    eventually("a wait for each inbox row", DEADLINE, async || {
        world
            .count("outbox_attempt WHERE last_error IS NOT NULL")
            .await
            == frozen
    })
    .await;
    world
        .publish(&jobs(frozen + 50, |_| Vec::new())[frozen as usize..])
        .await;
    world.await_effects(50).await;

    let report = other.health().report();
    let advises_pause = report
        .problems
        .iter()
        .any(|it| it.code() == "handlers-failing");
    assert!(!advises_pause, "{report:?}");
    other.stop().await.unwrap();
    assert_eq!(
        world.probe.calls(),
        50,
        "no effect outside the database is repeated"
    );
    world.assert_result(frozen + 1..=frozen + 50, &[]).await;
}
on_servers!(other_messages_pass_a_frozen_process:
    database = Database Plain,
    jetstream = JetStream Plain,
    ordered = JetStream Ordered,
    without_tx = Database WithoutTransaction,
    #[cfg(feature = "rabbitmq")] rabbitmq = RabbitMq Plain,
);

async fn the_messages_of_a_frozen_process_follow_without_an_attempt(cell: Cell) {
    let consumer = || consumer(cell, Duration::from_secs(8));
    serve_if_spawned(cell, [consumer()]).await;
    let world = World::open(cell).await;
    let _frozen = freeze_in_handlers(&world).await;

    let other = world.start_on_real_clock(consumer()).await;
    world.await_effects(frozen_jobs(cell)).await;
    other.stop().await.unwrap();
    world.assert_result(1..=frozen_jobs(cell), &[]).await;
}
on_servers!(the_messages_of_a_frozen_process_follow_without_an_attempt:
    database = Database Plain,
    jetstream = JetStream Plain,
    ordered = Database Ordered,
    batch = Database Batch,
    shared = JetStream Shared,
    without_tx = JetStream WithoutTransaction,
);

async fn the_idle_limit_of_a_handler_follows_the_default_time_out(database: Database) {
    let world = World::open(Cell::of(Mode::Plain, database)).await;
    let seconds = match database {
        Database::Postgres => {
            "setting::bigint / 1000 FROM pg_settings WHERE name = 'idle_in_transaction_session_timeout'"
        }
        _ => "@@SESSION.wait_timeout",
    };
    let record = || {
        vec![sql(&format!(
            "INSERT INTO effects (number) SELECT {seconds}"
        ))]
    };
    let running = world.start().await;
    world.publish(&jobs(1, |_| record())).await;
    world.await_effects(2).await;
    running.stop().await.unwrap();
    assert_eq!(world.effects().await, [1, 65]);
}
test_on!(the_idle_limit_of_a_handler_follows_the_default_time_out: postgres, mariadb, mysql);

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_keeps_a_shorter_idle_limit_of_the_server() {
    let world = World::open(Cell::of(Mode::Plain, Database::Postgres)).await;
    let shorten = "DO $$ BEGIN EXECUTE format(\
        'ALTER DATABASE %I SET idle_in_transaction_session_timeout = ''41s''', current_database()); END $$";
    let db = world.db.connect(1).await;
    db.execute_unprepared(shorten).await.unwrap();
    let record = "INSERT INTO effects (number) \
        SELECT setting::bigint / 1000 FROM pg_settings WHERE name = 'idle_in_transaction_session_timeout'";
    let running = world.start().await;
    world.publish(&jobs(1, |_| vec![sql(record)])).await;
    world.await_effects(2).await;
    running.stop().await.unwrap();
    assert_eq!(world.effects().await, [1, 41]);
}

async fn no_idle_limit_stays_on_a_shared_connection(database: Database) {
    const CONNECTIONS: u32 = 4;

    let world = World::open(Cell::of(Mode::Plain, database)).await;
    let db = world.db.connect(CONNECTIONS).await;
    let setting = match database {
        Database::Postgres => {
            "SELECT setting::bigint AS number FROM pg_settings WHERE name = 'idle_in_transaction_session_timeout'"
        }
        _ => "SELECT CAST(@@SESSION.wait_timeout AS SIGNED) AS number",
    };
    let usual = numbers(&db, setting).await;
    let store = SeaOrm::builder(db.clone())
        .share_connections()
        .build()
        .unwrap();
    let runtime = Bus::new("shop", store)
        .runtime()
        .consumer(consumer(world.cell, Duration::from_secs(2)));
    let running = world.start_runtime(runtime).await;

    // A rollback, a time-out, and commits.
    let steps = |number| match number {
        1 => vec![Step::Reject],
        2 => vec![Step::Hang],
        _ => Vec::new(),
    };
    world.publish(&jobs(40, steps)).await;
    let handled = eventually("the end of all messages", DEADLINE, async || {
        world.dead_letters().await.len() == 2 && world.effects().await.len() == 38
    });
    // outbox's other transactions reset the limit, too. So the application looks at each connection that becomes free.
    let application = async {
        loop {
            assert_eq!(numbers(&db, setting).await, usual);
        }
    };
    tokio::select! {
        _ = handled => {}
        () = application => {}
    }
    running.stop().await.unwrap();

    let mut all = Vec::new();
    for _ in 0..CONNECTIONS {
        let tx = db.begin().await.unwrap();
        tx.execute_unprepared("SELECT 1").await.unwrap();
        let row = tx
            .query_one_raw(sea_orm::Statement::from_string(
                db.get_database_backend(),
                setting,
            ))
            .await;
        assert_eq!(
            [row.unwrap().unwrap().try_get::<i64>("", "number").unwrap()],
            *usual
        );
        all.push(tx);
    }
}
test_on!(no_idle_limit_stays_on_a_shared_connection: postgres, mariadb, mysql);

async fn a_handler_that_blocks_beyond_the_idle_limit_uses_an_attempt(database: Database) {
    let world = World::open(Cell::of(Mode::Plain, database)).await;
    let consumer = Mode::Plain
        .consumer()
        .options(|it| it.timeout(Duration::from_secs(1)).max_attempts(1));
    let running = world.start_on_real_clock(consumer).await;
    let blocking = || vec![sql("SELECT 1"), Step::BlockThread(Duration::from_secs(8))];
    world.publish(&jobs(1, |_| blocking())).await;
    eventually("the dead letter", DEADLINE, async || {
        world.dead_letters().await.len() == 1
    })
    .await;
    running.stop().await.unwrap();
    world.assert_result([], &["out-of-attempts"]).await;
    assert_eq!(world.probe.calls(), 1);
}
test_on!(a_handler_that_blocks_beyond_the_idle_limit_uses_an_attempt: postgres, mariadb, mysql);
