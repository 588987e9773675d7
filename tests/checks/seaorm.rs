//! The usual ways to test and to migrate a SeaORM application.

use outbox::{
    Bus, HandlerError, SeaOrm, error::HandlerErrorKind, handler, handlers, testing::Test,
};
use outbox_tests::{Database, TestDatabase, chain, eventually, on_every_database};
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DbBackend, DbErr, MockDatabase, TransactionTrait,
};
use sea_orm_migration::{
    MigrationName, MigrationTrait, MigratorTrait, SchemaManager, async_trait::async_trait,
};

use crate::support::shop::{DEADLINE, OrderPlaced, numbers};

const ORDER: OrderPlaced = OrderPlaced {
    number: 1,
    customer: None,
};

#[handler(consumer = "billing")]
async fn bill(_: OrderPlaced) -> Result<(), HandlerError> {
    Err(HandlerError::reject("no card"))
}

async fn run_a_test(db: &DatabaseConnection) -> Test {
    let test = Test::new(db.clone()).await.unwrap();
    let running = test
        .bus()
        .runtime()
        .consumer(handlers![bill])
        .start()
        .await
        .unwrap();
    let tx = test.bus().begin().await.unwrap();
    test.bus().publish(&tx, &ORDER).await.unwrap();
    tx.commit().await.unwrap();
    test.settle().await.unwrap();
    assert_eq!(test.published::<OrderPlaced>().await.unwrap().len(), 1);
    assert_eq!(test.dead_letters().await.unwrap().len(), 1);
    running.stop().await.unwrap();
    test
}

struct Migrator;

impl MigratorTrait for Migrator {
    fn migrations() -> Vec<Box<dyn MigrationTrait>> {
        vec![Box::new(Self)]
    }
}

impl MigrationName for Migrator {
    fn name(&self) -> &str {
        "m0001_outbox"
    }
}

#[async_trait]
impl MigrationTrait for Migrator {
    async fn up(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        SeaOrm::builder(DatabaseConnection::default())
            .migrate_with(manager.get_connection())
            .await
    }

    async fn down(&self, _: &SchemaManager) -> Result<(), DbErr> {
        Ok(())
    }
}

on_every_database! {
    async fn tests_share_a_database_and_leave_no_table(db: TestDatabase) {
        let pool = db.connect(5).await;
        let first = tokio::join!(run_a_test(&pool), run_a_test(&pool));
        let second = run_a_test(&pool).await;
        pool.close().await.unwrap();
        drop((first, second));
        let tables = match db.kind {
            Database::Sqlite => "sqlite_master WHERE name LIKE '%outbox%'",
            Database::Postgres => "pg_tables WHERE schemaname = 'public'",
            _ => "information_schema.tables WHERE table_schema = DATABASE()",
        };
        let count = format!("SELECT COUNT(*) AS number FROM {tables}");
        eventually("no table", DEADLINE, async || numbers(&db.connection, &count).await == [0]).await;
    }

    async fn each_way_to_migrate_leaves_working_tables(db: TestDatabase) {
        let (db, bus) = (&db.connection, Bus::new("shop", db.connection.clone()));
        for way in ["up", "fresh", "refresh", "sync"] {
            let migrated = match way {
                "up" => <Migrator as MigratorTrait>::up(db, None).await,
                "fresh" => Migrator::fresh(db).await,
                "refresh" => Migrator::refresh(db).await,
                _ => db.get_schema_builder().sync(db).await,
            };
            migrated.expect(way);
            bus.check_schema().await.expect(way);
            // As a test that rolls its transaction back.
            let tx = db.begin().await.unwrap();
            bus.publish(&tx, &ORDER).await.expect(way);
            tx.rollback().await.unwrap();
        }
    }
}

#[tokio::test]
async fn the_database_of_a_test_can_be_dropped() {
    let (db, other) = (
        Database::Postgres.fresh().await,
        Database::Postgres.fresh().await,
    );
    let _test = run_a_test(&db.connection).await;
    db.connection.close_by_ref().await.unwrap();
    let url = url::Url::parse(&db.url).unwrap();
    other
        .connection
        .execute_unprepared(&format!("DROP DATABASE \"{}\"", &url.path()[1..]))
        .await
        .unwrap();
}

#[tokio::test]
async fn a_mock_database_is_refused_by_name() {
    let db = MockDatabase::new(DbBackend::Postgres).into_connection();
    let (bus, tx) = (Bus::new("shop", db.clone()), db.begin().await.unwrap());
    for error in [
        chain(&Test::new(db.clone()).await.unwrap_err()),
        chain(&bus.migrate().await.unwrap_err()),
        chain(&bus.begin().await.unwrap_err()),
        chain(&bus.publish(&tx, &ORDER).await.unwrap_err()),
        chain(&bus.cancel(&tx, "timer").await.unwrap_err()),
        chain(&bus.runtime().start().await.unwrap_err()),
    ] {
        assert!(error.contains("`MockDatabase`"), "{error}");
    }
}

#[tokio::test]
async fn the_error_of_a_handler_passes_through_anyhow() {
    let error = async { anyhow::Ok(bill(ORDER).await?) }.await.unwrap_err();
    assert_eq!(error.to_string(), "no card");
    assert_eq!(HandlerError::from(error).kind(), HandlerErrorKind::Reject);
}
