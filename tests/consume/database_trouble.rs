//! The database answers, and cannot do the work. That is no fault of a message.

use std::time::Duration;

use outbox::{
    Bus, Consumer,
    admin::{Action, Component},
};
use outbox_tests::{Database, Operate, TestDatabase, chain, eventually, program, test_on};
use sea_orm::ConnectionTrait;

use super::{
    cell::{Cell, Mode},
    job_service::{Step, jobs, sql},
    world::World,
};
use crate::support::{server::Server, shop::DEADLINE};

/// One attempt, so a failure that counts makes a dead letter.
fn impatient(mode: Mode) -> Consumer {
    mode.consumer()
        .options(|options| options.timeout(Duration::from_secs(2)).max_attempts(1))
}

/// Waits until job 1 has failed twice, ends the trouble, and expects the effect.
async fn outlast(world: &World, end: impl Future<Output = ()>) {
    let running = world.start_on_real_clock(impatient(world.cell.mode)).await;
    world.publish(&jobs(1, |_| Vec::new())).await;
    eventually("a third call", DEADLINE, async || world.probe.calls() >= 3).await;
    end.await;
    world.await_effects(1).await;
    running.stop().await.unwrap();
    world.assert_result([1], &[]).await;
    assert!(world.probe.attempts(1).iter().all(|attempt| *attempt == 1));
}

async fn lock_effects_and_outlast(world: &World) {
    let migration = world.db.connect(1).await;
    let lock = match world.cell.database {
        Database::Postgres => "BEGIN; LOCK TABLE effects",
        _ => "LOCK TABLES effects WRITE",
    };
    migration.execute_unprepared(lock).await.unwrap();
    outlast(world, async { migration.close().await.unwrap() }).await;
}

async fn a_locked_table_uses_no_attempt(database: Database) {
    for mode in [Mode::Plain, Mode::WithoutTransaction] {
        lock_effects_and_outlast(&World::open(Cell::of(mode, database)).await).await;
    }
}
test_on!(a_locked_table_uses_no_attempt: postgres, mariadb, mysql);

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_uses_no_attempt() {
    let world = World::open(Cell::of(Mode::Plain, Database::Postgres)).await;
    world
        .run(
            "CREATE FUNCTION full_disk() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE disk_full; END $$; \
             CREATE TRIGGER full_disk BEFORE INSERT ON effects EXECUTE FUNCTION full_disk()",
        )
        .await;
    outlast(&world, world.run("DROP TRIGGER full_disk ON effects")).await;
}

