//! Messages of other systems: their ids, their formats, and which handler gets them.

use std::sync::{Arc, Mutex};

use outbox::{
    Bytes, Consumer, Context, Envelope, HandlerError, Headers, Json, State, handler, handlers,
    testing::Test,
};
use outbox_tests::{Database, create_stream, publish_raw};
use serde_json::json;

use crate::consume::{
    cell::{Broker, Cell, Library, Mode},
    job_service::{Job, jobs},
    world::World,
};

/// Each call: the handler's name and its message.
type Calls = Arc<Mutex<Vec<(&'static str, Envelope<Bytes>)>>>;

#[handler(consumer = "audit", subject = "shop.>")]
async fn everything(message: Envelope<Bytes>, calls: State<Calls>) -> Result<(), HandlerError> {
    calls.lock().unwrap().push(("everything", message));
    Ok(())
}

#[handler(consumer = "audit", subject = "shop.jobs.*")]
async fn any_job(message: Envelope<Bytes>, calls: State<Calls>) -> Result<(), HandlerError> {
    calls.lock().unwrap().push(("any_job", message));
    Ok(())
}

#[handler(consumer = "audit")]
async fn typed(job: Envelope<Job>, calls: State<Calls>) -> Result<(), HandlerError> {
    let message = job.map(|job| job.number.to_string().into());
    calls.lock().unwrap().push(("typed", message));
    Ok(())
}

#[handler(consumer = "audit", subject = "shop.*.added")]
async fn crossing(_: Bytes) -> Result<(), HandlerError> {
    Ok(())
}

/// Rejects a message once, and takes its replay.
#[handler(consumer = "audit", subject = "shop.>")]
async fn second_time(message: Envelope<Bytes>, calls: State<Calls>) -> Result<(), HandlerError> {
    let mut calls = calls.lock().unwrap();
    let is_known = calls.iter().any(|(_, known)| known.id == message.id);
    calls.push(("second_time", message));
    is_known
        .then_some(())
        .ok_or_else(|| HandlerError::reject("not yet"))
}

#[handler(consumer = "audit", subject = "shop.ids", id = |message| message.payload.0.clone().unwrap())]
async fn by_id(_: Json<Option<String>>) -> Result<(), HandlerError> {
    Ok(())
}

struct Audit {
    world: World,
    calls: Calls,
}

impl Audit {
    async fn open(broker: Broker, database: Database) -> Self {
        let cell = Cell {
            library: Library::SeaOrm,
            broker,
            mode: Mode::Plain,
            database,
        };
        Self {
            world: World::open(cell).await,
            calls: Calls::default(),
        }
    }

    async fn start(&self, consumer: Consumer) -> outbox::Running {
        let runtime = self.world.bus.runtime().state(Arc::clone(&self.calls));
        self.world.start_runtime(runtime.consumer(consumer)).await
    }

    /// Runs a consumer until it has settled all messages.
    async fn run(&self, consumer: Consumer) {
        let running = self.start(consumer).await;
        self.world.settle(&running).await;
        running.stop().await.unwrap();
    }

    /// Takes the calls, as sorted lines of handler and payload.
    fn take(&self) -> Vec<String> {
        let calls = std::mem::take(&mut *self.calls.lock().unwrap());
        let line = |(name, message): (_, Envelope<Bytes>)| {
            format!("{name} {}", message.payload.escape_ascii())
        };
        let mut lines: Vec<_> = calls.into_iter().map(line).collect();
        lines.sort();
        lines
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_most_specific_handler_gets_a_message() {
    for broker in [Broker::JetStream, Broker::Database] {
        let audit = Audit::open(broker, Database::Sqlite).await;
        audit.world.publish(&jobs(1, |_| Vec::new())).await;
        audit.world.send("shop.jobs.added", &[], "plain").await;
        audit.world.send("shop.a.b.c", &[], &b"\xff\0"[..]).await;
        audit.run(handlers![everything, any_job, typed]).await;
        assert_eq!(
            audit.take(),
            ["any_job plain", "everything \\xff\\x00", "typed 1"]
        );

        let refused = audit.world.bus.runtime().state(Calls::default());
        let error = refused
            .consumer(handlers![any_job, crossing])
            .start()
            .await
            .unwrap_err();
        let error = format!("{:#}", anyhow::Error::new(error));
        assert!(
            error.contains("`shop.jobs.*`") && error.contains("overlap"),
            "{error}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wildcard_handler_is_added_and_removed() {
    for broker in [Broker::JetStream, Broker::Database] {
        let audit = Audit::open(broker, Database::Sqlite).await;
        audit.world.send("shop.early", &[], "early").await;
        audit.world.publish(&jobs(1, |_| Vec::new())).await;
        audit.run(handlers![typed]).await;
        assert_eq!(audit.take(), ["typed 1"]);

        let running = audit.start(handlers![typed, everything]).await;
        audit
            .world
            .until("the backfill", async || {
                !audit.calls.lock().unwrap().is_empty()
            })
            .await;
        audit.world.settle(&running).await;
        running.stop().await.unwrap();
        assert_eq!(audit.take(), ["everything early"]);

        audit.world.send("shop.late", &[], "late").await;
        audit.world.publish(&jobs(2, |_| Vec::new())).await;
        audit.run(handlers![typed]).await;
        assert_eq!(audit.take(), ["typed 2"]);
        audit.world.publish(&jobs(3, |_| Vec::new())).await;
        audit.run(handlers![typed]).await;
        assert_eq!(audit.take(), ["typed 3"]);
        let letters = audit.world.dead_letters().await;
        assert!(
            letters
                .iter()
                .all(|it| it.reason == "handler-removed" && it.subject == "shop.late"),
            "{letters:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_stream_has_new_messages_and_nats_msg_id_tells_copies() {
    let mut audit = Audit::open(Broker::JetStream, Database::Sqlite).await;
    audit.world.recreates_stream = true;
    let jetstream = &audit.world.nats.as_ref().unwrap().jetstream;
    for expected in [
        &["everything a", "everything a", "everything b"][..],
        &["everything a", "everything a"],
    ] {
        audit.world.send("shop.old", &[], "a").await;
        audit.world.send("shop.old", &[], "a").await;
        audit
            .world
            .send("shop.old", &[("Nats-Msg-Id", "7")], "b")
            .await;
        audit.run(handlers![everything]).await;
        assert_eq!(audit.take(), expected);

        // The consumer reads the same messages again.
        jetstream
            .delete_consumer_from_stream("shop_audit", "SHOP")
            .await
            .unwrap();
        audit.run(handlers![everything]).await;
        assert_eq!(audit.take(), [""; 0]);

        jetstream.delete_stream("SHOP").await.unwrap();
        create_stream(jetstream, "SHOP", &["shop.>"]).await;
    }
    assert!(audit.world.dead_letters().await.is_empty());
}

mod a_replay_keeps_the_id_and_an_unusual_subject {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn postgres() {
        replay(Database::Postgres).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn mysql() {
        replay(Database::MySql).await;
    }

    /// An ordered consumer stores the messages in the database.
    async fn replay(database: Database) {
        let audit = Audit::open(Broker::JetStream, database).await;
        let subject = format!("shop.größe.{}", "x".repeat(2000));
        audit
            .world
            .send(&subject, &[("Nats-Msg-Id", "7")], "a")
            .await;
        audit.world.send(&subject, &[], "b").await;
        let consumer = handlers![second_time]
            .ordered()
            .on_dead_event(outbox::DeadKeyPolicy::Skip);
        let running = audit.start(consumer).await;
        audit
            .world
            .until("dead letters", async || {
                audit.world.dead_letters().await.len() == 2
            })
            .await;
        for letter in audit.world.dead_letters().await {
            audit.world.replay(&letter).await;
        }
        audit
            .world
            .until("the replays", async || {
                audit.calls.lock().unwrap().len() == 4
            })
            .await;
        audit.world.finish(running, [], &[]).await;
        let calls = audit.calls.lock().unwrap();
        assert!(
            calls
                .iter()
                .all(|(_, it)| it.subject == subject && it.key.as_ref() == Some(&subject))
        );
    }
}

/// The headers that outbox adds must not make a dead letter too large for NATS.
#[tokio::test(flavor = "multi_thread")]
async fn a_message_at_the_limits_of_nats_is_a_dead_letter_and_is_replayed_unchanged() {
    let audit = Audit::open(Broker::JetStream, Database::Sqlite).await;
    let note = "x".repeat(100_000);
    let event = json!({"specversion": "1.0", "id": "1", "source": "a", "type": "b", "note": note});
    let messages = [
        ("shop.attribute", event.to_string()),
        ("shop.control\u{1}", String::new()),
        ("shop.largest", "x".repeat(1 << 20)),
    ];
    let world = &audit.world;
    let url = world.nats.as_ref().unwrap().server.nats().url();
    for (subject, payload) in &messages {
        publish_raw(url, subject.as_bytes(), b"", payload.as_bytes()).await;
    }
    let running = audit.start(handlers![second_time]).await;
    world
        .until("dead letters", async || {
            world.dead_letters().await.len() == 3
        })
        .await;
    for letter in world.dead_letters().await {
        world.replay(&letter).await;
    }
    world
        .until("the replays", async || {
            audit.calls.lock().unwrap().len() == 6
        })
        .await;
    world.finish(running, [], &[]).await;
    for (subject, payload) in messages {
        let calls = audit.calls.lock().unwrap();
        let same = calls
            .iter()
            .filter(|(_, it)| it.subject == subject && it.payload == payload);
        assert_eq!(same.count(), 2, "{subject}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn structured_cloud_events_are_read_as_binary_ones() {
    let audit = Audit::open(Broker::JetStream, Database::Sqlite).await;
    let event = |id: &str, event_type: &str, more: &str| {
        format!(
            r#"{{"specversion":"1.0","id":"{id}","source":"urn:a b","type":"{event_type}",{more}}}"#
        )
    };
    let claim = [(
        "Content-Type",
        "application/cloudevents+json; charset=utf-8",
    )];
    let job = event(
        "1",
        "shop.jobs.added",
        r#""partitionkey":"k ä","data":{"number":1,"steps":[]}"#,
    );
    let world = &audit.world;
    world.send("shop.jobs.added", &claim, job.clone()).await;
    world.send("shop.jobs.added", &[], job).await;
    // The attributes may be repeated as headers.
    let both = [
        claim[0],
        ("ce-specversion", "1.0"),
        ("ce-id", "7"),
        ("ce-source", "urn:a b"),
        ("ce-type", "other"),
    ];
    world
        .send("shop.other", &both, event("7", "other", r#""data":7"#))
        .await;
    for (id, more) in [
        ("2", r#""data_base64":"/wA=""#),
        ("3", r#""datacontenttype":"text/plain","data":"text""#),
        ("4", r#""data":123456789012345678901234567890"#),
        ("5", r#""data_base64":"not base64""#),
    ] {
        world
            .send("shop.other", &claim, event(id, "other", more))
            .await;
    }
    world
        .send("shop.other", &claim, json!({"id": "6"}).to_string())
        .await;
    // The subject is the key of both broken messages.
    let consumer = handlers![typed, everything].ordered();
    audit
        .run(consumer.on_dead_event(outbox::DeadKeyPolicy::Skip))
        .await;

    let job = audit
        .calls
        .lock()
        .unwrap()
        .iter()
        .find(|call| call.0 == "typed")
        .unwrap()
        .1
        .clone();
    assert_eq!(
        (job.key.as_deref(), job.source.as_str()),
        (Some("k ä"), "urn:a b")
    );
    assert_eq!(
        audit.take(),
        [
            "everything 123456789012345678901234567890",
            "everything 7",
            "everything \\xff\\x00",
            "everything text",
            "typed 1"
        ]
    );
    let letters = world.dead_letters().await;
    assert_eq!(letters.len(), 2, "{letters:?}");
    assert!(
        letters
            .iter()
            .all(|it| it.error.contains("structured mode")),
        "{letters:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_without_a_usable_id_is_a_dead_letter() {
    let db = Database::Sqlite.fresh().await;
    let test = Test::new(db.connection.clone()).await.unwrap();
    let running = test
        .bus()
        .runtime()
        .consumer(handlers![by_id])
        .start()
        .await
        .unwrap();
    for payload in ["null", r#""""#, r#""a""#] {
        test.send("shop.ids", Headers::new(), payload)
            .await
            .unwrap();
    }
    test.settle().await.unwrap();
    let mut errors: Vec<_> = test
        .dead_letters()
        .await
        .unwrap()
        .into_iter()
        .map(|it| it.error)
        .collect();
    errors.sort();
    assert!(
        matches!(&errors[..], [a, b] if a.ends_with("by_id` panicked") && b.ends_with("returned an empty text")),
        "{errors:?}"
    );
    running.stop().await.unwrap();
}

/// The payload is an order's number and its step. The first step fails once.
#[handler(consumer = "audit", subject = "shop.>", key = |message| message.payload.0.0)]
async fn in_order(
    step: Envelope<Json<(u8, u8)>>,
    calls: State<Calls>,
    cx: Context,
) -> Result<(), HandlerError> {
    if step.payload.0.1 == 1 && cx.attempt() == 1 {
        return Err("not yet".into());
    }
    let message = step.map(|Json((_, step))| step.to_string().into());
    calls.lock().unwrap().push(("in_order", message));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_function_orders_messages_across_subjects() {
    let audit = Audit::open(Broker::JetStream, Database::Sqlite).await;
    audit.world.send("shop.placed", &[], "[7,1]").await;
    audit.world.send("shop.cancelled", &[], "[7,2]").await;
    audit.run(handlers![in_order].ordered()).await;
    let calls = audit.calls.lock().unwrap();
    let steps: Vec<_> = calls
        .iter()
        .map(|(_, it)| (it.key.as_deref(), &it.payload[..]))
        .collect();
    assert_eq!(steps, [(Some("7"), &b"1"[..]), (Some("7"), b"2")]);
}
