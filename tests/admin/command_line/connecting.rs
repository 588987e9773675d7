//! The program finds the tables and the broker, and says what it cannot reach.

use outbox::{Bus, JetStream, SeaOrm, StreamSpec};
use outbox_tests::{Database, NatsConfig, NatsServer, WorkDir, free_port, test_on};
use sea_orm::ConnectionTrait;

use super::{Cli, column, run};
use crate::{
    guide::procedures::{order, with_effects},
    support::shop::{Act, Script, shipping},
};

/// The service has another schema, a prefix, and a target without a relay.
async fn tables_with_other_names_are_found(kind: Database) {
    let db = kind.fresh().await;
    let mut store = SeaOrm::builder(db.connection.clone())
        .prefix("shop_")
        .target("analytics");
    if kind == Database::Postgres {
        db.connection
            .execute_unprepared("CREATE SCHEMA msg")
            .await
            .unwrap();
        store = store.schema("msg");
    }
    let bus = Bus::new("shop", store.build().unwrap());
    bus.migrate().await.unwrap();
    let running = bus.runtime().start().await.unwrap();
    order(&bus.with_target("analytics"), 1..2).await;

    let cli = Cli::new(&db.url);
    cli.says(
        "status",
        0,
        "no process runs the relay of target `analytics`",
    )
    .await;
    cli.says("migrate", 0, "--prefix shop_`").await;
    cli.says("migrate --prefix shpo_", 1, "--separate").await;
    let typo = cli.json("status --prefix shpo_", 1).await.remove(0);
    assert!(
        typo["error"].to_string().contains("--prefix shop_") && typo["command"].is_null(),
        "{typo}"
    );
    // It would have to ask if a migration had created other tables.
    cli.says("processes", 0, "running").await;

    cli.says("migrate --separate --target mails", 0, "up to date")
        .await;
    for command in ["status", "migrate"] {
        cli.says(command, 1, "several sets of tables").await;
    }
    cli.says("status --prefix '' --service shop", 0, "mails")
        .await;
    let problems = cli.run("--json check --prefix shop_").await.objects();
    assert!(
        cli.follow(&problems[0]["command"])
            .await
            .stdout
            .contains("running"),
        "{problems:?}"
    );
    running.stop().await.unwrap();
}

test_on!(tables_with_other_names_are_found: postgres, mariadb, mysql, sqlite);

/// NATS has the users of the template. The program is told only how to sign in.
#[tokio::test(flavor = "multi_thread")]
async fn the_permissions_of_the_template_are_enough() {
    let template = include_str!("../../../examples/service/nats.conf");
    let users =
        template[template.find("authorization {").unwrap()..].replace("$NATS_PASSWORD", "hunter2");
    let nats = NatsServer::start_with(NatsConfig::default().extra(&users)).await;
    let broker = JetStream::builder()
        .user_and_password("service", "hunter2")
        .inbox_prefix("_INBOX_service");
    let broker = broker
        .stream(StreamSpec::new("SHOP", ["shop.>"]))
        .connect(nats.nats().url())
        .await;
    let db = with_effects(Database::Sqlite).await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let script = Script::new(|_, before| if before == 0 { Act::Reject } else { Act::Ship });
    let runtime = bus.runtime().broker(broker.unwrap()).state(script);
    let running = runtime.consumer(shipping()).start().await.unwrap();
    order(&bus, 1..3).await;

    let stranger = Cli::new(&db.url);
    let cli = stranger
        .with("NATS_USER", "service")
        .with("NATS_PASSWORD", "hunter2");
    let letters = column(&cli.await_list("dead list", 2).await, "id");
    assert_eq!(cli.json("check", 3).await[0]["code"], "dead-letters");
    cli.says(&format!("trace {}", letters[0]), 0, "of stream `SHOP`")
        .await;
    cli.says(&format!("dead discard {}", letters[0]), 0, "discarded")
        .await;
    cli.says(&format!("dead restore {}", letters[0]), 0, "restored")
        .await;
    let folder = WorkDir::new("secrets");
    let file = folder.path().join("password");
    // As `>` saves it in PowerShell 5.
    let saved = "\u{feff}hunter2\r\n"
        .encode_utf16()
        .flat_map(u16::to_le_bytes);
    std::fs::write(&file, Vec::from_iter(saved)).unwrap();
    let flags = format!(
        "--nats-user service --nats-password-file '{}'",
        file.display()
    );
    stranger
        .says(
            &format!("dead replay --all --yes {flags}"),
            0,
            "2 of 2 replayed",
        )
        .await;
    assert!(!nats.log().contains("Violation"), "{}", nats.log_tail());

    for refused in [
        stranger.clone(),
        cli.with("NATS_PASSWORD", "hunter3"),
        cli.with("NATS_REQUIRE_TLS", "1"),
    ] {
        assert_eq!(
            refused.json("check", 3).await.last().unwrap()["code"],
            "broker"
        );
        for command in ["status", "consumers"] {
            let printed = refused.run(command).await;
            let text = printed.text();
            assert!(
                printed.code == 1 && !text.contains("no problems") && !text.contains("hunter"),
                "{printed:#?}"
            );
        }
    }
    stranger.says("pause shipping", 0, "is paused").await;
    running.stop().await.unwrap();
}

