//! On PostgreSQL, a transaction of sqlx sends its BEGIN and its COMMIT together with other statements.

use std::{
    any::TypeId,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use outbox::{
    AnyTransaction, SeaOrm,
    error::{StoreError, StoreErrorKind},
};
use outbox_core::{
    internal::SqlxCell,
    store::{InboxStore, InboxWriter, Recorded, Store},
};
use outbox_tests::{PgBouncer, Postgres, eventually};
use sqlx::{Executor, postgres::PgPoolOptions};
use uuid::Uuid;

use crate::{store::support::key, support::shop::DEADLINE};

fn writer() -> InboxWriter {
    let writer = InboxWriter::new("shipping");
    writer.set_borrowed(Some(TypeId::of::<SqlxCell<sqlx::Postgres>>()));
    writer
}

async fn begin(store: &SeaOrm, id: Uuid) -> Result<(AnyTransaction, Recorded), StoreError> {
    let (tx, recorded) = store.begin_recorded(&writer(), &[key(&id)]).await?;
    Ok((tx, recorded[0]))
}

async fn handle_new(store: &SeaOrm) {
    let (tx, recorded) = begin(store, Uuid::now_v7()).await.unwrap();
    assert_eq!(recorded, Recorded::New);
    store.commit_recorded(tx, &writer()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_waits_briefly_and_spoils_no_connection_also_behind_pgbouncer() {
    let server = Postgres::start().await;
    let pooler = PgBouncer::start(server.port()).await;
    for url in [
        server.server().create_database().await,
        pooler.server().create_database().await,
    ] {
        let store = SeaOrm::new(sqlx::PgPool::connect(&url).await.unwrap());
        store.migrate().await.unwrap();
        let id = Uuid::now_v7();
        let (first, _) = begin(&store, id).await.unwrap();
        assert_eq!(
            begin(&store, id).await.unwrap_err().kind(),
            StoreErrorKind::Busy
        );
        handle_new(&store).await;
        store.commit_recorded(first, &writer()).await.unwrap();

        let (copy, recorded) = begin(&store, id).await.unwrap();
        assert_eq!(recorded, Recorded::Duplicate);
        store.rollback(copy).await.unwrap();
        handle_new(&store).await;
        assert!(
            !server.log_tail().contains("WARNING"),
            "{}",
            server.log_tail()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pools_hook_runs_after_each_message_and_outside_a_transaction() {
    const MESSAGES: usize = 20;
    let db = outbox_tests::Database::Postgres.fresh().await;
    SeaOrm::new(db.connection.clone()).migrate().await.unwrap();
    let releases = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&releases);
    let options = PgPoolOptions::new().after_release(move |connection, _| {
        let counter = Arc::clone(&counter);
        Box::pin(async move {
            let outside = connection
                .execute("SELECT 1 WHERE now() = statement_timestamp()")
                .await?;
            counter.fetch_add(outside.rows_affected() as usize, Ordering::SeqCst);
            Ok(true)
        })
    });
    let store = SeaOrm::new(options.connect(&db.url).await.unwrap());
    for _ in 0..MESSAGES {
        let (tx, _) = begin(&store, Uuid::now_v7()).await.unwrap();
        let before = releases.load(Ordering::SeqCst);
        store.commit_recorded(tx, &writer()).await.unwrap();
        eventually("the hook", DEADLINE, async || {
            releases.load(Ordering::SeqCst) > before
        })
        .await;
    }
}
