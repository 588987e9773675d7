//! The queues of the broker in the database, where the conformance tests do not look.

use std::time::Duration;

use futures_util::future::{join, join_all};
use outbox::{Bus, SeaOrm};
use outbox_core::{
    broker::{ConsumerSpec, History, PublishingBroker, RecordedStart, StartAt, WireMessage},
    store::{QueueStore, RuntimeStore},
};
use outbox_tests::{
    Database, Postgres, PostgresConfig, TestDatabase, connect, eventually, on_every_database,
};
use sea_orm::ConnectionTrait;
use tokio::time::timeout;

use super::support::*;

pub(crate) fn spec(name: String) -> ConsumerSpec {
    ConsumerSpec {
        name,
        subjects: vec!["shop.>".to_owned()],
        ack_wait: Duration::from_secs(30),
        start: StartAt::Beginning,
        order: None,
        history: History::Empty,
        recorded: RecordedStart::default(),
        keys: Default::default(),
        sagas: Default::default(),
        limits: Default::default(),
    }
}

/// The relay deletes an event from the outbox after this confirmation, even if the server crashes in between.
#[tokio::test]
async fn a_confirmed_message_survives_a_crash_of_postgres() {
    // Without it, the server writes commits to the disk within 200 ms that did not wait for it.
    let config = PostgresConfig::default().setting("wal_writer_delay", "10s");
    let server = Postgres::start_with(config).await;
    let url = server.create_database().await;
    let connection = connect(&url, 5).await.expect("connect");
    let store = migrated(SeaOrm::new(connection)).await;
    let publisher = store.broker().publisher().await.expect("a publisher");
    publisher.publish(message()).await.expect("stored");
    server.kill();
    server.restart().await;
    let connection = connect(&url, 1).await.expect("connect again");
    let stored = "SELECT COUNT(*) FROM outbox_stream_message";
    assert_eq!(number(&connection, stored).await, 1);
}

