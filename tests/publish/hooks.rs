//! `publish_checked`, for code that has only SeaORM's `ConnectionTrait`.

use std::{future::poll_fn, task::Poll, time::Duration};

use futures_util::FutureExt;
use outbox::{Bus, IntegrationEvent, PublishOptions, testing::Test};
use outbox_tests::{Database, TestDatabase, connect, on_every_database};
use sea_orm::{ActiveModelTrait, ConnectionTrait, DbErr, Set, TransactionTrait};
use serde::{Deserialize, Serialize};

use crate::support::shop::numbers;

tokio::task_local! {
    /// Several tests share a process, so the hook cannot get its bus from a `static`.
    static BUS: Bus;
}

#[derive(Debug, PartialEq, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.saved")]
struct Saved(i64);

mod order {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, DeriveEntityModel)]
    #[sea_orm(table_name = "orders")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub number: i64,
    }

    #[async_trait::async_trait]
    impl ActiveModelBehavior for ActiveModel {
        async fn after_save<C: ConnectionTrait>(
            order: Model,
            db: &C,
            _: bool,
        ) -> Result<Model, DbErr> {
            let bus = super::BUS.get();
            bus.publish_checked(db, &super::Saved(order.number)).await?;
            Ok(order)
        }
    }
}

async fn save(bus: &Bus, db: &impl ConnectionTrait, number: i64) -> Result<(), DbErr> {
    let order = order::ActiveModel {
        number: Set(number),
    };
    BUS.scope(bus.clone(), order.insert(db)).await.map(drop)
}

on_every_database! {
    async fn a_hook_publishes_only_in_a_transaction(db: TestDatabase) {
        let pool = &db.connection;
        pool.execute_unprepared("CREATE TABLE orders (number BIGINT PRIMARY KEY)").await.unwrap();
        let test = Test::new(pool.clone()).await.unwrap();
        let bus = test.bus();

        let tx = bus.begin().await.unwrap();
        save(bus, &tx, 1).await.unwrap();
        let savepoint = tx.begin().await.unwrap();
        save(bus, &savepoint, 7).await.unwrap();
        savepoint.rollback().await.unwrap();
        tx.commit().await.unwrap();

        let tx = pool.begin().await.unwrap();
        save(bus, &tx, 2).await.unwrap();
        tx.commit().await.unwrap();

        let tx = pool.begin().await.unwrap();
        save(bus, &tx, 8).await.unwrap();
        tx.rollback().await.unwrap();

        let error = save(bus, pool, 3).await.unwrap_err().to_string();
        assert!(error.contains("no transaction is open") && error.contains("shop.orders.saved"), "{error}");
        let later = PublishOptions::new().delay(Duration::from_secs(1)).name("later");
        bus.publish_checked_with(pool, &Saved(9), later).await.unwrap_err();

        let running = bus.runtime().start().await.unwrap();
        test.settle_within(Duration::from_hours(1)).await.unwrap();
        running.stop().await.unwrap();
        assert_eq!(test.published::<Saved>().await.unwrap(), [1, 2].map(Saved));
        assert_eq!(numbers(pool, "SELECT number FROM orders ORDER BY number").await, [1, 2, 3]);
    }
}

/// An HTTP server drops a request's future when the client disconnects.
#[tokio::test]
async fn a_dropped_check_leaves_no_transaction_open_in_the_pool() {
    let db = Database::Sqlite.fresh().await;
    let pool = connect(&db.url, 1).await.unwrap();
    let bus = Bus::new("shop", pool.clone());
    for round in 0..1000 {
        let mut publishing = bus.publish_checked(&pool, &Saved(1));
        let mut polls_left = round % 4;
        poll_fn(|context| {
            if publishing.poll_unpin(context).is_ready() || polls_left == 0 {
                return Poll::Ready(());
            }
            polls_left -= 1;
            Poll::Pending
        })
        .await;
        drop(publishing);
        let tx = pool.begin().await.expect("no transaction is open");
        tx.rollback().await.unwrap();
    }
}
