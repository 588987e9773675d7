//! A handler runs SeaORM's entities in `&AnyTransaction`.

use std::assert_matches;

use outbox::{AnyTransaction, Context, HandlerError, OpenTx, SeaOrm, handler, handlers};
use outbox_tests::{Database, test_on};
use sea_orm::{
    ActiveModelTrait, ConnectionTrait, DbErr, EntityTrait, Set, Statement, TransactionTrait,
};

use super::support::{Placed, Shipped, assert_dead, effects, open, place, shipped, start};

mod effect {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
    #[sea_orm(table_name = "effects")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub number: i64,
    }

    #[derive(Clone, Copy, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

const FAILS: i64 = 2;
const ROLLS_BACK: i64 = 3;

/// Has the bound that the guide recommends for repository code.
async fn announce(
    cx: &Context,
    tx: &(impl ConnectionTrait + OpenTx<SeaOrm>),
    number: i64,
) -> Result<(), HandlerError> {
    Ok(cx.publish(tx, &Shipped(number)).await.map(drop)?)
}

#[handler(consumer = "shipping", max_attempts = 1)]
async fn ship(order: Placed, tx: &AnyTransaction, cx: Context) -> Result<(), HandlerError> {
    let number = Set(order.number);
    let saved = effect::ActiveModel { number }.insert(tx).await?;
    assert_eq!(
        effect::Entity::find_by_id(order.number).one(tx).await?,
        Some(saved)
    );
    announce(&cx, tx, order.number).await?;
    match order.number {
        FAILS => Err(HandlerError::retry("no carrier")),
        ROLLS_BACK => Ok(tx.execute_unprepared("ROLLBACK").await.map(drop)?),
        _ => Ok(()),
    }
}

async fn entities_and_events_commit_together(kind: Database) {
    let db = kind.fresh().await;
    let test = open(&db).await;
    let running = start(&test, [handlers![ship]]).await;
    place(test.bus(), [1, FAILS]).await;
    test.settle().await.unwrap();
    assert_dead(&test, "no carrier").await;

    // The commit must not report a success.
    place(test.bus(), [ROLLS_BACK, 4]).await;
    test.settle().await.unwrap();
    assert_eq!(test.dead_letters().await.unwrap().len(), 2);
    assert_eq!(effects(&db.connection).await, [1, 4]);
    assert_eq!(shipped(&test).await, [1, 4]);
    running.stop().await.unwrap();
}

test_on!(entities_and_events_commit_together: postgres, mariadb, mysql, sqlite);

async fn fail_a_query(tx: &impl ConnectionTrait) {
    let query = Statement::from_string(tx.get_database_backend(), "SELECT * FROM missing");
    assert_matches!(tx.query_one_raw(query).await, Err(DbErr::Query(_)));
}

#[handler(consumer = "shipping", max_attempts = 1)]
async fn query_badly(_: Placed, tx: &AnyTransaction) -> Result<(), HandlerError> {
    fail_a_query(tx).await;
    Err(HandlerError::reject("the variant is right"))
}

#[tokio::test]
async fn a_failed_query_has_the_variant_of_sea_orm() {
    let db = Database::Sqlite.fresh().await;
    fail_a_query(&db.connection.begin().await.unwrap()).await;
    let test = open(&db).await;
    let running = start(&test, [handlers![query_badly]]).await;
    place(test.bus(), [1]).await;
    test.settle().await.unwrap();
    assert_dead(&test, "the variant is right").await;
    running.stop().await.unwrap();
}
