//! The round trips of one message on PostgreSQL, from the application's `BEGIN` to the handler's `COMMIT`. A proxy counts them.

use std::time::Duration;

use outbox::{
    AnyTransaction, Bus, HandlerError, IntegrationEvent, Running, Runtime, handler, handlers,
};
use outbox_tests::{Database, Periods, PostgresTap, connect, eventually, set_periods};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};

use crate::support::shop::{DEADLINE, Shop};

/// Background statements and preparations fall between those of some messages. The shortest trace has none.
const MESSAGES: i64 = 40;
const ORDER: &str = "INSERT INTO orders (number) VALUES (1)";
const EFFECT: &str = "INSERT INTO effects (number) VALUES (1)";

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.notes.written", key = author)]
struct NoteWritten {
    author: Option<String>,
    text: String,
}

const NOTE: NoteWritten = NoteWritten {
    author: None,
    text: String::new(),
};

#[handler(consumer = "notes")]
async fn file_note(_: NoteWritten, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    tx.execute_unprepared(EFFECT).await?;
    Ok(())
}

#[handler(consumer = "notes")]
async fn file_note_with_sqlx(
    _: NoteWritten,
    connection: &mut sqlx::PgConnection,
) -> sqlx::Result<()> {
    sqlx::raw_sql(EFFECT).execute(connection).await?;
    Ok(())
}

#[handler(consumer = "notes")]
async fn file_note_quickly(_: NoteWritten, tx: &AnyTransaction) -> Result<(), HandlerError> {
    tx.execute_unprepared(EFFECT).await?;
    Ok(())
}

struct Fixture {
    shop: Shop,
    tap: PostgresTap,
}

impl Fixture {
    async fn open() -> Self {
        set_periods(|periods| *periods = Periods::DEFAULT);
        let shop = Shop::open(Database::Postgres.fresh().await).await;
        let tap = PostgresTap::start(&shop.db.url).await;
        Self { shop, tap }
    }

    /// A bus with separate connections, as in a separate process.
    async fn process(&self) -> Bus {
        Bus::new("shop", connect(self.tap.url(), 5).await.unwrap())
    }

    /// The shortest trace of a message. It leaves out what no message waits for: pings, and the relay's deletion of rows.
    async fn trace(&self, bus: &Bus, note: &NoteWritten) -> Vec<String> {
        let mut traces = Vec::new();
        for count in 1..=MESSAGES {
            let _ = self.tap.take();
            let tx = bus.begin().await.unwrap();
            tx.execute_unprepared(ORDER).await.unwrap();
            bus.publish(&tx, note).await.unwrap();
            tx.commit().await.unwrap();
            eventually("the effect", DEADLINE, async || {
                self.shop.count("effects").await == count
            })
            .await;
            self.shop.await_empty("outbox_queue_message").await;
            let mut trace = self.tap.take();
            let is_deletion = |sql: &str| {
                sql.starts_with("DELETE FROM \"outbox_event\"")
                    || sql.contains("INSERT INTO \"outbox_confirmed\"")
            };
            trace.retain(|sql| !sql.is_empty() && !is_deletion(sql));
            let begin = trace.iter().position(|sql| sql == "BEGIN").unwrap();
            let effect = trace.iter().position(|sql| sql == EFFECT).unwrap();
            let commit = trace[effect..]
                .iter()
                .position(|sql| sql == "COMMIT" || sql.ends_with("; COMMIT AND CHAIN"))
                .unwrap();
            traces.push(trace[begin..=effect + commit].to_vec());
        }
        self.shop
            .db
            .connection
            .execute_unprepared("DELETE FROM effects")
            .await
            .unwrap();
        traces.into_iter().min_by_key(Vec::len).unwrap()
    }
}

async fn with_consumer(runtime: Runtime) -> Running {
    runtime
        .consumer(handlers![file_note])
        .start()
        .await
        .unwrap()
}

/// The application has 4, the store has 1, and the handler has 5.
#[tokio::test(flavor = "multi_thread")]
async fn one_process_takes_ten() {
    let fixture = Fixture::open().await;
    let bus = fixture.process().await;
    let _running = with_consumer(bus.runtime()).await;
    let trace = fixture.trace(&bus, &NOTE).await;
    assert_eq!(trace.len(), 10, "{trace:#?}");

    // A transaction that lends its handle pays for that alone.
    let lending = bus.begin().await.unwrap();
    DatabaseTransaction::execute_unprepared(&lending, "SELECT 1")
        .await
        .unwrap();
    lending.commit().await.unwrap();
    let with_key = NoteWritten {
        author: Some("ada".to_owned()),
        ..NOTE
    };
    let trace = fixture.trace(&bus, &with_key).await;
    assert_eq!(trace.len(), 10, "{trace:#?}");
}

/// The handler has 3 in place of 5.
#[tokio::test(flavor = "multi_thread")]
async fn a_handler_with_sqlx_takes_eight() {
    let fixture = Fixture::open().await;
    let bus = fixture.process().await;
    let runtime = bus.runtime().consumer(handlers![file_note_with_sqlx]);
    let _running = runtime.start().await.unwrap();
    let trace = fixture.trace(&bus, &NOTE).await;
    assert_eq!(trace.len(), 8, "{trace:#?}");
}

