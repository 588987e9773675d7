//! The command `outbox`, as an operator uses it.

use std::{
    process::{Output, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use outbox::{Bus, DeadLetterFilter, JetStream, PublishOptions, Running, StreamSpec};
use outbox_tests::{
    Database, NatsServer, TestDatabase, chain, eventually, on_every_database, test_on,
};
use sea_orm::ConnectionTrait;
use serde_json::Value;
use tokio::io::AsyncWriteExt;

use super::{
    procedures::{await_effects, order, record, with_effects},
    shop::{Act, DEADLINE, OrderPlaced, Script, Shop, connect, shipping},
};

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_outbox-cli");

/// Runs `outbox --json` with these arguments. Returns its exit code, its objects, and what it says to people.
async fn outbox(shop: &Shop, arguments: &str) -> (i32, Vec<Value>, String) {
    outbox_with(shop, arguments, "").await
}

/// Whether one of the objects has this value.
fn has(objects: &[Value], name: &str, value: &str) -> bool {
    objects.iter().any(|object| object[name] == value)
}

/// The same with a standard input.
async fn outbox_with(shop: &Shop, arguments: &str, input: &str) -> (i32, Vec<Value>, String) {
    let mut child = tokio::process::Command::new(PROGRAM)
        .arg("--json")
        .args(arguments.split(' '))
        .env("DATABASE_URL", &shop.db.url)
        .env("NATS_URL", shop.nats.nats().url())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    // A command that reads nothing may have ended.
    let _ = child
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_bytes())
        .await;
    let Output {
        status,
        stdout,
        stderr,
    } = child.wait_with_output().await.unwrap();
    let objects = stdout
        .split(|byte| *byte == b'\n')
        .filter(|line| !line.is_empty());
    let objects = objects
        .map(|line| serde_json::from_slice(line).unwrap())
        .collect();
    (
        status.code().unwrap(),
        objects,
        String::from_utf8(stderr).unwrap(),
    )
}

/// Runs `outbox`, for a service with or without NATS. Returns what people see.
pub(crate) async fn run(url: &str, nats: Option<&str>, arguments: &str) -> String {
    let mut command = tokio::process::Command::new(PROGRAM);
    match nats {
        Some(nats) => command.env("NATS_URL", nats),
        None => command.env_remove("NATS_URL"),
    };
    let Output { stdout, stderr, .. } = command
        .args(arguments.split(' '))
        .env("DATABASE_URL", url)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
        .unwrap();
    String::from_utf8([stdout, stderr].concat()).unwrap()
}

on_every_database! {
    /// Twelve orders fail for two reasons. The operator sees both causes, a replay stops as long as the handler is broken, and
    /// handles all orders once it is repaired.
    async fn dead_letters_are_found_by_cause_and_replayed(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let repaired = Arc::new(AtomicBool::new(false));
        let broken = Arc::clone(&repaired);
        let script = Script::new(move |number, _| match number {
            _ if broken.load(Ordering::SeqCst) => Act::Ship,
            1..=10 => Act::Reject,
            _ => Act::Panic,
        });
        let (relay, consumer) = (shop.relay(), shop.consumer(&script, shipping()));
        let mut ids = Vec::new();
        for number in 1..=12 {
            ids.push(shop.order(number).await);
        }
        shop.await_dead_letters(12).await;

        let (code, causes, _) = outbox(&shop, "dead causes").await;
        let counts: Vec<_> = causes.iter().map(|cause| cause["count"].as_u64().unwrap()).collect();
        assert_eq!((code, counts), (0, vec![10, 2]), "{causes:?}");
        let cause = causes[0]["cause"].as_str().unwrap();
        assert_eq!(causes[0]["reason"], "rejected");

        let replay = format!("dead replay --cause {cause}");
        let (code, _, said) = outbox(&shop, &replay).await;
        assert_eq!(code, 1, "nobody was there to ask: {said}");
        assert!(said.contains("--yes"), "{said}");
        let (code, done, said) = outbox(&shop, &format!("{replay} --yes")).await;
        assert_eq!(code, 1, "{said}");
        assert_eq!(done[0]["replayed"], 3, "{done:?}");
        assert!(said.contains("failed again"), "{said}");
        shop.await_dead_letters(12).await;
        assert_eq!(shop.effects().await, Vec::<i64>::new());
        // Only two have the other cause, and they fail again, too.
        let other = causes[1]["cause"].as_str().unwrap();
        let (code, done, said) = outbox(&shop, &format!("dead replay --cause {other} --yes")).await;
        assert_eq!((code, &done[0]["replayed"]), (1, &2.into()), "{said}");
        assert!(said.contains("failed again"), "{said}");
        // The replay stops at the first failed attempt. The repaired handler would get the remaining attempts.
        shop.await_dead_letters(12).await;

        repaired.store(true, Ordering::SeqCst);
        let (code, done, said) = outbox(&shop, &format!("{replay} --yes")).await;
        assert_eq!(code, 0, "{said}");
        assert_eq!(done[0]["replayed"], 10, "{done:?}");
        shop.await_effects(1..=10).await;

        let (_, story, _) = outbox(&shop, &format!("trace {}", ids[0])).await;
        assert!(has(&story, "what", "handled by consumer `shipping`"), "{story:?}");
        let (_, story, _) = outbox(&shop, &format!("trace {}", ids[11])).await;
        assert!(story.iter().any(|step| step["dead_letter"].is_string()), "{story:?}");
        let (_, replays, _) = outbox(&shop, "dead replays").await;
        assert_eq!((&replays[0]["state"], &replays[0]["replayed"]), (&"done".into(), &10.into()), "{replays:?}");
        let (_, results, _) = outbox(&shop, &format!("dead replays {}", replays[0]["id"])).await;
        assert_eq!(results.len(), 10, "{results:?}");
        assert!(has(&results, "outcome", "done"), "{results:?}");

        let (code, problems, _) = outbox(&shop, "check").await;
        assert_eq!((code, &problems[0]["code"]), (3, &"dead-messages".into()), "{problems:?}");
        let (code, ..) = outbox(&shop, "dead discard --consumer shipping --yes").await;
        assert_eq!(code, 0);
        assert!(shop.dead_letters().await.is_empty());
        let (code, problems, _) = outbox(&shop, "check").await;
        assert_eq!(code, 0, "{problems:?}");
        let (code, status, _) = outbox(&shop, "status").await;
        assert_eq!(code, 0);
        assert_eq!(status[0]["relay"]["active"], true, "{status:?}");
        relay.stop().await;
        consumer.stop().await;
    }

    /// An order with a wrong number is corrected and shipped.
    async fn a_dead_letter_is_edited_and_replayed(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let script = Script::new(|number, _| if number == 1 { Act::Reject } else { Act::Ship });
        let (relay, consumer) = (shop.relay(), shop.consumer(&script, shipping()));
        let id = shop.order(1).await;
        let letter = shop.await_dead_letters(1).await.remove(0);
        let edit = format!("dead edit {} --why typo", letter.id);
        let (code, _, said) = outbox_with(&shop, &edit, "no JSON").await;
        assert!(code == 1 && said.contains("not JSON"), "{said}");
        assert_eq!(shop.dead_letters().await.len(), 1);
        let (code, _, said) = outbox_with(&shop, &edit, r#"{ "number": 2, "customer": null }"#).await;
        assert_eq!(code, 0, "{said}");
        shop.await_effects([2]).await;
        assert!(shop.dead_letters().await.is_empty());
        let (_, story, _) = outbox(&shop, &format!("trace {id}")).await;
        assert!(has(&story, "what", "handled by consumer `shipping`"), "{story:?}");
        let (_, journal, _) = outbox(&shop, "journal").await;
        assert_eq!((&journal[0]["action"], &journal[0]["reason"]), (&"edit".into(), &"typo".into()), "{journal:?}");
        relay.stop().await;
        consumer.stop().await;
    }

    /// One delayed event goes out at once, and the other one never.
    async fn delayed_events_are_moved_and_cancelled(db: TestDatabase) {
        let shop = Shop::open(db).await;
        for number in 1..=2 {
            let tx = shop.bus.begin().await.unwrap();
            let event = OrderPlaced { number, customer: None };
            let delayed = PublishOptions::new().delay(std::time::Duration::from_secs(7200));
            shop.bus.publish_with(&tx, &event, delayed).await.unwrap();
            tx.commit().await.unwrap();
        }
        // No runtime has started, so the database does not know the service yet.
        let (code, _, said) = outbox(&shop, "held --reason scheduled").await;
        assert!(code == 1 && said.contains("--service"), "{said}");
        let (_, held, _) = outbox(&shop, "--service shop held --reason scheduled").await;
        let (code, _, said) = outbox(&shop, &format!("--service shop delayed {} --seconds 0", held[0]["id"])).await;
        assert_eq!(code, 0, "{said}");
        let cancel = format!("--service shop delayed {} --cancel", held[1]["id"]);
        assert_eq!(outbox(&shop, &cancel).await.0, 0);
        assert_eq!(outbox(&shop, &cancel).await.0, 1, "it is gone");
        let relay = shop.relay();
        shop.await_published([1]).await;
        shop.await_empty("outbox_held").await;
        relay.stop().await;
    }

    /// Without a relay nothing is published, and `check` says so.
    async fn a_missing_relay_is_found(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let id = shop.order(1).await;
        let (code, problems, _) = outbox(&shop, "check").await;
        assert_eq!((code, &problems[0]["code"]), (3, &"no-relay".into()), "{problems:?}");
        let (_, story, _) = outbox(&shop, &format!("trace {id} --service shop")).await;
        assert_eq!(story[0]["what"], "written to the outbox, and waits to be published", "{story:?}");
        let (code, _, said) = outbox(&shop, &format!("trace {} --service shop", uuid::Uuid::nil())).await;
        assert_eq!(code, 1);
        assert!(said.contains("nothing is known"), "{said}");
    }
}

/// The commands below `command` whose help has `--dry-run`.
async fn with_dry_run(command: &str) -> Vec<String> {
    let help = run("", None, format!("help {command}").trim()).await;
    let Some((_, listed)) = help.split_once("Commands:\n") else {
        return Vec::from_iter(help.contains("--dry-run").then(|| command.to_owned()));
    };
    let mut found = Vec::new();
    for name in listed
        .lines()
        .map_while(|line| line.split_whitespace().next())
    {
        if name != "help" {
            found.extend(Box::pin(with_dry_run(format!("{command} {name}").trim())).await);
        }
    }
    found
}

on_every_database! {
    /// Every command that has the flag, with every way to select dead letters of the relay and of a consumer.
    async fn a_dry_run_changes_nothing(db: TestDatabase) {
        let commands = with_dry_run("").await;
        assert_eq!(commands, ["dead replay", "dead discard"]);
        let shop = Shop::open(db).await;
        shop.order(1).await;
        shop.db.connection.execute_unprepared("UPDATE outbox_event SET headers = 'nonsense'").await.unwrap();
        shop.order(2).await;
        let (relay, consumer) = (shop.relay(), shop.consumer(&Script::new(|_, _| Act::Reject), shipping()));
        let letters = shop.await_dead_letters(2).await;
        relay.stop().await;
        consumer.stop().await;
        let (first, second) = (letters[0].id, letters[1].id);
        for command in commands {
            for (selection, expected_code, found) in [
                (format!("{first}"), 0, 1),
                (format!("{first} {second} --yes"), 0, 2),
                (format!("{second} consumer:999"), 1, 1),
                (format!("--cause {} --yes", letters[0].cause()), 0, 1),
                ("--consumer shipping --yes".to_owned(), 0, 1),
                ("--all --yes".to_owned(), 0, 2),
            ] {
                let line = format!("{command} {selection} --dry-run");
                let (code, printed, said) = outbox(&shop, &line).await;
                let left: Vec<_> = shop.dead_letters().await.iter().map(|letter| letter.id).collect();
                assert_eq!(left, [first, second], "{line}");
                assert_eq!(shop.count("outbox_journal").await + shop.count("outbox_replay").await, 0, "{line}");
                assert_eq!((code, &printed[0]["found"]), (expected_code, &found.into()), "{line}: {said}");
            }
        }
    }
}

/// Runs `outbox` with NATS, and checks what it says.
async fn says(db: &TestDatabase, nats: &NatsServer, arguments: &str, expected: &str) {
    let said = run(&db.url, Some(nats.nats().url()), arguments).await;
    assert!(said.contains(expected), "{arguments}: {said}");
}

/// The services `shop` and `billing` share NATS and the name of a consumer, which rejects each order.
async fn services_keep_their_dead_letters(databases: [&TestDatabase; 2], nats: &NatsServer) {
    let mut services = Vec::new();
    for (name, db) in ["shop", "billing"].into_iter().zip(databases) {
        let bus = Bus::new(name, db.connection.clone());
        bus.migrate().await.unwrap();
        let broker = JetStream::builder().namespace("staging");
        let broker = broker.stream(StreamSpec::new("SHOP", ["shop.>"]));
        let broker = broker.connect(nats.nats().url()).await.unwrap();
        let runtime = bus.runtime().broker(broker.clone()).consumer(shipping());
        let running = runtime.state(Script::new(|_, _| Act::Reject)).start().await;
        services.push((bus.dead_letters(broker), running.unwrap(), bus));
    }
    order(&services[0].2, 1..4).await;
    let dead = async |service: usize| {
        let letters = services[service].0.list(&DeadLetterFilter::default()).await;
        letters.unwrap().len()
    };
    eventually("three dead letters of each service", DEADLINE, async || {
        (dead(0).await, dead(1).await) == (3, 3)
    })
    .await;

    let [db, other] = databases;
    let mut discard = "dead discard --all --yes".to_owned();
    if db.url == other.url {
        says(db, nats, &discard, "several services: `billing`, `shop`").await;
        discard.push_str(" --service shop");
    }
    says(
        db,
        nats,
        "dead discard --all --yes --service shpo",
        "`shop`",
    )
    .await;
    says(
        db,
        nats,
        &format!("{discard} --namespace production"),
        "no dead letters",
    )
    .await;
    assert_eq!((dead(0).await, dead(1).await), (3, 3));
    says(db, nats, &discard, "3 discarded").await;
    assert_eq!((dead(0).await, dead(1).await), (0, 3));
    says(
        other,
        nats,
        "check --service billing",
        "3 messages could not be handled",
    )
    .await;
    says(
        other,
        nats,
        "journal --service billing",
        "no operator has changed anything",
    )
    .await;
    says(db, nats, "migrate", "up to date").await;
    for (_, running, _) in services {
        running.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn services_in_one_database_keep_their_dead_letters() {
    let db = Database::Postgres.fresh().await;
    services_keep_their_dead_letters([&db, &db], &NatsServer::start().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn services_in_two_databases_keep_their_dead_letters() {
    let (first, second) = (
        Database::Postgres.fresh().await,
        Database::Sqlite.fresh().await,
    );
    services_keep_their_dead_letters([&first, &second], &NatsServer::start().await).await;
}

/// A new process of the service `shop`.
async fn start(db: &TestDatabase, nats: &NatsServer) -> Result<Running, outbox::RuntimeError> {
    let runtime = Bus::new("shop", db.connection.clone()).runtime();
    let runtime = runtime.broker(connect(nats).await);
    runtime.consumer(outbox::handlers![record]).start().await
}

/// The database was created anew. The error of the start names the command.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_database_takes_over() {
    let old = Shop::open(Database::Sqlite.fresh().await).await;
    let nats = &old.nats;
    let running = start(&old.db, nats).await.unwrap();
    order(&old.bus, 1..2).await;
    old.await_effects([1]).await;
    running.stop().await.unwrap();

    let new = with_effects(Database::Sqlite).await;
    says(&new, nats, "check", "schema: ").await;
    says(&new, nats, "migrate", "up to date").await;
    let refused = chain(&start(&new, nats).await.unwrap_err());
    assert!(
        refused.contains("outbox take-over --service shop"),
        "{refused}"
    );
    says(&new, nats, "take-over", "--service").await;
    says(
        &new,
        nats,
        "take-over --service shop --why recreated",
        "shop_shipping",
    )
    .await;
    let running = start(&new, nats).await.unwrap();
    order(&Bus::new("shop", new.connection.clone()), 2..3).await;
    await_effects(&new, [2]).await;
    says(&new, nats, "journal", "recreated").await;
    assert!(start(&old.db, nats).await.is_err());
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_is_removed() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let (db, nats) = (&shop.db, &shop.nats);
    let running = start(db, nats).await.unwrap();
    order(&shop.bus, 1..2).await;
    shop.await_effects([1]).await;
    for command in ["remove-consumer shipping --yes", "forget"] {
        let (code, _, said) = outbox(&shop, command).await;
        assert_eq!(code, 1, "it runs: {said}");
    }
    running.stop().await.unwrap();
    says(db, nats, "remove-consumer shipping", "--yes").await;
    assert_eq!(shop.count("outbox_inbox").await, 1);

    says(db, nats, "remove-consumer shipping --yes", "is removed").await;
    assert_eq!(shop.count("outbox_inbox").await, 0);
    let stream = nats.nats().jetstream().await.get_stream("SHOP").await;
    assert_eq!(stream.unwrap().cached_info().state.consumer_count, 0);
    says(db, nats, "forget", "is forgotten").await;
    assert!(shop.bus.processes().await.unwrap().is_empty());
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
