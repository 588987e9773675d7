//! The search path of a handler's session on PostgreSQL, with and without a hook of the user's pool.

use outbox::{AnyTransaction, Consumer, handler, handlers, testing::Test};
use outbox_tests::Database;
use sea_orm::{ConnectOptions, ConnectionTrait, DatabaseTransaction, DbErr};
use sqlx::{Connection, Executor};

use super::support::{Placed, place, start};
use crate::support::shop::numbers;

/// More than the handlers' pool has connections.
const EACH: i64 = 30;

/// A deferred trigger copies each note into the table `copies` of the search path.
fn tables_of(schema: &str) -> String {
    format!(
        "CREATE SCHEMA IF NOT EXISTS {schema};
         CREATE TABLE {schema}.notes (number BIGINT); CREATE TABLE {schema}.copies (number BIGINT);
         CREATE FUNCTION {schema}.copy_note() RETURNS trigger LANGUAGE plpgsql
             AS 'BEGIN INSERT INTO copies VALUES (NEW.number); RETURN NULL; END';
         CREATE CONSTRAINT TRIGGER copied AFTER INSERT ON {schema}.notes INITIALLY DEFERRED
             FOR EACH ROW EXECUTE FUNCTION {schema}.copy_note()"
    )
}

async fn note(order: Placed, tx: &impl ConnectionTrait) -> Result<(), DbErr> {
    if order.number <= EACH {
        tx.execute_unprepared("SET search_path = acme").await?;
    }
    let insert = format!("INSERT INTO notes VALUES ({})", order.number);
    tx.execute_unprepared(&insert).await.map(drop)
}

#[handler(consumer = "notes")]
async fn note_quickly(order: Placed, tx: &AnyTransaction) -> Result<(), DbErr> {
    note(order, tx).await
}

#[handler(consumer = "notes")]
async fn note_with_sea_orm(order: Placed, tx: &DatabaseTransaction) -> Result<(), DbErr> {
    note(order, tx).await
}

#[derive(Clone, Copy)]
enum Hook {
    None,
    SetsPath,
    DiscardsSession,
}

impl Hook {
    /// Returns the schema that the pool's connections have first in their search path.
    fn install(self, options: &mut ConnectOptions) -> &'static str {
        match self {
            Self::None => {}
            Self::SetsPath => {
                options.set_schema_search_path("app");
                return "app";
            }
            Self::DiscardsSession => {
                options.map_sqlx_postgres_pool_opts(|pool| {
                    pool.after_release(|connection, _| {
                        Box::pin(async {
                            connection.clear_cached_statements().await?;
                            connection.execute("DISCARD ALL").await.map(|_| true)
                        })
                    })
                });
            }
        }
        "public"
    }
}

async fn assert_notes_in_their_schemas(hook: Hook, consumer: Consumer) {
    let db = Database::Postgres.fresh().await;
    let mut options = ConnectOptions::new(&db.url);
    let usual = hook.install(&mut options);
    for schema in ["acme", usual] {
        let create = tables_of(schema);
        db.connection.execute_unprepared(&create).await.unwrap();
    }
    let pool = sea_orm::Database::connect(options).await.unwrap();
    let test = Test::new(pool).await.unwrap();
    let running = start(&test, [consumer]).await;
    for (schema, orders) in [("acme", 1..=EACH), (usual, EACH + 1..=2 * EACH)] {
        place(test.bus(), orders.clone()).await;
        test.settle().await.unwrap();
        let copies = format!("SELECT number FROM {schema}.copies ORDER BY number");
        let copies = numbers(&db.connection, &copies).await;
        assert_eq!(copies, Vec::from_iter(orders), "{schema}");
    }
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_path_lasts_for_the_deferred_triggers_of_one_message() {
    for hook in [Hook::None, Hook::SetsPath, Hook::DiscardsSession] {
        let shared = handlers![note_quickly].messages_per_transaction(8);
        for consumer in [
            handlers![note_quickly],
            handlers![note_with_sea_orm],
            shared,
        ] {
            Box::pin(assert_notes_in_their_schemas(hook, consumer)).await;
        }
    }
}
