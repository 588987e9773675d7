//! The recipes of `docs/guide/recipes.md` and `docs/production/scaling.md`. The first modules contain the code of these pages.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use outbox::{
    Bus, IntegrationEvent, SeaOrm,
    admin::{Action, MessageFilter},
    handlers,
    testing::Test,
};
use outbox_tests::{Database, NatsServer, Operate, TestDatabase, chain, eventually};
use sea_orm::ConnectionTrait;

use crate::{
    guide::procedures::{await_effects, order, record, with_effects},
    support::{
        quotes::not_quoted,
        shop::{DEADLINE, Shop, await_count, connect, numbers},
    },
};

#[rustfmt::skip]
mod undo {
    use outbox::{Consumer, IntegrationEvent, handler, handlers};
    use sea_orm::{ActiveModelTrait, DatabaseTransaction, DbErr, EntityTrait, Set};
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.orders.placed", key = order_id)]
    struct OrderPlaced { order_id: i64 }

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.orders.cancelled", key = order_id)]
    struct OrderCancelled { order_id: i64 }

    #[handler(consumer = "holds")]
    async fn hold_card(event: OrderPlaced, tx: &DatabaseTransaction) -> Result<(), DbErr> {
        hold::ActiveModel { order_id: Set(event.order_id) }.insert(tx).await?;
        Ok(())
    }

    #[handler(consumer = "holds")]
    async fn release_card(event: OrderCancelled, tx: &DatabaseTransaction) -> Result<(), DbErr> {
        hold::Entity::delete_by_id(event.order_id).exec(tx).await?;
        Ok(())
    }

    pub(super) fn consumer() -> Consumer {
        handlers![hold_card, release_card].ordered()
    }

    mod hold {
        use sea_orm::entity::prelude::*;
        #[sea_orm::model]
        #[derive(Clone, Debug, DeriveEntityModel)]
        #[sea_orm(table_name = "holds")]
        pub struct Model { #[sea_orm(primary_key, auto_increment = false)] pub order_id: i64 }
        impl ActiveModelBehavior for ActiveModel {}
    }

    pub(super) const fn placed(order_id: i64) -> impl IntegrationEvent { OrderPlaced { order_id } }
    pub(super) fn cancelled(order_id: i64) -> impl IntegrationEvent {
        OrderCancelled { order_id }
    }
}

#[rustfmt::skip]
mod breaker {
    use std::time::Duration;

    use outbox::{BoxError, Consumer, HandlerError, IntegrationEvent, State, handler, handlers};
    use serde::{Deserialize, Serialize};
    use sqlx::PgPool;

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.jobs.deliver", key = host)]
    struct Deliver { host: String, post_id: i64 }

    const MAY_CALL: &str = "
        WITH half_open AS (
            UPDATE circuits SET open_until = now() + interval '1 minute'
            WHERE host = $1 AND failures >= 5 AND open_until <= now() RETURNING host
        )
        SELECT EXISTS (SELECT FROM half_open) OR NOT EXISTS (SELECT FROM circuits WHERE host = $1 AND failures >= 5)";
    const CLOSE: &str = "DELETE FROM circuits WHERE host = $1";
    const COUNT_FAILURE: &str = "
        INSERT INTO circuits (host, failures, open_until) VALUES ($1, 1, now() + interval '1 minute')
        ON CONFLICT (host) DO UPDATE SET failures = circuits.failures + 1, open_until = excluded.open_until";

    #[handler(consumer = "deliveries")]
    async fn deliver(job: Deliver, pool: State<PgPool>) -> Result<(), HandlerError> {
        let may_call: bool = sqlx::query_scalar(MAY_CALL).bind(&job.host).fetch_one(&*pool).await?;
        if !may_call {
            return Err(HandlerError::unavailable_for("the host's circuit is open", Duration::from_mins(1)));
        }
        let result = tokio::time::timeout(Duration::from_secs(10), send(&job)).await;
        let result = result.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let record = if result.is_ok() { CLOSE } else { COUNT_FAILURE };
        sqlx::query(record).bind(&job.host).execute(&*pool).await?;
        result.map_err(HandlerError::retry)
    }

    pub(super) fn deliveries() -> Consumer {
        handlers![deliver].concurrency_per_key(2).tolerate_failures()
    }

