//! Code that is generic over the transaction, and returns `DbErr`.

use std::{assert_matches, time::Duration};

use outbox::{
    Bus, Context, InTransaction, IntegrationEvent, State,
    error::{StoreError, StoreErrorKind},
    handler, handlers,
    testing::Test,
};
use outbox_core::Store;
use outbox_tests::{Database, TestDatabase, on_every_database};
use sea_orm::{
    ActiveModelTrait, ConnectionTrait, DatabaseTransaction, DbErr, EntityTrait, RuntimeErr, Set,
    SqlErr, TransactionTrait,
};
use serde::{Deserialize, Serialize};

use crate::support::shop::numbers;

mod order {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, DeriveEntityModel)]
    #[sea_orm(table_name = "orders")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub number: i64,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

#[derive(Debug, PartialEq, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.saved")]
struct Saved(i64);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.requested")]
struct Requested(i64);

/// The recipe of the guide: it replaces a `publish` in `after_save`.
async fn save(bus: &Bus, tx: &impl InTransaction, number: i64) -> Result<(), DbErr> {
    let order = order::ActiveModel {
        number: Set(number),
    };
    let order = order.insert(tx).await?;
    bus.publish(tx, &Saved(order.number)).await?;
    Ok(())
}

async fn save_and_regret(bus: &Bus, tx: &impl InTransaction, number: i64) -> Result<(), DbErr> {
    let savepoint = tx.begin().await?;
    save(bus, &savepoint, number).await?;
    assert!(order::Entity::find_by_id(number).one(tx).await?.is_some());
    savepoint.rollback().await
}

#[handler(consumer = "orders", max_attempts = 1)]
async fn on_request(
    request: Requested,
    tx: &DatabaseTransaction,
    bus: State<Bus>,
    cx: Context,
) -> Result<(), DbErr> {
    assert_eq!(cx.attempt(), 1);
    save(&bus, tx, request.0).await
}

async fn open(db: &TestDatabase, statements: &[&str]) -> Test {
    let test = Test::new(db.connection.clone()).await.unwrap();
    for sql in statements {
        let sql = sql.replace("{prefix}", test.bus().store().table_prefix());
        db.connection.execute_unprepared(&sql).await.unwrap();
    }
    test
}

async fn request(test: &Test, number: i64) {
    let bus = test.bus();
    let publish =
        bus.transaction(async |tx| Ok::<_, DbErr>(bus.publish(tx, &Requested(number)).await?));
    publish.await.unwrap();
    let runtime = bus.runtime().state(bus.clone());
    let running = runtime
        .consumer(handlers![on_request])
        .start()
        .await
        .unwrap();
    test.settle_within(Duration::from_hours(1)).await.unwrap();
    running.stop().await.unwrap();
}

on_every_database! {
    async fn a_repository_saves_and_publishes_in_any_transaction(db: TestDatabase) {
        let test = open(&db, &["CREATE TABLE orders (number BIGINT PRIMARY KEY)"]).await;
        let bus = test.bus();
        // Spawned, so that the futures of generic code have to be `Send`.
        let spawned = bus.clone();
        tokio::spawn(async move {
            let tx = spawned.begin().await?;
            save(&spawned, &tx, 1).await?;
            save_and_regret(&spawned, &tx, 7).await?;
            Ok::<_, DbErr>(tx.commit().await?)
        }).await.unwrap().unwrap();
        let tx = db.connection.begin().await.unwrap();
        save(bus, &tx, 2).await.unwrap();
        tx.commit().await.unwrap();
        let twice = bus.transaction(async |tx| {
            save(bus, tx, 8).await?;
            save(bus, tx, 8).await
        });
        let error = twice.await.unwrap_err();
        assert!(matches!(error.sql_err(), Some(SqlErr::UniqueConstraintViolation(_))), "{error}");
        request(&test, 3).await;
        assert_eq!(test.published::<Saved>().await.unwrap(), [1, 2, 3].map(Saved));
        assert_eq!(numbers(&db.connection, "SELECT number FROM orders ORDER BY number").await, [1, 2, 3]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conversion_to_db_err_hides_no_deadlock() {
    let db = Database::Postgres.fresh().await;
    let statements = [
        "CREATE TABLE orders (number BIGINT UNIQUE DEFERRABLE INITIALLY DEFERRED)",
        "CREATE SEQUENCE calls",
        "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            CASE nextval('calls')
                WHEN 1 THEN RAISE 'the payload is secret';
                WHEN 2, 3, 4 THEN RAISE deadlock_detected;
                ELSE RETURN NEW;
            END CASE;
        END $$",
        "CREATE TRIGGER fail BEFORE INSERT ON {prefix}outbox_event FOR EACH ROW
            WHEN (NEW.event_type = 'shop.orders.saved') EXECUTE FUNCTION fail()",
    ];
    let test = open(&db, &statements).await;
    let bus = test.bus();
    let fail = async || {
        let saved = bus.transaction(async |tx| save(bus, tx, 1).await);
        saved.await.unwrap_err()
    };
    let refused = format!("{:?}", fail().await);
    assert!(
        refused.contains("shop.orders.saved") && !refused.contains("secret"),
        "{refused}"
    );
    let DbErr::Exec(RuntimeErr::SqlxError(deadlock)) = fail().await else {
        panic!("the driver's error is gone");
    };
    assert_eq!(
        deadlock.as_database_error().unwrap().code().unwrap(),
        "40P01"
    );

    // The handler has one attempt, and meets two deadlocks.
    request(&test, 1).await;
    assert_eq!(test.published::<Saved>().await.unwrap(), [Saved(1)]);

    // The constraint is checked by the COMMIT.
    let duplicate = fail().await.sql_err();
    assert_matches!(duplicate, Some(SqlErr::UniqueConstraintViolation(_)));

    // Errors that no statement has returned, such as the one of `cx.begin()` for a copy.
    for kind in [StoreErrorKind::Busy, StoreErrorKind::Unavailable] {
        let error = DbErr::from(StoreError::new(kind, "begin", "no answer"));
        assert_eq!(bus.store().classify(&error), Some(kind));
    }
}
