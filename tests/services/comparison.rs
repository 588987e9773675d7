//! A database loses commits, and its consumers get exactly the missing messages again.

use std::{process::Command, time::Duration};

use futures_util::StreamExt;
use outbox::{
    Consumer, HandlerError, JetStream, StreamSpec,
    admin::{Action, Component, Selection},
    handler, handlers,
};
use outbox_tests::{
    Database, NatsConfig, NatsServer, Postgres, PostgresConfig, ReplicatedPostgres, eventually,
    program, set_periods, test_on,
};
use rustix::process::{Pid, Signal, kill_process};
use sea_orm::ConnectionTrait;
use serde_json::{Value, json};

use super::{
    scene::{HELD, Scene, await_report, confirm_or_wait, pass_two_watches},
    support::{
        InvoiceSent, OrderPlaced, SOON, Service, column, confirm, count, database, execute,
        jetstream, remind, stop,
    },
};

const TABLES: [&str; 5] = [
    "mails",
    "outbox_inbox",
    "outbox_loss",
    "outbox_queue",
    "outbox_consumer",
];

/// Copies the tables of an idle consumer.
async fn back_up(scene: &Scene) {
    for table in TABLES {
        execute(
            &scene.db.connection,
            &format!("CREATE TABLE backup_{table} AS SELECT * FROM {table}"),
        )
        .await;
    }
}

/// The server keeps its run, and the tables keep their identity.
async fn restore(scene: &Scene) {
    let tx = sea_orm::TransactionTrait::begin(&scene.db.connection)
        .await
        .unwrap();
    for table in TABLES {
        execute(&tx, &format!("DELETE FROM {table}")).await;
        execute(
            &tx,
            &format!("INSERT INTO {table} SELECT * FROM backup_{table}"),
        )
        .await;
    }
    tx.commit().await.unwrap();
}

/// More messages are lost than one page of a comparison has. The inbox has forgotten the earlier ones.
async fn lose_and_return(scene: &mut Scene, consumer: impl Fn() -> Consumer, last: i64) {
    let running = scene.shop.start(consumer()).await;
    scene.place(0..5).await;
    scene.await_mails(0..5).await;
    scene.await_acknowledged(0).await;
    stop([running]).await;
    execute(&scene.db.connection, "DELETE FROM outbox_inbox").await;
    back_up(scene).await;
    let running = scene.shop.start(consumer()).await;
    scene.place(5..last).await;
    scene.await_mails(0..last).await;
    scene.await_acknowledged(0).await;
    stop([running]).await;
    restore(scene).await;

    let durables = scene.durables().await;
    scene.place(last..last + 3).await;
    scene.new_process().await;
    let running = scene.shop.start(consumer()).await;
    scene.await_mails(0..last + 3).await;
    await_report(&running, &format!("gets {} messages again", last - 5)).await;
    stop([running]).await;
    assert_eq!(scene.durables().await, durables);
}

async fn a_restore_delivers_only_the_missing_messages(kind: Database) {
    let mut scene = Scene::with(database(kind).await).await;
    lose_and_return(&mut scene, || handlers![confirm], 600).await;
}
test_on!(a_restore_delivers_only_the_missing_messages: postgres, mariadb, mysql, sqlite);

async fn lost_messages_come_before_later_ones_of_their_key(kind: Database) {
    let mut scene = Scene::with(database(kind).await).await;
    lose_and_return(&mut scene, || handlers![confirm].ordered(), 80).await;
    assert_eq!(scene.shop.mailed_by("mails").await, Vec::from_iter(0..83));
}
test_on!(lost_messages_come_before_later_ones_of_their_key: postgres, mariadb, mysql, sqlite);

