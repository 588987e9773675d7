//! The connection budget of a process.

use std::time::Duration;

use futures_util::future::join_all;
use outbox::{Bus, SeaOrm, handlers};
use outbox_tests::{Database, Periods, Proxy, connect, eventually, set_periods, test_on};
use sea_orm::{ConnectOptions, ConnectionTrait, sqlx::postgres::PgListener};
use tokio::time::sleep;
use tower::timeout::TimeoutLayer;

use super::{
    cell::{Cell, Mode},
    job_service::{Mail, Step, jobs, send},
    world::{World, problems},
};
use crate::support::shop::DEADLINE;

const OURS: &str =
    "pg_stat_activity WHERE datname = current_database() AND application_name LIKE 'outbox %'";

async fn a_slow_consumer_leaves_a_connection_to_another(database: Database) {
    for mode in [Mode::Plain, Mode::WithoutTransaction] {
        let world = World::open(Cell::of(mode, database)).await;
        world.publish(&jobs(20, |_| vec![Step::Hang])).await;
        let slow = mode
            .consumer()
            .options(|options| options.timeout(2 * DEADLINE));
        let running = world
            .start_runtime(world.bus.runtime().consumer(slow).consumer(handlers![send]))
            .await;
        world
            .until("all that it can get", async || world.probe.running() >= 9)
            .await;
        world.publish(&[Mail(Duration::ZERO)]).await;
        world
            .until("the other consumer", async || {
                world.count("mails").await == 1
            })
            .await;
        let concurrency = running.health().report().consumers[0].concurrency;
        assert_eq!(concurrency, if mode == Mode::Plain { 9 } else { 16 });
        world.probe.repair();
        world.finish(running, 1..=20, &[]).await;
    }
}

test_on!(a_slow_consumer_leaves_a_connection_to_another: postgres, mysql);

/// 16 handlers share one connection. The last one waits for twice its time-out.
async fn waiting_for_a_connection_uses_no_time_of_the_handler(database: Database) {
    const TIMEOUT: Duration = Duration::from_secs(4);
    let consumers = [
        Mode::Plain.consumer().layer(TimeoutLayer::new(TIMEOUT)),
        Mode::WithoutTransaction.consumer(),
    ];
    join_all(consumers.map(async |consumer| {
        let mut world = World::open(Cell::of(Mode::Plain, database)).await;
        let store = SeaOrm::builder(world.db.connection.clone()).max_connections(3);
        world.bus = Bus::new("shop", store.build().unwrap());
        world
            .publish(&jobs(16, |_| vec![Step::Sleep(TIMEOUT / 8)]))
            .await;
        let consumer = consumer
            .concurrency(16)
            .options(|options| options.timeout(TIMEOUT).max_attempts(1));
        world
            .finish(world.start_consumer(consumer).await, 1..=16, &[])
            .await;
    }))
    .await;
}

test_on!(waiting_for_a_connection_uses_no_time_of_the_handler: postgres, sqlite);

/// After a burst, one process is idle, and the other handles a message every half second.
#[tokio::test(flavor = "multi_thread")]
async fn spare_connections_are_closed_within_a_minute() {
    // With short periods, a process is never idle.
    set_periods(|it| {
        *it = Periods {
            idle_connection: it.idle_connection,
            ..Periods::DEFAULT
        }
    });
    join_all([(false, 2), (true, 5)].map(async |(trickles, left)| {
        let world = World::open(Cell::of(Mode::Plain, Database::Postgres)).await;
        let jobs = jobs(200, |_| vec![Step::Hang]);
        world.publish(&jobs[..20]).await;
        let runtime = world.bus.runtime().state(world.probe.clone());
        let running = runtime
            .consumer(Mode::Plain.consumer())
            .start()
            .await
            .unwrap();
        eventually("a burst", DEADLINE, async || world.probe.running() == 10).await;
        assert!((12..=14).contains(&world.count(OURS).await));
        world.probe.repair();
        let mut later = jobs[20..].iter().filter(|_| trickles);
        eventually("few connections", Duration::from_secs(60), async || {
            let tx = world.bus.begin().await.unwrap();
            world.bus.publish_all(&tx, later.next()).await.unwrap();
            tx.commit().await.unwrap();
            sleep(Duration::from_millis(500)).await;
            world.count(OURS).await <= left
        })
        .await;
        running.stop().await.unwrap();
    }))
    .await;
}

async fn health_names_a_connection_limit_that_is_too_low(database: Database) {
    let world = World::open(Cell::of(Mode::Plain, database)).await;
    let name = format!("limited{}", fastrand::u32(..));
    let (create, limit) = match database {
        Database::Postgres => (
            format!(
                "CREATE ROLE {name} LOGIN CONNECTION LIMIT 16; GRANT ALL ON ALL TABLES IN SCHEMA public TO {name}"
            ),
            "`CONNECTION LIMIT` allows 16",
        ),
        _ => (
            format!("CREATE USER {name} WITH MAX_USER_CONNECTIONS 16; GRANT ALL ON * TO {name}"),
            "`max_user_connections` allows 16",
        ),
    };
    world.run(&create).await;
    let (scheme, _) = world.db.url.split_once(':').unwrap();
    let (_, address) = world.db.url.split_once('@').unwrap();
    let db = connect(&format!("{scheme}://{name}@{address}"), 5)
        .await
        .unwrap();
    let small = SeaOrm::builder(db.clone())
        .max_connections(6)
        .build()
        .unwrap();
    let problem = outbox_core::store::InboxStore::check_settings(&small)
        .await
        .unwrap();
    assert!(problem.is_none_or(|problem| !problem.contains(limit)));
    let running = Bus::new("shop", db).runtime().start().await.unwrap();
    let names_it = |problem: &String| problem.contains(limit) && problem.contains("can need 19");
    eventually("the problem", DEADLINE, async || {
        problems(&running).iter().any(names_it)
    })
    .await;
    running.stop().await.unwrap();
}