/// Two notifications, the relay's read and the fetch are added.
#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_is_not_the_leader_takes_fourteen() {
    let fixture = Fixture::open().await;
    let _leader = fixture.process().await.runtime().start().await.unwrap();
    let bus = fixture.process().await;
    let _worker = with_consumer(bus.runtime().without_relay()).await;
    let trace = fixture.trace(&bus, &NOTE).await;
    assert_eq!(trace.len(), 14, "{trace:#?}");

    // A frozen client could stall a large result, so that is read without the queue's lock.
    let large = NoteWritten {
        text: "x".repeat(100_000),
        ..NOTE
    };
    let trace = fixture.trace(&bus, &large).await;
    assert_eq!(trace.len(), 15, "{trace:#?}");
}

/// The relay's read replaces the store.
#[tokio::test(flavor = "multi_thread")]
async fn jetstream_takes_ten() {
    let fixture = Fixture::open().await;
    let bus = fixture.process().await;
    let _running = with_consumer(bus.runtime().broker(fixture.shop.broker.clone())).await;
    let trace = fixture.trace(&bus, &NOTE).await;
    assert_eq!(trace.len(), 10, "{trace:#?}");
}

/// The handler has 3, and runs SeaORM's queries.
#[tokio::test(flavor = "multi_thread")]
async fn jetstream_with_any_transaction_takes_eight() {
    let fixture = Fixture::open().await;
    let bus = fixture.process().await;
    let runtime = bus.runtime().broker(fixture.shop.broker.clone());
    let _running = runtime
        .consumer(handlers![file_note_quickly])
        .start()
        .await
        .unwrap();
    let trace = fixture.trace(&bus, &NOTE).await;
    assert_eq!(trace.len(), 8, "{trace:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn settling_takes_one() {
    let fixture = Fixture::open().await;
    let bus = fixture.process().await;
    let _running = with_consumer(bus.runtime()).await;
    bus.transaction(async |tx| Ok::<_, outbox::BoxError>(bus.publish(tx, &NOTE).await?))
        .await
        .unwrap();
    eventually("the effect", DEADLINE, async || {
        fixture.shop.count("effects").await == 1
    })
    .await;
    fixture.shop.await_empty("outbox_queue_message").await;
    let trace = fixture.tap.take();
    let is_settling = |sql: &&String| {
        !sql.starts_with("PREPARE") && sql.contains("DELETE FROM \"outbox_queue_message\"")
    };
    assert_eq!(trace.iter().filter(is_settling).count(), 1, "{trace:#?}");
    let effect = trace.iter().position(|sql| sql == EFFECT).unwrap();
    assert!(
        !trace[effect..].iter().any(|sql| sql == "BEGIN"),
        "{trace:#?}"
    );
}

/// A shared pool gets no notifications, as on MySQL and behind a pooler. The publisher, the leader and the worker are three processes.
#[tokio::test(flavor = "multi_thread")]
async fn without_notifications_polls_follow_the_traffic() {
    let fixture = Fixture::open().await;
    set_periods(|periods| periods.flow = Duration::from_secs(6));
    let polling = async || {
        let store = outbox::SeaOrm::builder(connect(fixture.tap.url(), 10).await.unwrap());
        Bus::new("shop", store.share_connections().build().unwrap())
    };
    let _leader = polling().await.runtime().start().await.unwrap();
    let consumers = (0..10).map(|number| handlers![file_note].named(format!("notes-{number}")));
    let worker = consumers.fold(polling().await.runtime().without_relay(), Runtime::consumer);
    let _worker = worker.start().await.unwrap();

    // The polls per second of the leader and of the worker.
    let rates = async || {
        let began = std::time::Instant::now();
        let _ = fixture.tap.take();
        tokio::time::sleep(Duration::from_secs(2)).await;
        let trace = fixture.tap.take();
        let rate = |words: &str| {
            let polls = trace
                .iter()
                .filter(|sql| !sql.starts_with("PREPARE") && sql.contains(words));
            polls.count() as f64 / began.elapsed().as_secs_f64()
        };
        [
            rate("AS occurred_micros, attempts FROM"),
            rate("AS read_at FROM \"outbox_queue\" WHERE"),
        ]
    };
    let bus = &fixture.shop.bus;
    for _ in 0..2 {
        eventually("frequent polls", DEADLINE, async || {
            bus.transaction(async |tx| Ok::<_, outbox::BoxError>(bus.publish(tx, &NOTE).await?))
                .await
                .unwrap();
            let rates = rates().await;
            assert!(rates.iter().all(|rate| *rate <= 20.0), "{rates:?}");
            // Idle processes poll once per second. A busy machine does not reach the highest rate.
            rates
                .iter()
                .all(|rate| *rate > 3.0)
                .then_some(())
                .ok_or(format!("{rates:?}"))
        })
        .await;
        eventually("idle polls", DEADLINE, async || {
            let rates = rates().await;
            rates
                .iter()
                .all(|rate| *rate <= 1.5)
                .then_some(())
                .ok_or(format!("{rates:?}"))
        })
        .await;
    }
}
