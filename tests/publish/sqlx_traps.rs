//! The [traps](super::traps) against each transaction of sqlx that outbox begins.

use outbox_tests::{Database, PgBouncer, Postgres, TestDatabase, of_database, on_every_database};

use crate::publish::sqlx_traps;

outbox_tests::per_database! {
    use std::any::TypeId;

    use outbox::{Bus, SeaOrm};
    use outbox_core::{
        internal::SqlxCell,
        store::{InboxStore, InboxWriter, Store},
    };
    use outbox_tests::TestDatabase;
    use sqlx::{Acquire, Executor, Transaction};
    use uuid::Uuid;

    use crate::{
        publish::traps::{TRAPS, Trap, cancel_a_failing_statement, check_commit, lose_a_deadlock},
        store::support::{key, run, store},
    };

    async fn nested_write<'a>(tx: &'a mut Transaction<'_, Db>) -> Transaction<'a, Db> {
        let mut nested = tx.begin().await.unwrap();
        nested.execute("INSERT INTO things VALUES (2)").await.unwrap();
        nested
    }

    /// A nested transaction of sqlx borrows its parent, so it can outlive the commit only if it is leaked.
    async fn spring(trap: Trap, tx: &mut Transaction<'_, Db>, db: &TestDatabase) {
        let insert = || sqlx::query("INSERT INTO things VALUES (1)");
        tx.execute(insert()).await.unwrap();
        let mut unprepared = async |sql: &'static str| tx.execute(sql).await.map(drop);
        match trap {
            Trap::Nothing => {}
            Trap::NestedCommitted => nested_write(tx).await.commit().await.unwrap(),
            Trap::NestedRolledBack => {
                nested_write(tx).await.rollback().await.unwrap();
                tx.execute("INSERT INTO things VALUES (3)").await.unwrap();
            }
            Trap::NestedDropped => drop(nested_write(tx).await),
            Trap::NestedAlive => std::mem::forget(nested_write(tx).await),
            Trap::NestedAliveWithoutAWrite => std::mem::forget(tx.begin().await.unwrap()),
            Trap::NestedAliveAfterARollback => {
                nested_write(tx).await.rollback().await.unwrap();
                std::mem::forget(nested_write(tx).await);
            }
            Trap::SwallowedError => drop(tx.execute(insert()).await.unwrap_err()),
            Trap::SwallowedUnpreparedError => drop(unprepared("INSERT INTO things VALUES (1)").await.unwrap_err()),
            Trap::CancelledFailingStatement => cancel_a_failing_statement(unprepared, db).await,
            Trap::Rollback => unprepared("ROLLBACK").await.unwrap(),
            Trap::RollbackAndBegin => unprepared("ROLLBACK; BEGIN").await.unwrap(),
            Trap::SwallowedDeadlock => lose_a_deadlock(unprepared, db).await,
            Trap::Commit => drop(unprepared("COMMIT").await),
        }
    }

    pub(super) async fn try_each_trap(db: TestDatabase) {
        store(&db).await;
        run(&db.connection, "CREATE TABLE things (number BIGINT PRIMARY KEY)").await;
        let only_connection = db.connect(1).await;
        let bus = Bus::new("shop", only_connection.clone());
        let cell = TypeId::of::<SqlxCell<Db>>();
        for trap in TRAPS {
            let mut tx = bus.begin_sqlx::<Db>().await.unwrap();
            spring(trap, &mut tx, &db).await;
            let is_committed = tx.commit().await.is_ok();
            check_commit(trap, is_committed, &db, &only_connection, &format!("{trap:?}, application")).await;

            let writer = InboxWriter::new("traps");
            writer.set_borrowed(Some(cell));
            let (tx, _) = bus.store().begin_recorded(&writer, &[key(&Uuid::now_v7())]).await.unwrap();
            let lent: &SqlxCell<Db> = SeaOrm::lend(&tx, cell).unwrap().downcast_ref().unwrap();
            spring(trap, &mut *lent.lock().await, &db).await;
            let is_committed = bus.store().commit_recorded(tx, &writer).await.is_ok();
            check_commit(trap, is_committed, &db, &only_connection, &format!("{trap:?}, handler")).await;

            if trap != Trap::Commit {
                let mut tx = bus.begin_sqlx::<Db>().await.unwrap();
                spring(trap, &mut tx, &db).await;
                drop(tx);
                check_commit(Trap::Rollback, false, &db, &only_connection, &format!("{trap:?}, dropped")).await;
            }
        }
    }
}

on_every_database! {
    async fn a_commit_of_sqlx_succeeds_only_if_it_has_saved_everything(db: TestDatabase) {
        of_database!(db.kind, sqlx_traps, try_each_trap(db).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_of_sqlx_behind_pgbouncer_succeeds_only_if_it_has_saved_everything() {
    let server = Postgres::start().await;
    let pooler = PgBouncer::start(server.port()).await;
    let url = pooler.server().create_database().await;
    postgres::try_each_trap(TestDatabase::on(Database::Postgres, url).await).await;
}
