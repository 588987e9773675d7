//! How a runtime describes itself in the database.

use outbox::{Bus, JetStream, StreamSpec, handlers};
use outbox_tests::{Database, NatsConfig, NatsServer, connect, eventually};

use super::support::{SOON, Service, column, confirm, count, database, execute, stop};

const PASSWORD: &str = "hunter2-secret";

/// Counts of the backlog skip the rows below this number.
#[tokio::test(flavor = "multi_thread")]
async fn the_leader_records_where_its_deleted_rows_end() {
    let db = database(Database::Postgres).await;
    let shop = Service::new("shop", &db, None).await;
    let running = shop.start(handlers![confirm]).await;
    shop.place(0..10).await;
    eventually("the first number", SOON, async || {
        count(&shop.db, "outbox_lease WHERE first_seq = 11").await == 1
    })
    .await;
    stop([running]).await;
}

/// Waits for one heartbeat, which comes after 20 seconds.
#[tokio::test(flavor = "multi_thread")]
async fn a_process_is_described_without_secrets_and_its_row_is_made_again() {
    let server = NatsServer::start_with(NatsConfig::default().user("shop", PASSWORD)).await;
    let address = server.nats().url().trim_start_matches("nats://");
    let nats = JetStream::builder().stream(StreamSpec::new("SHOP", ["shop.>"]));
    let nats = nats
        .connect(format!("nats://shop:{PASSWORD}@{address}"))
        .await;
    let database = database(Database::Postgres).await;
    let url = database.url.replacen('@', &format!(":{PASSWORD}@"), 1);
    let db = connect(&url, 5).await.unwrap();
    let shop = Service {
        bus: Bus::builder("shop", db.clone()).version("1.2.3").build(),
        db,
        nats: Some(nats.unwrap()),
        outside: Default::default(),
    };
    let running = shop.start(handlers![confirm].concurrency(3)).await;

    // Another service sees it, too.
    let depot = Service::new("depot", &database, None).await;
    let [process] = &depot.bus.admin().processes().await.unwrap()[..] else {
        panic!("there is one process");
    };
    let description = &process.description;
    assert!(process.is_live());
    assert_eq!(
        (&*process.service, description.version.as_deref()),
        ("shop", Some("1.2.3"))
    );
    assert!(
        description
            .host
            .ends_with(&format!("process {}", std::process::id()))
    );
    let target = &description.targets[0];
    assert_eq!((&*target.name, target.relay), ("default", true));
    assert!(target.broker.kind.contains("NATS"), "{target:?}");
    let address = address.replace("127.0.0.1", "localhost");
    assert_eq!(target.broker.addresses, [&*address]);
    let mails = process.consumer("mails").unwrap();
    assert_eq!(mails.subjects, ["shop.orders.placed"]);
    assert_eq!((mails.concurrency, mails.handlers[0].max_attempts), (3, 20));
    assert_eq!(process.last_error, None);

    execute(&shop.db, "DELETE FROM outbox_process").await;
    server.kill();
    let again = eventually("the row, with an error", SOON, async || {
        let processes = shop.bus.admin().processes().await.unwrap();
        processes.into_iter().find(|it| it.last_error.is_some())
    })
    .await;
    assert_eq!((again.id, &again.description), (process.id, description));
    let rows: Vec<String> = column(&shop.db, "SELECT p::text FROM outbox_process AS p").await;
    assert!(
        rows[0].contains(&address) && !rows[0].contains(PASSWORD),
        "{rows:?}"
    );

    server.restart().await;
    stop([running]).await;
    assert!(!shop.bus.admin().processes().await.unwrap()[0].is_live());
}
