//! Another library runs outbox's statements in its own transactions. The application's pool stands for that library.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use outbox::{
    Bus, Context, Envelope, HandlerError, InboxRow, PublishOptions, SeaOrm, SqlStatement, State,
    handler, handlers, testing::Test,
};
use outbox_tests::{Database, TestDatabase, chain, on_databases, on_every_database};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr, TransactionTrait};
use uuid::Uuid;

use super::support::{Placed, Shipped, effect, effects, open, place, shipped};
use crate::support::{shop::numbers, statements::run_statements as run};

const FAILS_ONCE_BEFORE_ITS_COMMIT: i64 = 2;
const FAILS_AFTER_ITS_COMMIT: i64 = 3;
const HAS_NOTHING_TO_DO: i64 = 4;
const FORGETS_TO_COMMIT: i64 = 5;
const BEGINS_A_SECOND_TRANSACTION: i64 = 6;

#[handler(consumer = "shipping", max_attempts = 2)]
async fn ship(
    order: Placed,
    row: InboxRow,
    db: State<DatabaseConnection>,
    cx: Context,
) -> Result<(), HandlerError> {
    match order.number {
        HAS_NOTHING_TO_DO => return Ok(()),
        BEGINS_A_SECOND_TRANSACTION => cx.begin().await.map(drop).map_err(HandlerError::reject)?,
        _ => {}
    }
    let tx = db.begin().await?;
    run(&tx, [row.statement()]).await?;
    tx.execute_unprepared(&effect(order.number).0).await?;
    run(&tx, cx.statements(&Shipped(order.number))?).await?;
    match order.number {
        FAILS_ONCE_BEFORE_ITS_COMMIT if cx.attempt() == 1 => return Err("no label".into()),
        FORGETS_TO_COMMIT => return Ok(()),
        _ => tx.commit().await?,
    }
    if order.number == FAILS_AFTER_ITS_COMMIT {
        return Err(HandlerError::reject("no mail"));
    }
    Ok(())
}

#[handler(consumer = "shipping", timeout = Duration::from_secs(2))]
async fn ship_and_hang(
    order: Placed,
    row: InboxRow,
    db: State<DatabaseConnection>,
) -> Result<(), DbErr> {
    let tx = db.begin().await?;
    run(&tx, [row.statement()]).await?;
    tx.execute_unprepared(&effect(order.number).0).await?;
    tx.commit().await?;
    std::future::pending().await
}

/// The statements of the inbox rows, and the correlation ids of the events [`Shipped`].
#[derive(Default)]
struct Seen {
    rows: Mutex<Vec<SqlStatement>>,
    correlations: Mutex<Vec<String>>,
}

#[handler(consumer = "booking")]
async fn book(
    orders: Vec<Placed>,
    row: InboxRow,
    db: State<DatabaseConnection>,
    seen: State<Arc<Seen>>,
) -> Result<(), DbErr> {
    let statement = row.statement();
    seen.rows.lock().unwrap().push(statement.clone());
    let tx = db.begin().await?;
    run(&tx, [statement]).await?;
    for order in orders {
        tx.execute_unprepared(&effect(order.number).0).await?;
    }
    tx.commit().await
}

#[handler(consumer = "tracking")]
async fn track(event: Envelope<Shipped>, seen: State<Arc<Seen>>) -> Result<(), HandlerError> {
    seen.correlations.lock().unwrap().push(event.correlation_id);
    Ok(())
}

async fn publish(db: &TestDatabase, statements: Vec<SqlStatement>) {
    let tx = db.connection.begin().await.unwrap();
    run(&tx, statements).await.unwrap();
    tx.commit().await.unwrap();
}

async fn count(db: &TestDatabase, test: &Test, table: &str) -> i64 {
    let prefix = test.bus().store().table_prefix();
    numbers(
        &db.connection,
        &format!("SELECT COUNT(*) AS number FROM {prefix}{table}"),
    )
    .await[0]
}