/// The service has a domain, a namespace and its own name for the dead-letter stream. Then NATS stops.
#[tokio::test(flavor = "multi_thread")]
async fn the_broker_is_learned_from_the_database() {
    let config = NatsConfig::default().without_jetstream();
    let folder = WorkDir::new("jetstream");
    let jetstream = format!(
        "jetstream {{ domain: hub, store_dir: \"{}\" }}",
        folder.path().display()
    );
    let nats = NatsServer::start_with(config.extra(&jetstream)).await;
    let broker = JetStream::builder()
        .domain("hub")
        .namespace("staging")
        .dead_letters("GRAVE", "grave");
    let broker = broker
        .stream(StreamSpec::new("SHOP", ["shop.>"]))
        .connect(nats.nats().url())
        .await;
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::builder("shop", db.connection.clone())
        .environment("testing")
        .build();
    bus.migrate().await.unwrap();
    let runtime = bus
        .runtime()
        .broker(broker.unwrap())
        .state(Script::new(|_, _| Act::Reject));
    let running = runtime.consumer(shipping()).start().await.unwrap();
    order(&bus, 1..2).await;

    let cli = Cli::new(&db.url);
    cli.await_list("dead list", 1).await;
    running.stop().await.unwrap();
    let status = cli.run("status").await.stdout;
    for expected in [
        "service: shop",
        "environment: testing",
        "database: /",
        "NATS JetStream at",
        "`staging`",
        "have 1 dead letter\n",
    ] {
        assert!(status.contains(expected), "{expected}: {status}");
    }
    cli.says("status", 0, "shipping").await;
    cli.says("status --nats-dead-letter-stream OUTBOX_DLQ", 1, "`GRAVE`")
        .await;
    nats.kill();
    let cli = cli.with("NATS_REQUEST_TIMEOUT", "200ms");
    cli.says("status", 1, "have 1 dead letter\n").await;
    assert_eq!(cli.json("dead list", 0).await.len(), 1);
}

/// A pool would retry until its time-out, and then name neither the cause nor the server.
#[tokio::test]
async fn a_wrong_port_of_the_database_is_named() {
    let server = format!("127.0.0.1:{}", free_port());
    for (scheme, command, code) in [("postgres", "check", 3), ("mysql", "dead list", 1)] {
        let cli = Cli::new(&format!("{scheme}://app:hunter2@{server}/shop"));
        let error = cli.json(command, code).await.remove(0);
        assert_eq!(error["code"], "database");
        let text = error["error"].to_string();
        assert!(
            text.contains(&server) && text.contains("refused") && !text.contains("hunter2"),
            "{text}"
        );
    }
}

#[tokio::test]
async fn a_malformed_database_url_is_not_printed() {
    for url in [
        "mariadb://app:hunter2@localhost/shop",
        "app:hunter2@localhost/shop",
        "host=localhost password=hunter2",
        " postgres://app:hunter2@localhost/shop",
        "postgres:app:hunter2@localhost/shop",
        "postgres://app:hunter2/x@localhost/shop",
        "postgres://app:hunter2#x@localhost/shop",
        "postgres://app:hunter2@localhost:port/shop",
        "postgres://app:hunter2@localhost/shop?sslmode=perhaps",
        "postgres://app@localhost/shop?sslmode=require;password=hunter2",
        // These are valid URLs, in which a part of the password is the port.
        "postgres://localhost:1/hunter2@localhost/shop",
        "mysql://localhost:1?hunter2@localhost/shop",
        "mysql://localhost:1#hunter2@localhost/shop",
        "sqlite://shop.db?hunter2",
    ] {
        let said = run(url, None, "status").await;
        assert!(
            said.contains("DATABASE_URL") && !said.contains("hunter2"),
            "{url}: {said}"
        );
    }
}

/// A typing error makes the password a part of the name of the user or the database, which the server quotes.
async fn a_password_in_the_wrong_place_is_not_printed(kind: Database) {
    let url = kind.fresh().await.url;
    for url in [
        format!("{url}&password=hunter2"),
        url.replace('@', ";hunter2@"),
    ] {
        let said = run(&url, None, "status").await;
        assert!(
            said.contains("DATABASE_URL") && !said.contains("hunter2"),
            "{url}: {said}"
        );
    }
}

test_on!(a_password_in_the_wrong_place_is_not_printed: postgres, mariadb, mysql);