on_every_database! {
    /// Consumers are added while messages are stored. Each gets all of them, once.
    async fn a_consumer_that_is_added_meanwhile_misses_nothing(db: TestDatabase) {
        const MESSAGES: i64 = 300;
        let store = store(&db).await;
        let publishing = {
            // As two relays do at a takeover.
            let brokers = [store.broker(), SeaOrm::new(db.connection.clone()).broker()];
            tokio::spawn(async move {
                for _ in 0..MESSAGES / 4 {
                    let stored = brokers.iter().map(async |broker| {
                        let publisher = broker.publisher().await.expect("a publisher");
                        for _ in 0..2 {
                            publisher.publish(message()).await.expect("stored");
                        }
                    });
                    join_all(stored).await;
                }
            })
        };
        let mut consumers = Vec::new();
        while !publishing.is_finished() && consumers.len() < 8 {
            let mut subscription = store.subscribe(&store.broker(), &spec(format!("c{}", consumers.len()))).await.expect("subscribe");
            consumers.push(tokio::spawn(async move {
                let mut sequences = Vec::new();
                while sequences.len() < MESSAGES as usize {
                    let pulled = timeout(MINUTE, subscription.pull(100)).await.expect("a message").expect("pull");
                    sequences.extend(pulled.iter().map(|delivered| delivered.origin.sequence as i64));
                    join_all(pulled.iter().map(|delivered| delivered.handle.ack())).await;
                }
                sequences
            }));
        }
        publishing.await.expect("published");
        assert!(consumers.len() > 3);
        for consumer in consumers {
            let mut sequences = consumer.await.expect("a consumer");
            sequences.sort_unstable();
            assert_eq!(sequences, Vec::from_iter(1..=MESSAGES));
        }
    }

    /// The filter is narrowed before the backfill of the wide one, and again after it.
    async fn a_narrower_filter_repeats_no_message(db: TestDatabase) {
        let store = store(&db).await;
        let publisher = store.broker().publisher().await.expect("a publisher");
        publisher.publish(message()).await.expect("stored");
        let spec = |filter: &str| ConsumerSpec { subjects: vec![filter.to_owned()], ..spec("c".to_owned()) };
        drop(store.subscribe(&store.broker(), &spec(">")).await.expect("subscribe"));
        for (filter, sequence) in [("shop.>", 1), (&*message().subject, 2)] {
            let mut subscription = store.subscribe(&store.broker(), &spec(filter)).await.expect("subscribe");
            let pulled = timeout(MINUTE, subscription.pull(1)).await.expect("a message").expect("pull");
            assert_eq!(pulled[0].origin.sequence, sequence);
            pulled[0].handle.ack().await.expect("acknowledge");
            subscription.close().await;
            publisher.publish(message()).await.expect("stored");
        }
        assert_eq!(number(&db.connection, "SELECT COUNT(*) FROM outbox_queue_message").await, 1);
    }

    async fn old_messages_are_deleted_while_nothing_is_published(db: TestDatabase) {
        let store = store(&db).await;
        store.subscribe(&store.broker(), &spec("c".to_owned())).await.expect("subscribe");
        let publisher = store.broker().publisher().await.expect("a publisher");
        join_all((0..3).map(|_| publisher.publish(message()))).await;
        for (seq, hours) in [(1, 25), (2, 2)] {
            make_older(&db, &format!("seq = {seq}"), hours).await;
        }
        let short = SeaOrm::builder(db.connection.clone()).message_retention(Duration::from_hours(1));
        for (store, left) in [(store, 2), (short.build().expect("a store"), 1)] {
            let running = Bus::new("shop", store).runtime().start().await.expect("start");
            let kept = "SELECT COUNT(*) FROM outbox_stream_message";
            eventually("the deletion", MINUTE, async || number(&db.connection, kept).await == left).await;
            running.stop().await.expect("stop");
        }
        let waiting = "SELECT COUNT(*) FROM outbox_queue_message";
        assert_eq!(number(&db.connection, waiting).await, 3);
    }

    /// The stream has many pages. No transaction copies more than one, and pruning leaves what the consumer still needs.
    async fn a_new_consumer_copies_the_stream_page_by_page(db: TestDatabase) {
        const MESSAGES: usize = 2200;
        let store = store(&db).await;
        let publisher = store.broker().publisher().await.expect("a publisher");
        join_all((0..MESSAGES).map(|_| publisher.publish(message()))).await;
        let mut subscription = store.subscribe(&store.broker(), &spec("c".to_owned())).await.expect("subscribe");
        assert_eq!(subscription.pending().await.expect("count").pending, MESSAGES as u64);
        make_older(&db, "seq > 0", 25).await;
        let mut sequences = Vec::new();
        while sequences.len() <= MESSAGES {
            let pulled = timeout(MINUTE, subscription.pull(200)).await.expect("a message").expect("pull");
            if sequences.is_empty() {
                assert!(number(&db.connection, "SELECT COUNT(*) FROM outbox_queue_message").await <= 1000);
                publisher.publish(message()).await.expect("stored");
                store.prune_messages().await.expect("prune");
            }
            sequences.extend(pulled.iter().map(|delivered| delivered.origin.sequence));
            join_all(pulled.iter().map(|delivered| delivered.handle.ack())).await;
        }
        assert_eq!(sequences, Vec::from_iter(1..=MESSAGES as u64 + 1));
        store.prune_messages().await.expect("prune");
        assert_eq!(number(&db.connection, "SELECT COUNT(*) FROM outbox_stream_message").await, 1);
    }

    /// Another process has settled a message in the moment in which this one claimed it.
    async fn a_claim_whose_message_is_gone_is_deleted(db: TestDatabase) {
        let store = store(&db).await;
        let mut subscription = store.subscribe(&store.broker(), &spec("c".to_owned())).await.expect("subscribe");
        let claim = "INSERT INTO outbox_queue_claim (queue, seq, state, deliveries, due_at) SELECT name, low_seq, 'active', 1, low_due_at FROM outbox_queue";
        db.connection.execute_unprepared(claim).await.expect(claim);
        assert_eq!(subscription.pull_waiting(5).await.expect("no messages").len(), 0);
        assert_eq!(number(&db.connection, "SELECT COUNT(*) FROM outbox_queue_claim").await, 0);
    }

    /// A process fetches ahead, and then its handler takes long. Others get what it does not need.
    async fn what_a_busy_process_has_fetched_ahead_goes_to_others(db: TestDatabase) {
        const MESSAGES: usize = 200;
        let store = store(&db).await;
        let spec = ConsumerSpec { ack_wait: Duration::from_secs(120), ..spec("c".to_owned()) };
        let mut busy = store.subscribe(&store.broker(), &spec).await.expect("subscribe");
        let mut idle = store.subscribe(&store.broker(), &spec).await.expect("subscribe");
        let publisher = store.broker().publisher().await.expect("a publisher");
        let published = join_all((0..MESSAGES).map(|_| publisher.publish(message()))).await;
        assert!(published.iter().all(Result::is_ok));
        let mut handled = 0;
        for _ in 0..8 {
            for delivered in busy.pull(1).await.expect("a message") {
                delivered.handle.ack().await.expect("acknowledged");
                handled += 1;
            }
        }
        while handled < MESSAGES {
            let pulled = timeout(Duration::from_secs(30), idle.pull(50)).await;
            for delivered in pulled.expect("all others").expect("messages") {
                delivered.handle.ack().await.expect("acknowledged");
                handled += 1;
            }
        }
    }

    /// During a deploy, processes of the former version open the consumer again with fewer subjects.
    async fn an_old_process_takes_no_subject_from_a_new_one(db: TestDatabase) {
        let store = store(&db).await;
        for subjects in [["shop.a", "shop.new"], ["shop.a", "shop.old"]] {
            let subjects = subjects.map(str::to_owned).to_vec();
            store.subscribe(&store.broker(), &ConsumerSpec { subjects, ..spec("c".to_owned()) }).await.expect("subscribe");
        }
        let publisher = store.broker().publisher().await.expect("a publisher");
        for subject in ["shop.new", "shop.old", "shop.other"] {
            let message = WireMessage { subject: subject.to_owned(), ..WireMessage::default() };
            publisher.publish(message).await.expect("stored");
        }
        let stored = number(&db.connection, "SELECT COUNT(*) FROM outbox_queue_message").await;
        assert_eq!(stored, 2);
    }

    /// A message was delivered again, and both deliveries are settled with others.
    async fn a_message_that_is_settled_twice_takes_no_other_along(db: TestDatabase) {
        let store = store(&db).await;
        let mut subscription = store.subscribe(&store.broker(), &spec("c".to_owned())).await.expect("subscribe");
        let publisher = store.broker().publisher().await.expect("a publisher");
        join_all((0..4).map(|_| publisher.publish(message()))).await;
        let mut delivered = Vec::new();
        while delivered.len() < 4 {
            delivered.extend(subscription.pull(4).await.expect("messages"));
        }
        delivered.sort_by_key(|delivered| delivered.origin.sequence);
        let handle = |index: usize| &delivered[index].handle;
        // Acknowledgements that arrive during this one share one statement.
        handle(0).ack().await.expect("settled");
        join_all([1, 3, 3].map(|index| handle(index).ack())).await;
        let third = number(&db.connection, "SELECT COUNT(*) FROM outbox_queue_message WHERE origin_seq = 3").await;
        assert_eq!(third, 1, "it is not settled");
    }
}