#[tokio::test(flavor = "multi_thread")]
async fn a_comparison_needs_no_temporary_consumer() {
    let mut scene = Scene::with(database(Database::Postgres).await).await;
    let context = scene.nats.nats().jetstream().await;
    let mut config = context
        .get_stream("SHOP")
        .await
        .unwrap()
        .cached_info()
        .config
        .clone();
    config.max_consumers = 1;
    context.delete_stream("SHOP").await.unwrap();
    context.create_stream(config).await.unwrap();
    lose_and_return(&mut scene, || handlers![confirm], 100).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_without_the_functions_of_the_control_file_recovers() {
    let server = Postgres::start().await;
    let url = server.create_database().await;
    let admin = outbox_tests::connect(&url, 1).await.unwrap();
    execute(&admin, "CREATE ROLE app LOGIN; GRANT CREATE ON SCHEMA public TO app; \
        REVOKE EXECUTE ON FUNCTION pg_control_checkpoint(), pg_control_recovery(), pg_control_system() FROM PUBLIC").await;
    let mut scene = Scene::on(&url.replace("postgres@", "app@")).await;
    lose_and_return(&mut scene, || handlers![confirm].ordered(), 15).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_returns_the_older_messages_of_an_added_subject() {
    let mut scene = Scene::with(database(Database::Postgres).await).await;
    let running = scene.shop.start(handlers![confirm]).await;
    scene.web.publish(&[InvoiceSent { number: 0 }]).await;
    scene.place(1..3).await;
    scene.web.publish(&[InvoiceSent { number: 3 }]).await;
    scene.await_published().await;
    scene.await_mails(1..3).await;
    stop([running]).await;
    back_up(&scene).await;
    let running = scene.shop.start(handlers![confirm, remind]).await;
    scene.await_mails(0..4).await;
    scene.shop.await_drained("mails").await;
    pass_two_watches().await;
    stop([running]).await;
    restore(&scene).await;
    scene.new_process().await;
    let running = scene.shop.start(handlers![confirm, remind]).await;
    scene.await_mails(0..4).await;
    stop([running]).await;
}

/// Only the stream has the orders 20 to 39 afterwards, and they lie behind the ack floor.
async fn fail_over_behind_a_waiting_message(
    server: &mut ReplicatedPostgres,
) -> (Scene, outbox::Running) {
    let scene = Scene::on(server.url()).await;
    let running = scene.shop.start(handlers![confirm_or_wait]).await;
    let durables = scene.durables().await;
    scene.place(HELD..20).await;
    scene.await_mails(0..20).await;
    scene.shop.outside.await_calls(1).await;
    server.stop_replication().await;
    scene.place(20..40).await;
    scene.await_mails(0..40).await;
    scene.await_acknowledged(1).await;
    server.fail_over().await;
    scene.await_mails(0..40).await;
    await_report(&running, "gets 20 messages again").await;
    assert_eq!(scene.durables().await, durables);
    (scene, running)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_behind_a_waiting_message_loses_nothing() {
    let mut server = ReplicatedPostgres::start().await;
    let (scene, running) = Box::pin(fail_over_behind_a_waiting_message(&mut server)).await;
    stop([running]).await;
    assert_eq!(scene.shop.outside.calls(), ["delivery 1"]);
}

/// Only the publisher has the orders from 50 on. This fails on a loaded machine: some of the orders 40 to 49 do not return in time.
#[tokio::test(flavor = "multi_thread")]
async fn a_failover_and_a_power_failure_of_nats_lose_nothing() {
    let mut server = ReplicatedPostgres::start().await;
    let (scene, running) = Box::pin(fail_over_behind_a_waiting_message(&mut server)).await;
    server.add_standby().await;
    server.stop_replication().await;
    scene.place(40..50).await;
    scene.await_mails(0..50).await;
    scene.nats.await_written(r#""number":49"#).await;
    scene.nats.freeze();
    scene.nats.save();
    scene.nats.thaw();
    scene.place(50..60).await;
    scene.await_mails(0..60).await;
    scene.nats.kill();
    server.fail_over().await;
    scene.web.place(60..65).await;
    scene.nats.lose_since_saved().await;
    scene.await_mails(0..65).await;
    stop([running]).await;
    assert_eq!(scene.shop.outside.calls(), ["delivery 1"]);
}

/// The server recovers without a new start time.
#[tokio::test(flavor = "multi_thread")]
async fn effects_return_after_a_crash_of_one_server_process() {
    let config = PostgresConfig::default()
        .setting("wal_writer_delay", "10s")
        .setting("bgwriter_delay", "10s");
    let server = Postgres::start_with(config).await;
    let scene = Scene::on(&server.create_database().await).await;
    set_periods(|periods| periods.consumer_watch = Duration::from_secs(4));
    let running = scene.shop.start(handlers![confirm]).await;
    for sql in [
        "CHECKPOINT",
        "ALTER SYSTEM SET synchronous_commit = off",
        "SELECT pg_reload_conf()",
    ] {
        execute(&scene.db.connection, sql).await;
    }
    let victim = outbox_tests::connect(&scene.db.url, 1).await.unwrap();
    let pid = column::<i32>(&victim, "SELECT pg_backend_pid()").await[0];
    scene.place(0..10).await;
    scene.await_mails(0..10).await;
    scene.await_acknowledged(0).await;
    kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
    eventually("the recovery", SOON, async || {
        server.log_tail().contains("redo done")
    })
    .await;
    eventually("the effects", SOON, async || {
        let all = scene
            .db
            .connection
            .execute_unprepared("SELECT 1 / (COUNT(*) = 10)::int FROM mails")
            .await;
        all.map(drop)
    })
    .await;
    stop([running]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dump_that_is_put_back_under_a_running_service_loses_nothing() {
    let server = Postgres::start().await;
    let scene = Scene::on(&server.create_database().await).await;
    let ordered = handlers![confirm].named("letters").ordered();
    let running = scene
        .shop
        .try_start([handlers![confirm], ordered])
        .await
        .unwrap();
    let await_both = async |last: i64| {
        scene.await_mails(0..last).await;
        scene.shop.await_mails_of("letters", 0..last).await;
    };
    scene.place(0..10).await;
    await_both(10).await;
    let folder = outbox_tests::WorkDir::new("dump");
    let dump = folder.path().join("dump");
    let tool = |name: &str, args: &[&str]| {
        Command::new(program("postgres", name))
            .args(args)
            .args(["--dbname", &scene.db.url])
            .output()
            .unwrap()
    };
    assert!(
        tool(
            "pg_dump",
            &["--format=custom", "--file", dump.to_str().unwrap()]
        )
        .status
        .success()
    );
    scene.place(10..30).await;
    await_both(30).await;
    let durables = scene.durables().await;
    // The restore can lose a deadlock against the service.
    eventually("the restore", SOON, async || {
        tool(
            "pg_restore",
            &["--clean", "--single-transaction", dump.to_str().unwrap()],
        )
        .status
        .success()
    })
    .await;
    scene.place(30..35).await;
    await_both(35).await;
    assert_eq!(scene.shop.mailed_by("letters").await, Vec::from_iter(0..35));
    stop([running]).await;
    assert_eq!(scene.durables().await, durables);
}

async fn rows_that_are_put_back_under_a_running_service_lose_nothing(kind: Database) {
    let scene = Scene::with(database(kind).await).await;
    let running = scene.shop.start(handlers![confirm]).await;
    back_up(&scene).await;
    scene.place(0..10).await;
    scene.await_mails(0..10).await;
    pass_two_watches().await;
    restore(&scene).await;
    scene.await_mails(0..10).await;
    await_report(&running, "gets 10 messages again").await;
    stop([running]).await;
}
test_on!(rows_that_are_put_back_under_a_running_service_lose_nothing: postgres, mariadb, mysql);

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_an_operator_has_skipped_in_nats_are_handled() {
    let scene = Scene::with(database(Database::Postgres).await).await;
    let running = scene.shop.start(handlers![confirm]).await;
    scene.place(0..5).await;
    scene.await_mails(0..5).await;
    pass_two_watches().await;
    let mails = || Component::Consumer("mails".to_owned());
    scene.shop.operate(Action::Pause(mails())).await;
    eventually("the pause", SOON, async || {
        running.health().report().consumers[0].paused
    })
    .await;
    scene.place(5..25).await;
    let context = scene.nats.nats().jetstream().await;
    let reset: Result<Value, _> = context
        .request("CONSUMER.RESET.SHOP.shop_mails", &json!({ "seq": 26 }))
        .await;
    // Servers before 2.14 cannot skip messages.
    assert!(
        reset
            .as_ref()
            .ok()
            .is_none_or(|answer| answer.get("error").is_none()),
        "{reset:?}"
    );
    scene.shop.operate(Action::Resume(mails())).await;
    scene.place(25..26).await;
    scene.await_mails(0..26).await;
    stop([running]).await;
}

#[handler(consumer = "mails")]
async fn fail(_: OrderPlaced) -> Result<(), HandlerError> {
    Err(HandlerError::retry_after(
        "the printer is away",
        Duration::from_mins(10),
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_would_expire_before_its_retry_becomes_a_dead_letter() {
    let db = database(Database::Postgres).await;
    let nats = NatsServer::start().await;
    let stream = StreamSpec::new("SHOP", ["shop.>"]).max_age(Duration::from_mins(5));
    let broker = JetStream::builder()
        .stream(stream)
        .connect(nats.nats().url())
        .await
        .unwrap();
    let shop = Service::new("shop", &db, Some(&broker)).await;
    let running = shop.start(handlers![fail]).await;
    shop.place(0..1).await;
    shop.await_letters(&["out-of-attempts"]).await;
    stop([running]).await;
    assert_eq!(
        count(&shop.db, "outbox_dead_letter WHERE error LIKE '%max_age%'").await,
        1
    );
    let running = shop.start(handlers![confirm]).await;
    shop.operate(Action::Replay(Selection::Matching(Default::default())))
        .await;
    shop.await_mails(0..1).await;
    stop([running]).await;
}

/// In a cluster, a durable counts its messages in its own server's copy of the stream. The server passes the requests for the
/// durable's state to the test, which answers as a server that lags does.
#[tokio::test(flavor = "multi_thread")]
async fn a_durable_that_lags_behind_its_stream_hides_no_message() {
    let mapping = r#"mappings: { "$JS.API.CONSUMER.INFO.SHOP.shop_mails": "state" }"#;
    let nats = NatsServer::start_with(NatsConfig::default().extra(mapping)).await;
    let client = nats.nats().connect().await;
    let mut requests = client.subscribe("state").await.unwrap();
    client.flush().await.unwrap();
    tokio::spawn(async move {
        let ask = async |request: &str| {
            let answer = client
                .request(format!("$JS.API.CONSUMER.{request}"), "".into())
                .await;
            serde_json::from_slice::<Value>(&answer.unwrap().payload).unwrap()
        };
        while let Some(request) = requests.next().await {
            let mut state = match ask("LIST.SHOP").await["consumers"].get(0) {
                Some(state) => state.clone(),
                None => ask("INFO.SHOP.missing").await,
            };
            state["num_pending"] = 0.into();
            client
                .publish(request.reply.unwrap(), state.to_string().into())
                .await
                .unwrap();
        }
    });
    let db = database(Database::Postgres).await;
    let shop = Service::new("shop", &db, Some(&jetstream(&nats, None).await)).await;
    let running = shop.start(handlers![confirm]).await;
    shop.place(0..1).await;
    shop.await_mails(0..1).await;
    shop.operate(Action::Pause(Component::Consumer("mails".to_owned())))
        .await;
    eventually("the pause", SOON, async || {
        running.health().report().consumers[0].paused
    })
    .await;
    shop.place(1..2).await;
    eventually("an empty outbox", SOON, async || {
        count(&shop.db, "outbox_event").await == 0
    })
    .await;
    stop([running]).await;

    nats.nats()
        .jetstream()
        .await
        .delete_consumer_from_stream("shop_mails", "SHOP")
        .await
        .unwrap();
    let shop = Service::new("shop", &db, Some(&jetstream(&nats, None).await)).await;
    shop.operate(Action::Resume(Component::Consumer("mails".to_owned())))
        .await;
    let running = shop.start(handlers![confirm]).await;
    shop.await_mails(0..2).await;
    stop([running]).await;
}
