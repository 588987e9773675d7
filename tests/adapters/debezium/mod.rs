//! A Kafka consumer reads the records of Debezium. They come from `tests/debezium/records.txt`, or from the real engine if
//! `tests/debezium/run` runs the test.

mod engine;
mod events;
mod record;
mod recovery;

use std::{collections::BTreeSet, time::Duration};

use outbox::{Bus, Envelope, Kafka};
use outbox_tests::{Database, KafkaCluster, Postgres, TestDatabase, eventually, unique};
use rdkafka::{ClientConfig, producer::FutureProducer};

use self::{
    engine::{Engine, documented_settings},
    events::{COUNT, Calls, KEY, SOURCE, SUBJECTS, audit, publish_first, publish_others},
    record::Record,
};

const DEADLINE: Duration = Duration::from_secs(120);
const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/debezium/records.txt");

/// The start of the recorded file. It has the settings, so that changed settings need a new recording.
fn preamble() -> String {
    let settings = documented_settings().concat();
    let settings = settings
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let settings: String = settings.map(|line| format!("# {line}\n")).collect();
    format!("# Written by `tests/debezium/run write`, with these settings:\n{settings}\n")
}

fn recorded() -> Vec<Record> {
    let file = std::fs::read_to_string(RECORDED).unwrap();
    let records = file.strip_prefix(&preamble());
    let records =
        records.expect("Debezium's settings have changed: run `tests/debezium/run write`");
    records.split("\n\n").map(Record::from_text).collect()
}

/// Publishes the events while the engine runs. The first event is in its snapshot, and the others are in the log.
async fn from_the_engine(jars: &str, db: &TestDatabase, bus: &Bus) -> Vec<Record> {
    let [settings, one_topic] = documented_settings();
    let engine = Engine::start(jars, db, "by_subject", settings).await;
    publish_others(bus).await;
    engine.records(COUNT).await;
    engine.releases_the_log().await;
    let records = engine.records(COUNT).await;
    drop(engine);

    let engine = Engine::start(jars, db, "one_topic", &[settings, one_topic].concat()).await;
    // The commit has renumbered the event with a key, so the snapshot has it after the events without one.
    let expected = BTreeSet::from_iter(records.iter().map(|it| it.in_topic("shop").to_text()));
    let snapshot = engine.records(COUNT).await;
    assert_eq!(
        BTreeSet::from_iter(snapshot.iter().map(Record::to_text)),
        expected
    );

    let texts: Vec<_> = records.iter().map(Record::to_text).collect();
    if std::env::var_os("OUTBOX_WRITE_RECORDS").is_some() {
        std::fs::write(RECORDED, preamble() + &texts.join("\n")).unwrap();
    }
    assert!(
        records == recorded(),
        "run `tests/debezium/run write`, because the records are now:\n{}",
        texts.join("\n")
    );
    records
}

/// The messages that the handlers of a new service get, by id. `topic` is the topic of all subjects.
async fn handled(cluster: &KafkaCluster, topic: Option<&str>) -> Vec<Envelope<String>> {
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new(unique("audit"), db.connection.clone());
    bus.migrate().await.unwrap();
    let calls = Calls::default();
    let runtime = bus.runtime().broker(connect(cluster, topic).await);
    let runtime = runtime.state(calls.clone()).consumer(audit());
    let running = Box::pin(runtime.start()).await.unwrap();
    eventually("each event", DEADLINE, async || {
        let count = calls.0.lock().unwrap().len();
        (count >= COUNT).then_some(()).ok_or(count)
    })
    .await;
    running.stop().await.unwrap();
    let mut calls = calls.0.lock().unwrap().clone();
    calls.sort_by_key(|it| it.id);
    calls
}

async fn connect(cluster: &KafkaCluster, topic: Option<&str>) -> Kafka {
    let builder = match topic {
        Some(topic) => Kafka::builder().topic(topic, ["shop.>"]),
        // A consumer cannot subscribe to the topics of a wildcard.
        None => Kafka::builder().topic("shop.scans.north", ["shop.scans.*"]),
    };
    builder.connect(cluster.servers()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn records_of_debezium_are_handled_like_those_of_the_relay() {
    let jars = std::env::var("OUTBOX_TEST_DEBEZIUM_JARS").ok();
    // A replication slot would outlive the test on the shared server.
    let own_server = match jars {
        Some(_) => Some(Postgres::start().await),
        None => None,
    };
    let db = match &own_server {
        Some(server) => TestDatabase::on(Database::Postgres, server.create_database().await).await,
        None => Database::Postgres.fresh().await,
    };
    Box::pin(publish_first(&db)).await;
    let bus = Bus::new("shop", db.connection.clone());
    let records = match &jars {
        Some(jars) => Box::pin(from_the_engine(jars, &db, &bus)).await,
        None => {
            publish_others(&bus).await;
            recorded()
        }
    };

    // The recorded topics have fixed names, so they must not go to a shared cluster.
    let cluster = KafkaCluster::mock().await;
    let (relayed, together) = (unique("relayed"), unique("together"));
    for topic in SUBJECTS.into_iter().chain([&*relayed, &*together]) {
        cluster.create_topic(topic, 1).await;
    }
    let mut config = ClientConfig::new();
    let producer: FutureProducer = config
        .set("bootstrap.servers", cluster.servers())
        .create()
        .unwrap();
    // Debezium repeats records after a crash.
    for record in records.iter().flat_map(|it| [it, it]) {
        record.send(&producer).await;
        record.in_topic(&together).send(&producer).await;
    }
    let relay = bus
        .runtime()
        .broker(connect(&cluster, Some(&relayed)).await);
    let relay = Box::pin(relay.start()).await.unwrap();
    let (expected, by_subject, in_one_topic) = tokio::join!(
        Box::pin(handled(&cluster, Some(&relayed))),
        Box::pin(handled(&cluster, None)),
        Box::pin(handled(&cluster, Some(&together))),
    );
    relay.stop().await.unwrap();

    // `Debug` of an envelope leaves out the values. The raw attributes can differ in their order, and in defaults.
    let in_full = |messages: &[Envelope<String>]| -> Vec<String> {
        let in_full = |it: &Envelope<String>| {
            let headers: Vec<_> = it.headers.iter().collect();
            let cause = (&it.correlation_id, &it.causation_id, &it.trace);
            let values = (&it.key, it.occurred_at, &it.content_type, &it.payload);
            format!("{it:?} {cause:?} {values:?} {headers:?}")
        };
        messages.iter().map(in_full).collect()
    };
    for found in [&by_subject, &in_one_topic] {
        assert_eq!(in_full(found), in_full(&expected));
    }
    let [caused, plain, full, scan, _] = &by_subject[..] else {
        panic!("{by_subject:?}");
    };
    assert_eq!(
        (&*caused.source, caused.causation_id.is_some()),
        (SOURCE, true)
    );
    assert_eq!((&*plain.source, &plain.key), ("shop", &None));
    assert_eq!(
        (full.key.as_deref(), &*full.correlation_id),
        (Some(KEY), "cart 7 ä")
    );
    assert_eq!(full.headers.get("id"), Some("mine"));
    assert_eq!(full.trace.tracestate.as_deref(), Some("a=1, b=%41"));
    assert_eq!(
        (&*scan.subject, scan.version, &*scan.content_type),
        ("shop.scans.north", 2, "application/protobuf")
    );
}