on_every_database! {
    async fn the_statements_of_an_event_commit_with_their_transaction(db: TestDatabase) {
        let test = open(&db).await;
        let bus = test.bus();
        let rolled_back = db.connection.begin().await.unwrap();
        run(&rolled_back, bus.statements(&Shipped(9)).unwrap()).await.unwrap();
        rolled_back.rollback().await.unwrap();
        publish(&db, bus.statements(&Shipped(1)).unwrap()).await;
        let later = PublishOptions::new().delay(Duration::from_hours(2));
        publish(&db, bus.statements_with(&Shipped(2), later.clone()).unwrap()).await;
        let named = bus.statements_with(&Shipped(9), later.name("next")).unwrap_err();
        assert!(named.to_string().contains("remove the name"), "{named}");
        let invalid = PublishOptions::new().header("ce-type", "other");
        bus.statements_with(&Shipped(9), invalid).unwrap_err();

        let running = bus.runtime().start().await.unwrap();
        test.settle_within(Duration::from_hours(1)).await.unwrap();
        assert_eq!(shipped(&test).await, [1]);
        test.settle_within(Duration::from_hours(3)).await.unwrap();
        assert_eq!(shipped(&test).await, [1, 2]);
        running.stop().await.unwrap();
    }

    async fn the_inbox_row_in_a_handlers_own_transaction_decides_the_outcome(db: TestDatabase) {
        let test = open(&db).await;
        let seen = Arc::<Seen>::default();
        let runtime = test.bus().runtime().state(db.connection.clone()).state(Arc::clone(&seen));
        let running = runtime.consumer(handlers![ship]).consumer(handlers![track]).start().await.unwrap();
        test.deliver_twice(true);
        for number in 1..=6 {
            let options = PublishOptions::new().correlation_id("checkout");
            publish(&db, test.bus().statements_with(&Placed { number }, options).unwrap()).await;
        }
        test.settle().await.unwrap();
        assert_eq!(effects(&db.connection).await, [1, 2, 3]);
        assert_eq!(shipped(&test).await, [1, 2, 3]);
        assert!(seen.correlations.lock().unwrap().iter().all(|id| id == "checkout"));
        assert_eq!(count(&db, &test, "outbox_inbox WHERE consumer = 'test.shipping'").await, 4);
        let letters = test.dead_letters().await.unwrap();
        let has_error = |text| letters.iter().any(|letter| letter.error.contains(text));
        assert!(letters.len() == 2 && has_error("commit the transaction") && has_error("has its own transaction"), "{letters:#?}");
        running.stop().await.unwrap();
    }

    async fn a_time_out_after_the_handlers_own_commit_repeats_no_effect(db: TestDatabase) {
        let test = open(&db).await;
        let runtime = test.bus().runtime().state(db.connection.clone());
        let running = runtime.consumer(handlers![ship_and_hang]).start().await.unwrap();
        place(test.bus(), [1]).await;
        test.settle().await.unwrap();
        assert_eq!(effects(&db.connection).await, [1]);
        assert!(test.dead_letters().await.unwrap().is_empty());
        running.stop().await.unwrap();
    }

    async fn the_inbox_rows_of_a_batch_can_be_inserted_only_once(db: TestDatabase) {
        let test = open(&db).await;
        let seen = Arc::<Seen>::default();
        place(test.bus(), 1..=3).await;
        let runtime = test.bus().runtime().state(db.connection.clone()).state(Arc::clone(&seen));
        let running = runtime.consumer(handlers![book]).start().await.unwrap();
        test.settle().await.unwrap();
        // Two other services give their events the same id.
        let options = PublishOptions::new().id(Uuid::now_v7());
        for (service, number) in [("north", 4), ("south", 5), ("south", 5)] {
            let bus = Bus::new(service, test.bus().store().clone());
            publish(&db, bus.statements_with(&Placed { number }, options.clone()).unwrap()).await;
            test.settle().await.unwrap();
        }
        assert_eq!(effects(&db.connection).await, [1, 2, 3, 4, 5]);
        let rows = seen.rows.lock().unwrap().clone();
        for copy in rows {
            let tx = db.connection.begin().await.unwrap();
            let error = run(&tx, [copy]).await.unwrap_err();
            assert!(matches!(error.sql_err(), Some(sea_orm::SqlErr::UniqueConstraintViolation(_))), "{error}");
            tx.rollback().await.unwrap();
        }
        running.stop().await.unwrap();
    }
}

on_databases! { [postgres, mariadb]
    async fn the_statements_of_an_event_fail_outside_a_transaction(db: TestDatabase) {
        let test = open(&db).await;
        for options in [PublishOptions::new(), PublishOptions::new().delay(Duration::from_hours(1))] {
            let statements = test.bus().statements_with(&Shipped(1), options).unwrap();
            run(&db.connection, statements).await.unwrap_err();
        }
        assert_eq!(count(&db, &test, "outbox_event").await + count(&db, &test, "outbox_held").await, 0);
    }
}

#[tokio::test]
async fn an_event_with_two_targets_has_two_statements() {
    let db = Database::Sqlite.fresh().await;
    let store = SeaOrm::builder(db.connection.clone())
        .target("analytics")
        .build()
        .unwrap();
    let bus = Bus::builder("shop", store)
        .route("shop.>", ["default", "analytics"])
        .build();
    bus.migrate().await.unwrap();
    publish(&db, bus.statements(&Shipped(1)).unwrap()).await;
    for table in ["outbox_event", "outbox_event_analytics"] {
        assert_eq!(
            numbers(
                &db.connection,
                &format!("SELECT COUNT(*) AS number FROM {table}")
            )
            .await,
            [1]
        );
    }
}

#[tokio::test]
async fn an_inbox_row_without_an_inbox_is_refused() {
    let db = Database::Sqlite.fresh().await;
    let test = open(&db).await;
    let runtime = test.bus().runtime().state(db.connection.clone());
    let error = runtime
        .consumer(handlers![ship].without_inbox())
        .start()
        .await
        .unwrap_err();
    assert!(
        chain(&error).contains("takes `InboxRow`, which needs an inbox"),
        "{error}"
    );
}
