//! The tests that run a scenario many times also run on a server, and find the same mistakes there.

use outbox_tests::{Database, of_database, test_on};

use super::kit;

outbox_tests::per_database! {
    use outbox::{
        BoxError, Bus, Runtime, State, handler, handlers,
        saga::{Saga, SagaEntry, SagaState},
        testing::{DatabaseConnection, Deadlines, Scenario, crash_everywhere, in_every_order},
    };
    use outbox_tests::Database;
    use serde::{Deserialize, Serialize};
    use sqlx::{Executor, Pool, Transaction};

    use crate::drivers::support::{CREATE_EFFECTS, Placed, Shipped, effect, effects};

    #[handler(consumer = "shipping")]
    async fn ship(order: Placed, tx: &mut Transaction<'_, Db>) -> sqlx::Result<()> {
        tx.execute(effect(-order.number)).await.map(drop)
    }

    #[handler(consumer = "shipping")]
    async fn ship_through_the_pool(order: Placed, pool: State<Pool<Db>>) -> sqlx::Result<()> {
        pool.execute(effect(-order.number)).await.map(drop)
    }

    #[derive(Default, Serialize, Deserialize, SagaState)]
    #[saga(name = "parcels")]
    struct Parcels {}

    #[handler(consumer = "shipping")]
    async fn split(order: Placed, saga: SagaEntry<Parcels>, _: &mut Transaction<'_, Db>) -> sqlx::Result<()> {
        let mut saga = saga.or_start(Parcels::default).unwrap();
        saga.set_deadline(std::time::Duration::from_mins(1), Shipped(order.number));
        Ok(())
    }

    #[handler(consumer = "shipping")]
    async fn finish(shipped: Shipped, mut saga: Saga<Parcels>, connection: &mut DbConnection) -> sqlx::Result<()> {
        saga.complete();
        connection.execute(effect(-shipped.0)).await.map(drop)
    }

    struct Shipping {
        server: Option<String>,
        consumer: fn() -> outbox::Consumer,
    }

    impl Scenario for Shipping {
        fn server(&self) -> Option<String> {
            self.server.clone()
        }

        async fn prepare(&self, db: &DatabaseConnection) -> Result<(), BoxError> {
            sea_orm::ConnectionTrait::execute_unprepared(db, CREATE_EFFECTS).await?;
            Ok(())
        }

        fn service(&self, bus: &Bus) -> Runtime {
            let pool = bus.sqlx_pool::<Db>().unwrap().clone();
            bus.runtime().state(pool).consumer((self.consumer)())
        }

        async fn act(&self, bus: &Bus) -> Result<(), BoxError> {
            let mut tx = bus.begin_sqlx::<Db>().await?;
            tx.execute(effect(7)).await?;
            bus.publish(&mut tx, &Placed { number: 7 }).await?;
            Ok(tx.commit().await?)
        }

        async fn check(&self, db: &DatabaseConnection) -> Result<(), BoxError> {
            match effects(db).await[..] {
                [] | [-7, 7] => Ok(()),
                ref wrong => Err(format!("the effects are {wrong:?}").into()),
            }
        }
    }

    /// A child of `crash_everywhere` runs the test again, and must not start another server.
    async fn scenario(kind: Database, consumer: fn() -> outbox::Consumer) -> Shipping {
        let is_child = std::env::var_os("OUTBOX_CRASH_FILE").is_some();
        let server = match kind {
            Database::Sqlite => None,
            _ if is_child => None,
            _ => Some(kind.fresh().await.url),
        };
        Shipping { server, consumer }
    }

    pub(super) async fn right(kind: Database) {
        let runs = crash_everywhere(&scenario(kind, || handlers![ship]).await).await.unwrap();
        assert!(runs >= 10, "{runs}");
    }

    pub(super) async fn wrong(kind: Database) {
        let error = crash_everywhere(&scenario(kind, || handlers![ship_through_the_pool]).await).await.unwrap_err();
        assert!(error.to_string().contains("RETURN\": the effects are [-7, -7, 7]"), "{error}");
    }

    pub(super) async fn orders(kind: Database) {
        let scenario = scenario(kind, || handlers![split, finish]).await;
        assert_eq!(in_every_order(&scenario, Deadlines::Last).await.unwrap(), 1);
    }
}

async fn a_service_with_sqlx_survives_each_crash(kind: Database) {
    of_database!(kind, kit, right(kind).await);
}

test_on!(a_service_with_sqlx_survives_each_crash: postgres, mariadb, mysql, sqlite);

async fn the_crashes_find_a_write_through_the_pool(kind: Database) {
    of_database!(kind, kit, wrong(kind).await);
}

test_on!(the_crashes_find_a_write_through_the_pool: postgres, mysql);

async fn each_order_of_a_saga_runs_on_a_server(kind: Database) {
    of_database!(kind, kit, orders(kind).await);
}

test_on!(each_order_of_a_saga_runs_on_a_server: postgres, mariadb, mysql);