/// A process learns at once of what another one has stored, although it looks for itself only now and then.
#[tokio::test]
async fn processes_tell_each_other_of_messages() {
    let db = Database::Postgres.fresh().await;
    let (here, there) = (
        store(&db).await.broker(),
        SeaOrm::new(db.connection.clone()),
    );
    let mut subscription = there
        .subscribe(&there.broker(), &spec("c".to_owned()))
        .await
        .expect("subscribe");
    let publisher = here.publisher().await.expect("a publisher");
    let messages = async {
        for _ in 0..60 {
            // It has looked before the message is stored.
            let (delivered, stored) =
                join(subscription.pull(1), publisher.publish(message())).await;
            stored.expect("stored");
            delivered.expect("a message")[0]
                .handle
                .ack()
                .await
                .expect("settled");
        }
    };
    // Looking each second would take a minute.
    timeout(Duration::from_secs(20), messages)
        .await
        .expect("they are told");
}

pub(crate) async fn make_older(db: &TestDatabase, condition: &str, hours: u64) {
    let age = match db.kind {
        Database::Sqlite => Duration::from_hours(hours).as_micros().to_string(),
        _ => format!("INTERVAL '{hours}' HOUR"),
    };
    let sql =
        format!("UPDATE outbox_stream_message SET stored_at = stored_at - {age} WHERE {condition}");
    run(&db.connection, &sql).await;
}

fn message() -> WireMessage {
    WireMessage {
        subject: "shop.orders".to_owned(),
        ..WireMessage::default()
    }
}