    async fn send(job: &Deliver) -> Result<(), BoxError> {
        super::call_host(&job.host)
    }

    pub(super) fn job(host: &str, post_id: i64) -> impl IntegrationEvent {
        Deliver { host: host.to_owned(), post_id }
    }
}

#[rustfmt::skip]
mod reports {
    use std::time::{Duration, UNIX_EPOCH};

    use outbox::{BoxError, Bus, Context, HandlerError, IntegrationEvent, PublishOptions, handler};
    use serde::{Deserialize, Serialize};
    use sqlx::{Postgres, Transaction};

    /// `due` is in seconds since 1970.
    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.reports.due")]
    struct ReportDue { report_id: i64, due: i64 }

    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.jobs.send-report", key = report_id)]
    struct SendReport { report_id: i64 }

    fn timer(next: &ReportDue) -> PublishOptions {
        let due = UNIX_EPOCH + Duration::from_secs(next.due.unsigned_abs());
        PublishOptions::new().at(due).name(format!("report-{}", next.report_id))
    }

    /// Call it when the user creates or changes a schedule.
    async fn set_schedule(bus: &Bus, tx: &mut Transaction<'_, Postgres>, first: ReportDue, every: i64) -> Result<(), BoxError> {
        let save = "INSERT INTO reports (id, due, every) VALUES ($1, $2, $3) ON CONFLICT (id) DO UPDATE SET due = $2, every = $3";
        sqlx::query(save).bind(first.report_id).bind(first.due).bind(every).execute(&mut **tx).await?;
        bus.publish_with(&mut *tx, &first, timer(&first)).await?;
        Ok(())
    }

    #[handler(consumer = "report-timers")]
    async fn start_report(event: ReportDue, tx: &mut Transaction<'_, Postgres>, cx: Context) -> Result<(), HandlerError> {
        let now = cx.now().duration_since(UNIX_EPOCH)?.as_secs().cast_signed().max(event.due);
        let advance = "UPDATE reports SET due = due + every * (($3 - due) / every + 1) WHERE id = $1 AND due = $2 RETURNING due";
        let next = sqlx::query_scalar(advance).bind(event.report_id).bind(event.due).bind(now);
        let Some(due) = next.fetch_optional(&mut **tx).await? else {
            return Ok(()); // The user has changed or deleted the schedule.
        };
        let next = ReportDue { report_id: event.report_id, due };
        cx.publish_with(&mut *tx, &next, timer(&next)).await?;
        cx.publish(&mut *tx, &SendReport { report_id: event.report_id }).await?;
        Ok(())
    }

    pub(super) async fn every_hour_from(bus: &Bus, pool: &sqlx::PgPool, report_id: i64, due: i64) {
        let mut tx = pool.begin().await.unwrap();
        set_schedule(bus, &mut tx, ReportDue { report_id, due }, 3600).await.unwrap();
        tx.commit().await.unwrap();
    }

    pub(super) fn timers() -> outbox::Consumer {
        outbox::handlers![start_report]
    }
}

#[rustfmt::skip]
mod tenants {
    use outbox::{BoxError, Bus, Consumer, JetStream, Running, StreamSpec};
    use sea_orm::DatabaseConnection;

    pub(super) async fn start(tenant: &str, db: DatabaseConnection, nats_url: &str, consumer: Consumer) -> Result<(Bus, Running), BoxError> {
        let bus = Bus::new("shop", db);
        bus.migrate().await?;
        let stream = StreamSpec::new("SHOP", ["shop.>"]);
        let broker = JetStream::builder().namespace(tenant).stream(stream).connect(nats_url).await?;
        let running = bus.runtime().broker(broker).consumer(consumer).start().await?;
        Ok((bus, running))
    }
}

#[rustfmt::skip]
mod relays {
    use outbox::{BoxError, Bus, JetStream, Running};