/// The open connections stay read-only. The role's setting exempts only new ones.
#[tokio::test(flavor = "multi_thread")]
async fn connections_that_turn_read_only_are_replaced() {
    let (_server, db) = Server::start(Database::Postgres).await;
    let world = World::on(Cell::of(Mode::Plain, Database::Postgres), db).await;
    let runtime = world
        .real_clock_bus()
        .runtime()
        .consumer(impatient(Mode::Plain));
    let running = world
        .start_as_it_is(runtime.state(world.probe.clone()))
        .await;
    let all = jobs(20, |_| Vec::new());
    let publish = async |jobs: &[_]| {
        let bus = Bus::new("shop", world.db.connect(1).await);
        let tx = bus.begin().await.unwrap();
        for job in jobs {
            bus.publish(&tx, job).await.unwrap();
        }
        tx.commit().await.unwrap();
    };
    publish(&all[..10]).await;
    world.await_effects(10).await;

    world
        .run("ALTER ROLE postgres SET default_transaction_read_only = off")
        .await;
    world
        .run("ALTER SYSTEM SET default_transaction_read_only = on")
        .await;
    world.run("SELECT pg_reload_conf()").await;
    let is_read_only =
        "pg_settings WHERE name = 'default_transaction_read_only' AND setting = 'on'";
    eventually("the failover", DEADLINE, async || {
        world.count(is_read_only).await == 1
    })
    .await;
    // Idle connections are closed after some seconds, so steady traffic keeps them open.
    for job in &all[10..] {
        publish(std::slice::from_ref(job)).await;
        world.await_effects(job.number).await;
    }
    running.stop().await.unwrap();
    world.assert_result(1..=20, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handlers_own_read_only_error_uses_an_attempt() {
    let world = World::open(Cell::of(Mode::Plain, Database::Postgres)).await;
    let running = world.start_consumer(impatient(Mode::Plain)).await;
    let read_only = || vec![sql("SET TRANSACTION READ ONLY")];
    world.publish(&jobs(1, |_| read_only())).await;
    world.finish(running, [], &["out-of-attempts"]).await;
    assert_eq!(world.probe.calls(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_text_outside_the_encoding_stops_nothing() {
    let (_server, db) = Server::start(Database::Postgres).await;
    let create =
        "CREATE DATABASE western ENCODING 'WIN1252' LC_COLLATE 'C' LC_CTYPE 'C' TEMPLATE template0";
    db.connection.execute_unprepared(create).await.unwrap();
    let url = format!("{}/western", db.url.rsplit_once('/').unwrap().0);
    let db = TestDatabase::on(Database::Postgres, url).await;
    let world = World::on(Cell::of(Mode::Plain, Database::Postgres), db).await;

    let running = world.start_consumer(impatient(Mode::Plain)).await;
    let failing = |number| {
        Vec::from_iter((number <= 10).then(|| Step::FailWith("Łódź is closed".to_owned())))
    };
    world.publish(&jobs(12, failing)).await;
    world
        .until("the end", async || world.is_settled().await)
        .await;
    running.stop().await.unwrap();
    world
        .assert_result([11, 12], &["out-of-attempts"; 10])
        .await;
    assert!(
        world.dead_letters().await[0]
            .error
            .ends_with("??d? is closed")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sequence_that_starts_again_gives_the_servers_error() {
    let world = World::open(Cell::of(Mode::Plain, Database::Postgres)).await;
    world.start().await.stop().await.unwrap();
    let worker = || Component::Consumer("worker".to_owned());
    world.admin().act(Action::Pause(worker())).await.unwrap();
    world
        .run("ALTER TABLE outbox_audit_log ALTER COLUMN id RESTART")
        .await;
    let error = chain(
        &world
            .admin()
            .act(Action::Resume(worker()))
            .await
            .unwrap_err(),
    );
    assert!(
        error.contains("outbox_audit_log_pkey") && !error.contains("busy"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn another_search_path_gets_true_advice() {
    let world = World::open(Cell::of(Mode::Plain, Database::Postgres)).await;
    let tx = world.bus.begin().await.unwrap();
    tx.execute_unprepared("SET LOCAL search_path = tenant")
        .await
        .unwrap();
    let error = world
        .bus
        .publish(&tx, &jobs(1, |_| Vec::new())[0])
        .await
        .unwrap_err();
    assert!(chain(&error).contains(".schema(..)"), "{error:?}");
}

async fn a_galera_cluster_is_refused(database: Database) {
    let provider = program("galera", "libgalera_smm.so");
    let options = format!(
        "gmcast.listen_addr=tcp://127.0.0.1:{};gcache.size=1M",
        outbox_tests::free_port()
    );
    let settings = [
        ("wsrep-on", "ON"),
        ("wsrep-provider", provider.to_str().unwrap()),
        ("wsrep-provider-options", &options),
        ("wsrep-cluster-address", "gcomm://"),
        ("wsrep-node-address", "127.0.0.1"),
        ("binlog-format", "ROW"),
    ];
    let (_server, db) = Server::start_with(database, &settings).await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let error = chain(&bus.runtime().start().await.unwrap_err());
    assert!(error.contains("Galera"), "{error}");
}
test_on!(a_galera_cluster_is_refused: mariadb);

/// The proxy delays the answer, so the request is dropped while its statement is prepared.
async fn a_request_that_is_dropped_during_a_prepare_leaves_its_connection_usable(
    database: Database,
) {
    let world = World::open(Cell::of(Mode::Plain, database)).await;
    let proxy = outbox_tests::Proxy::start(&world.db.url).await;
    let job = &jobs(1, |_| Vec::new())[0];
    // `publish` takes up to three round trips before it prepares the INSERT. Each wait ends in another one.
    for millis in (50..500).step_by(100) {
        let db = outbox_tests::connect(&proxy.through(&world.db.url), 1)
            .await
            .unwrap();
        let bus = Bus::new("shop", db.clone());
        let tx = bus.begin().await.unwrap();
        proxy.delay(Duration::from_millis(50));
        let _ = tokio::time::timeout(Duration::from_millis(millis), bus.publish(&tx, job)).await;
        proxy.delay(Duration::ZERO);
        drop(tx);

        let next = async {
            let tx = bus.begin().await.unwrap();
            bus.publish(&tx, job).await.unwrap();
            tx.commit().await.unwrap();
        };
        tokio::time::timeout(Duration::from_secs(20), next)
            .await
            .expect("the pool's only connection");
    }
    assert_eq!(world.count("outbox_event").await, 5);
}
test_on!(a_request_that_is_dropped_during_a_prepare_leaves_its_connection_usable: mariadb, mysql);