test_on!(health_names_a_connection_limit_that_is_too_low: postgres, mariadb, mysql);

#[tokio::test(flavor = "multi_thread")]
async fn a_service_needs_no_right_to_delete_from_the_audit_log() {
    use outbox_core::store::RuntimeStore;

    let db = Database::Postgres.fresh().await;
    Bus::new("shop", db.connection.clone())
        .migrate()
        .await
        .unwrap();
    let role = outbox_tests::unique("shop");
    let sql = format!(
        "CREATE ROLE {role} LOGIN; GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {role};
         REVOKE DELETE ON outbox_audit_log, outbox_audit_message FROM {role}"
    );
    db.connection.execute_unprepared(&sql).await.unwrap();
    let url = db.url.replace("postgres@", &format!("{role}@"));
    let bus = Bus::new("shop", connect(&url, 2).await.unwrap());
    let running = bus.runtime().start().await.unwrap();
    bus.admin()
        .run(
            outbox::admin::Action::Pause(outbox::admin::Component::Relay("default".to_owned())),
            "ann",
            "",
        )
        .await
        .unwrap();
    let age = "UPDATE outbox_audit_log SET at = '2001-01-01'";
    db.connection.execute_unprepared(age).await.unwrap();
    bus.store().prune_history().await.unwrap();
    assert_eq!(
        crate::support::shop::numbers(
            &db.connection,
            "SELECT COUNT(*) AS number FROM outbox_audit_log"
        )
        .await,
        [1]
    );
    running.stop().await.unwrap();
}

/// The owner of a table passes its policies, unless they are forced.
#[tokio::test(flavor = "multi_thread")]
async fn row_level_security_is_refused_at_the_start() {
    let db = Database::Postgres.fresh().await;
    let role = outbox_tests::unique("owner");
    let run = async |sql: &str| db.connection.execute_unprepared(sql).await.unwrap();
    run(&format!(
        "CREATE ROLE {role} LOGIN; GRANT ALL ON SCHEMA public TO {role}"
    ))
    .await;
    let url = db.url.replace("postgres@", &format!("{role}@"));
    let bus = Bus::new("shop", connect(&url, 2).await.unwrap());
    bus.migrate().await.unwrap();
    run("ALTER TABLE outbox_event ENABLE ROW LEVEL SECURITY").await;
    bus.check_schema().await.unwrap();
    run("ALTER TABLE outbox_event FORCE ROW LEVEL SECURITY").await;
    let error = format!("{:?}", bus.runtime().start().await.unwrap_err());
    assert!(
        error.contains("row-level security") && error.contains("outbox_event"),
        "{error}"
    );
}

/// A process commits 100 times while its first notification is still in flight.
#[tokio::test(flavor = "multi_thread")]
async fn notifications_do_not_pile_up() {
    let db = Database::Postgres.fresh().await;
    let proxy = Proxy::start(&db.url).await;
    let bus = Bus::new("shop", connect(&proxy.through(&db.url), 1).await.unwrap());
    let mut listener = PgListener::connect(&db.url).await.unwrap();
    listener.listen("outbox_events").await.unwrap();
    proxy.pause();
    for _ in 0..100 {
        bus.notify_relay();
        sleep(Duration::from_millis(6)).await;
    }
    proxy.restore().await;
    tokio::time::timeout(DEADLINE, listener.recv())
        .await
        .unwrap()
        .unwrap();
    // These statements wait for a connection behind the notifications.
    bus.migrate().await.unwrap();
    db.connection
        .execute_unprepared("NOTIFY outbox_events, 'end'")
        .await
        .unwrap();
    let mut notifications = 1;
    while listener.recv().await.unwrap().payload() != "end" {
        notifications += 1;
    }
    assert!(notifications <= 2, "{notifications}");
}

#[tokio::test(flavor = "multi_thread")]
async fn writers_on_sqlite_wait_beyond_the_busy_timeout() {
    let db = Database::Sqlite.fresh().await;
    let mut options = ConnectOptions::new(&db.url);
    options.max_connections(8);
    options.map_sqlx_sqlite_opts(|options| options.busy_timeout(Duration::from_millis(50)));
    let bus = Bus::new("shop", sea_orm::Database::connect(options).await.unwrap());
    join_all((0..8).map(async |_| {
        for _ in 0..2 {
            let tx = bus.begin().await.unwrap();
            sleep(Duration::from_millis(200)).await;
            tx.commit().await.unwrap();
        }
    }))
    .await;
}