    /// Runs only the relay of `target`, such as "analytics".
    pub(super) async fn relay(bus: &Bus, target: &str, broker: JetStream) -> Result<Running, BoxError> {
        Ok(bus.with_target(target).runtime().broker(broker).start().await?)
    }
}

#[test]
fn the_pages_show_the_tested_code() {
    // The recipes before this heading have no SQL, and are only compiled.
    let recipes = include_str!("../../docs/guide/recipes.md");
    let (_, recipes) = recipes.split_once("## A circuit breaker per host").unwrap();
    for page in [
        include_str!("../../docs/guide/tenants.md"),
        recipes,
        include_str!("../../docs/production/scaling.md"),
    ] {
        let tests = concat!(
            include_str!("recipes.rs"),
            include_str!("../faults/several_databases.rs")
        );
        // The page's `send` is a stub.
        let tests = tests.replace("super::call_host(&job.host)", "Ok(())");
        assert_eq!(not_quoted(page, &tests), [""; 0]);
    }
}

async fn publish(bus: &Bus, event: &impl IntegrationEvent) {
    let tx = bus.begin().await.unwrap();
    bus.publish(&tx, event).await.unwrap();
    tx.commit().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_tenant_has_a_database_and_a_namespace() {
    let nats = NatsServer::start().await;
    let mut started = Vec::new();
    for tenant in ["acme", "tenant-7"] {
        let db = with_effects(Database::Sqlite).await;
        let start = tenants::start(
            tenant,
            db.connection.clone(),
            nats.nats().url(),
            handlers![record],
        );
        started.push((start.await.unwrap(), db));
    }
    for (first, ((bus, _), _)) in [10, 20].into_iter().zip(&started) {
        order(bus, first..first + 10).await;
    }
    for (first, ((_, running), db)) in [10, 20].into_iter().zip(started) {
        await_effects(&db, first..first + 10).await;
        running.stop().await.unwrap();
    }

    // Without namespaces.
    let mut results = Vec::new();
    for _ in 0..2 {
        let db = with_effects(Database::Sqlite).await;
        let bus = Bus::new("shop", db.connection.clone());
        bus.migrate().await.unwrap();
        let runtime = bus.runtime().broker(connect(&nats).await);
        results.push((runtime.consumer(handlers![record]).start().await, db));
    }
    let refused = results.remove(1).0.unwrap_err();
    assert!(chain(&refused).contains("installation"), "{refused:?}");
    let (first, _db) = results.remove(0);
    first.unwrap().stop().await.unwrap();
}

/// Each target has its relays, and one of them stops.
#[tokio::test(flavor = "multi_thread")]
async fn a_process_runs_the_relay_of_one_target() {
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let targets = ["analytics", "partner"];
    let store = SeaOrm::builder(shop.db.connection.clone());
    let store = store.target(targets[0]).target(targets[1]);
    let bus = Bus::new("shop", store.build().unwrap());
    bus.migrate().await.unwrap();
    let buses = targets.map(|target| bus.with_target(target));
    order(&buses[0], 0..10).await;
    order(&buses[1], 10..20).await;
    let start = async |target| {
        relays::relay(&bus, target, shop.broker.clone())
            .await
            .unwrap()
    };
    let first = start(targets[0]).await;
    shop.await_published(0..10).await;
    assert_eq!(buses[1].admin().backlog().await.unwrap().pending, 10);
    let others = [start(targets[0]).await, start(targets[1]).await];
    shop.await_published(0..20).await;

    first.stop().await.unwrap();
    order(&buses[0], 20..21).await;
    shop.await_published(0..21).await;
    for running in others {
        running.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_that_follows_at_once_releases_each_hold() {
    let db = Database::Sqlite.fresh().await;
    db.connection
        .execute_unprepared("CREATE TABLE holds (order_id INTEGER PRIMARY KEY)")
        .await
        .unwrap();
    let test = Test::new(db.connection.clone()).await.unwrap();
    test.deliver_out_of_order(true);
    for order_id in 1..=40 {
        publish(test.bus(), &undo::placed(order_id)).await;
        publish(test.bus(), &undo::cancelled(order_id)).await;
    }
    publish(test.bus(), &undo::placed(41)).await;
    let running = test
        .bus()
        .runtime()
        .consumer(undo::consumer())
        .start()
        .await
        .unwrap();
    test.settle().await.unwrap();
    assert_eq!(
        numbers(&db.connection, "SELECT order_id AS number FROM holds").await,
        [41]
    );
    running.stop().await.unwrap();
}

/// The host `down` fails while this is `true`.
static IS_DOWN: AtomicBool = AtomicBool::new(true);
static CALLS_WHILE_DOWN: AtomicUsize = AtomicUsize::new(0);

fn call_host(host: &str) -> Result<(), outbox::BoxError> {
    if host == "down" && IS_DOWN.load(SeqCst) {
        CALLS_WHILE_DOWN.fetch_add(1, SeqCst);
        return Err("503".into());
    }
    Ok(())
}

async fn with_table(definition: &str) -> (TestDatabase, Bus, sqlx::PgPool) {
    let db = Database::Postgres.fresh().await;
    db.connection
        .execute_unprepared(&format!("CREATE TABLE {definition}"))
        .await
        .unwrap();
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let pool = db.connection.get_postgres_connection_pool().clone();
    (db, bus, pool)
}

async fn count(db: &TestDatabase, from: &str) -> i64 {
    numbers(
        &db.connection,
        &format!("SELECT COUNT(*) AS number FROM {from}"),
    )
    .await[0]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_circuit_opens_for_one_host_and_closes_again() {
    let (db, bus, pool) =
        with_table("circuits (host TEXT PRIMARY KEY, failures INT, open_until TIMESTAMPTZ)").await;
    for post_id in 0..20 {
        publish(&bus, &breaker::job("down", post_id)).await;
    }
    publish(&bus, &breaker::job("up", 0)).await;
    let running = bus
        .runtime()
        .state(pool)
        .consumer(breaker::deliveries())
        .start()
        .await
        .unwrap();
    let waiting =
        "outbox_attempt WHERE last_error LIKE '%circuit is open%' AND next_attempt_at IS NOT NULL";
    await_count("the waiting jobs", 20, async || count(&db, waiting).await).await;
    // Two calls run at a time, so one can begin before the fifth failure is counted.
    assert!(CALLS_WHILE_DOWN.load(SeqCst) <= 6);
    await_count("the other host", 1, async || {
        count(&db, "outbox_inbox").await
    })
    .await;

    IS_DOWN.store(false, SeqCst);
    db.connection
        .execute_unprepared("UPDATE circuits SET open_until = now()")
        .await
        .unwrap();
    await_count("all jobs", 21, async || {
        let all = Action::RetryNow(MessageFilter::default().into());
        bus.admin().act(all).await.unwrap();
        count(&db, "outbox_inbox").await
    })
    .await;
    assert_eq!(
        count(&db, "circuits").await + count(&db, "outbox_dead_letter").await,
        0
    );
    running.stop().await.unwrap();
}

/// Both schedules have missed five periods. The user changes the second one while its timer waits for the consumer.
#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_of_a_user_continues_and_ignores_an_outdated_timer() {
    let (db, bus, pool) =
        with_table("reports (id BIGINT PRIMARY KEY, due BIGINT, every BIGINT)").await;
    let now = std::time::UNIX_EPOCH
        .elapsed()
        .unwrap()
        .as_secs()
        .cast_signed();
    let relay = bus.runtime().start().await.unwrap();
    for report_id in [1, 2] {
        reports::every_hour_from(&bus, &pool, report_id, now - 5 * 3600).await;
    }
    await_count("the due timers", 2, async || {
        count(&db, "outbox_stream_message").await
    })
    .await;
    reports::every_hour_from(&bus, &pool, 2, now + 1800).await;

    let running = bus
        .runtime()
        .consumer(reports::timers())
        .start()
        .await
        .unwrap();
    await_count("the handled timers", 2, async || {
        count(&db, "outbox_inbox").await
    })
    .await;
    eventually("an empty outbox", DEADLINE, async || {
        count(&db, "outbox_event").await == 0
    })
    .await;
    let jobs = "outbox_stream_message WHERE subject = 'shop.jobs.send-report'";
    assert_eq!(count(&db, jobs).await, 1);
    let due = numbers(
        &db.connection,
        "SELECT due AS number FROM reports ORDER BY id",
    )
    .await;
    assert_eq!(due, [now + 3600, now + 1800]);
    assert_eq!(
        count(&db, "outbox_held WHERE reason = 'scheduled'").await,
        2
    );
    running.stop().await.unwrap();
    relay.stop().await.unwrap();
}
