//! Events with the version of an entity: each change is applied once, in the order of the versions.

use outbox::{BoxError, Context, handler, handlers};
use outbox_core::store::{InboxStore, KindVersion, VersionTarget};
use outbox_tests::{TestDatabase, eventually, on_every_database};
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionTrait};

use crate::support::shop::{DEADLINE, OrderPlaced, Running, Shop, numbers, relay};

/// `number` is the version of the customer. A hundred comes with the customer's whole state.
#[handler(consumer = "following")]
async fn follow(order: OrderPlaced, tx: &DatabaseTransaction, cx: Context) -> Result<(), BoxError> {
    let customer = order.customer.unwrap_or_default();
    let version = order.number.try_into()?;
    let is_new = match version {
        100 => cx.is_newer(tx, ("customer", &customer), version).await?,
        _ => cx.is_next(tx, ("customer", &customer), version).await?,
    };
    if !is_new {
        return Ok(());
    }
    let sql = format!(
        "INSERT INTO steps (customer, number) VALUES ('{customer}', {})",
        order.number
    );
    tx.execute_unprepared(&sql).await?;
    Ok(())
}

on_every_database! {
    /// Changes that come twice, late or early are applied once, in their order. What comes after a missing one waits.
    async fn changes_of_an_entity_are_applied_in_order(db: TestDatabase) {
        let id = match db.connection.get_database_backend() {
            sea_orm::DbBackend::Postgres => "BIGSERIAL",
            sea_orm::DbBackend::MySql => "BIGINT AUTO_INCREMENT",
            _ => "INTEGER",
        };
        let steps = format!("CREATE TABLE steps (id {id} PRIMARY KEY, customer VARCHAR(9) NOT NULL, number BIGINT NOT NULL)");
        db.connection.execute_unprepared(&steps).await.unwrap();
        let shop = Shop::open(db).await;
        for number in [2, 1, 5, 3, 3, 1, 8, 4, 7, 6, 2, 10] {
            shop.order_for(number, Some("a")).await;
            shop.order_for(number, Some("b")).await;
        }
        for number in [100, 102, 101, 100, 9] {
            shop.order_for(number, Some("c")).await;
        }
        let runtime = shop.bus.runtime().broker(shop.broker.clone()).relay(relay());
        let running = Running::start(runtime.consumer(handlers![follow]));
        let waiting = "outbox_attempt WHERE last_error LIKE '%version 10 %version 9 is late%'";
        eventually("version 10 waits", DEADLINE, async || shop.count(waiting).await == 2).await;
        let applied = async |customer: &str| {
            let sql = format!("SELECT number FROM steps WHERE customer = '{customer}' ORDER BY id");
            numbers(&shop.db.connection, &sql).await
        };
        for customer in ["a", "b"] {
            assert_eq!(applied(customer).await, (1..=8).collect::<Vec<_>>());
        }
        eventually("the versions after the whole state", DEADLINE, async || applied("c").await == [100, 101, 102]).await;
        running.stop().await;
    }
}

/// Version 1 finds no row. Then version 2 commits.
#[tokio::test(flavor = "multi_thread")]
async fn the_first_version_of_an_entity_replaces_no_newer_one() {
    let shop = Shop::open(outbox_tests::Database::Postgres.fresh().await).await;
    let (store, db) = (shop.bus.store(), &shop.db.connection);
    let (older, newer) = (db.begin().await.unwrap(), db.begin().await.unwrap());
    let target = VersionTarget::New("7".to_owned());
    let product = |version| KindVersion {
        kind: "product".to_owned(),
        version,
    };
    let found = store
        .versions((&older).into(), "worker", ["7", "other"])
        .await;
    assert_eq!(found.unwrap(), []);
    store
        .set_version((&newer).into(), "worker", &target, &product(2), None)
        .await
        .unwrap();
    newer.commit().await.unwrap();
    let refused = store
        .set_version((&older).into(), "worker", &target, &product(1), None)
        .await;
    assert_eq!(
        refused.unwrap_err().kind(),
        outbox::error::StoreErrorKind::Busy
    );
}
