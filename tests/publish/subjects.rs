//! Subjects with fields, from `publish` to the broker.

use outbox::{Bus, IntegrationEvent, JetStream, SeaOrm, StreamSpec, error::PublishErrorKind};
use outbox_tests::{Database, NatsServer, TestDatabase, count_messages, eventually};
use serde::{Deserialize, Serialize};

use crate::support::{
    recorder::Metrics,
    shop::{DEADLINE, numbers},
};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{tenant}.orders.placed")]
struct Placed {
    tenant: String,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.mails.sent")]
struct MailSent;

fn placed(tenant: impl Into<String>) -> Placed {
    let tenant = tenant.into();
    Placed { tenant }
}

async fn count(db: &TestDatabase, from: &str) -> i64 {
    let sql = format!("SELECT COUNT(*) AS number FROM {from}");
    numbers(&db.connection, &sql).await[0]
}

#[tokio::test]
async fn each_subject_takes_its_route_and_a_wrong_value_writes_nothing() {
    let db = Database::Sqlite.fresh().await;
    let store = SeaOrm::builder(db.connection.clone()).target("partner");
    let bus = Bus::builder("shop", store.build().unwrap())
        .route("shop.acme.>", ["partner"])
        .route("shop.both.>", ["default", "partner"])
        .build();
    bus.migrate().await.unwrap();
    let tx = bus.begin().await.unwrap();
    let events = ["acme", "a.b"].map(placed);
    let refused = bus.publish_all(&tx, &events).await.unwrap_err();
    assert_eq!(refused.kind(), PublishErrorKind::Subject);
    let events = ["acme", "other", "both", "acme"].map(placed);
    bus.publish_all(&tx, &events).await.unwrap();
    tx.commit().await.unwrap();
    for (table, expected) in [
        ("outbox_event", &[5, 4][..]),
        ("outbox_event_partner", &[4, 4, 4]),
    ] {
        let tenant_length = "LENGTH(subject) - LENGTH('shop..orders.placed')";
        let sql = format!("SELECT {tenant_length} AS number FROM {table} ORDER BY seq");
        assert_eq!(numbers(&db.connection, &sql).await, expected, "{table}");
    }
}

/// The stream has only the subjects of one tenant at first.
#[tokio::test]
async fn ten_thousand_subjects_are_one_problem_and_no_labels() {
    const SUBJECTS: i64 = 10_000;
    /// These have no stream at first. They are twice as many as the relay keeps in memory.
    const EARLY: usize = 8_000;
    let metrics = Metrics::default();
    let _guard = metrics::set_default_local_recorder(&metrics);
    let (db, nats) = (Database::Postgres.fresh().await, NatsServer::start().await);
    let broker = JetStream::builder().stream(StreamSpec::new("SHOP", ["shop.acme.>"]));
    let broker = broker.connect(nats.nats().url()).await.unwrap();
    let jetstream = nats.nats().jetstream().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let events = Vec::from_iter((0..SUBJECTS).map(|number| placed(format!("tenant-{number}"))));
    let (early, late) = events.split_at(EARLY);
    let tx = bus.begin().await.unwrap();
    bus.publish_all(&tx, early).await.unwrap();
    bus.publish(&tx, &MailSent).await.unwrap();
    bus.publish(&tx, &placed("acme")).await.unwrap();
    tx.commit().await.unwrap();
    let running = bus.runtime().broker(broker).start().await.unwrap();
    let stored = async |expected: i64| {
        eventually(
            "the stream's messages",
            DEADLINE * 2,
            async || match count_messages(&jetstream, "SHOP").await.cast_signed() {
                found if found == expected => Ok(()),
                found => Err(format!("{found} of {expected}")),
            },
        )
        .await;
    };

    stored(1).await;
    eventually("a problem for each event", DEADLINE, async || {
        let problems = running.health().report().problems.into_iter();
        let subjects = problems.filter_map(|problem| {
            Some(
                problem
                    .summary()
                    .strip_suffix("` is unavailable and its events wait")?[1..]
                    .to_owned(),
            )
        });
        match Vec::from_iter(subjects) {
            found if found == ["shop.*.orders.placed", "shop.mails.sent"] => Ok(()),
            found => Err(format!(
                "{} problems, the first {:?}",
                found.len(),
                found.first()
            )),
        }
    })
    .await;
    // The relay has in memory only rows of the outbox.
    assert!(count(&db, "outbox_event").await <= 5000);

    let stream = jetstream.get_stream("SHOP").await.unwrap();
    let mut config = stream.cached_info().config.clone();
    config.subjects = vec!["shop.>".to_owned()];
    jetstream.update_stream(config).await.unwrap();
    let tx = bus.begin().await.unwrap();
    bus.publish_all(&tx, late).await.unwrap();
    tx.commit().await.unwrap();
    stored(SUBJECTS + 2).await;
    let subjects = running.health().report().relay.unwrap().subjects;
    assert!(subjects.len() <= 2, "{} subjects", subjects.len());
    assert!(subjects.contains("shop.*.orders.placed"));
    let series = Vec::from_iter(metrics.values().into_keys());
    assert!((1..30).contains(&series.len()), "{}", series.len());
    running.stop().await.unwrap();
}
