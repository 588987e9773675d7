//! A transaction of the wrong database or library is refused, with the fix.

use std::assert_matches;

use outbox::{
    BoxError, Consumer, Context, HandlerError, handler, handlers,
    middleware::{HandledDelivery, Next, TransactionalDelivery, from_fn},
};
use outbox_tests::{Database, chain};
use sea_orm::DatabaseTransaction;
use sqlx::{Executor, PgConnection, Postgres, Sqlite, SqliteConnection};

use super::support::{Placed, assert_dead, effect, effects, open, place, start};

#[handler(consumer = "shipping")]
async fn for_postgres(_: Placed, _: &mut PgConnection) -> Result<(), HandlerError> {
    Ok(())
}

#[tokio::test]
async fn a_handler_for_another_database_is_refused_at_the_start() {
    let test = open(&Database::Sqlite.fresh().await).await;
    let runtime = test.bus().runtime().consumer(handlers![for_postgres]);
    let error = chain(&runtime.start().await.unwrap_err());
    for part in [
        "for_postgres",
        "PgConnection",
        "sqlx::Transaction<'_, Sqlite>",
    ] {
        assert!(error.contains(part), "{error}");
    }
    let error = chain(&test.bus().begin_sqlx::<Postgres>().await.unwrap_err());
    assert!(error.contains("write `begin_sqlx::<Sqlite>()`"), "{error}");
}

#[handler(consumer = "shipping")]
async fn begin_postgres(_: Placed, cx: Context) -> Result<(), HandlerError> {
    Ok(cx.begin_sqlx::<Postgres>().await.map(drop)?)
}

#[handler(consumer = "shipping")]
async fn begin_both(order: Placed, cx: Context) -> Result<(), HandlerError> {
    cx.begin_sqlx::<Sqlite>()
        .await?
        .execute(effect(order.number))
        .await?;
    Ok(cx.begin().await.map(drop)?)
}

#[handler(consumer = "shipping")]
async fn begin_twice(_: Placed, _: &mut SqliteConnection, cx: Context) -> Result<(), HandlerError> {
    Ok(cx.begin_sqlx::<Sqlite>().await.map(drop)?)
}

#[handler(consumer = "shipping")]
async fn ship(order: Placed, connection: &mut SqliteConnection) -> sqlx::Result<()> {
    connection.execute(effect(order.number)).await.map(drop)
}

/// A layer that would skip its statement for a handler with sqlx.
async fn set_tenant(
    request: TransactionalDelivery,
    next: Next<TransactionalDelivery>,
) -> Result<HandledDelivery, BoxError> {
    let _ = request.tx::<DatabaseTransaction>();
    next.run(request).await
}

#[tokio::test]
async fn a_mix_of_transactions_fails_with_the_fix_and_has_no_effect() {
    let cases: [(Consumer, &str); 4] = [
        (handlers![begin_postgres], "asks for another database"),
        (handlers![begin_both], "a transaction of another library"),
        (handlers![begin_twice], "already borrows its transaction"),
        (
            handlers![ship].layer_in_transaction(from_fn(set_tenant)),
            "delivery.tx::<AnyTransaction>()",
        ),
    ];
    for (consumer, fix) in cases {
        let db = Database::Sqlite.fresh().await;
        let test = open(&db).await;
        let running = start(&test, [consumer.options(|options| options.max_attempts(1))]).await;
        place(test.bus(), [1]).await;
        test.settle().await.unwrap();
        assert_dead(&test, fix).await;
        assert_eq!(effects(&db.connection).await, [0; 0]);
        running.stop().await.unwrap();
    }
}

#[test]
fn an_error_of_the_bus_keeps_its_kind_as_an_error_of_sqlx() {
    use outbox::error::{StoreError, StoreErrorKind};
    let store = outbox::SeaOrm::new(sea_orm::DatabaseConnection::default());
    for kind in [
        StoreErrorKind::Busy,
        StoreErrorKind::Unavailable,
        StoreErrorKind::Other,
    ] {
        let error = sqlx::Error::from(StoreError::new(kind, "test", "the cause"));
        assert!(error.to_string().contains("the cause"), "{error}");
        assert_eq!(outbox::store::Store::classify(&store, &error), Some(kind));
    }
}

#[tokio::test]
async fn a_program_can_still_match_the_errors_of_sqlx() {
    let db = Database::Postgres.fresh().await;
    let bus = outbox::Bus::new("shop", db.connect(1).await);
    let mut tx = bus.begin_sqlx::<Postgres>().await.unwrap();
    let fails_at_commit = "CREATE TABLE t (n INT UNIQUE DEFERRABLE INITIALLY DEFERRED); INSERT INTO t VALUES (1), (1)";
    tx.execute(fails_at_commit).await.unwrap();
    let error = sqlx::Error::from(tx.commit().await.unwrap_err());
    assert!(
        error
            .as_database_error()
            .is_some_and(|error| error.is_unique_violation()),
        "{error}"
    );

    let error = sqlx::Error::from(bus.begin_sqlx::<Sqlite>().await.unwrap_err());
    assert_matches!(error, sqlx::Error::Configuration(_));
    bus.sqlx_pool::<Postgres>().unwrap().close().await;
    let error = sqlx::Error::from(bus.begin_sqlx::<Postgres>().await.unwrap_err());
    assert_matches!(error, sqlx::Error::PoolClosed);
}
