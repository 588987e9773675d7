//! SQLite rolls a transaction back automatically when its disk is full.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
};

use outbox::{Bus, handlers};
use outbox_tests::{Database, eventually};
use sea_orm::{ConnectOptions, ConnectionTrait, DatabaseConnection};

use crate::{
    guide::procedures::{order, record, with_effects},
    support::shop::{DEADLINE, numbers},
};

#[derive(Default)]
struct Disk {
    is_full: AtomicBool,
    failed_commits: AtomicU32,
}

/// A hook turns each commit into a rollback and an error, as a full disk does.
async fn connect(url: &str, disk: &Arc<Disk>) -> DatabaseConnection {
    let (mut options, disk) = (ConnectOptions::new(url), Arc::clone(disk));
    options.map_sqlx_sqlite_pool_opts(move |pool| {
        let disk = Arc::clone(&disk);
        pool.after_connect(move |connection, _| {
            let disk = Arc::clone(&disk);
            Box::pin(async move {
                connection.lock_handle().await?.set_commit_hook(move || {
                    let is_full = disk.is_full.load(Relaxed);
                    disk.failed_commits.fetch_add(is_full.into(), Relaxed);
                    !is_full
                });
                Ok(())
            })
        })
    });
    sea_orm::Database::connect(options).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_commits_of_sqlite_leave_its_connections_usable() {
    let (db, disk) = (with_effects(Database::Sqlite).await, Arc::<Disk>::default());
    let bus = Bus::new("shop", connect(&db.url, &disk).await);
    bus.migrate().await.unwrap();
    let runtime = bus.runtime().consumer(handlers![record]);
    let running = runtime.start().await.unwrap();
    let await_effects = async |count| {
        let sql = "SELECT COUNT(*) AS number FROM effects";
        eventually("the effects", DEADLINE, async || {
            numbers(&db.connection, sql).await == [count]
        })
        .await;
    };
    order(&bus, 0..1).await;
    await_effects(1).await;

    disk.is_full.store(true, Relaxed);
    let tx = bus.begin().await.unwrap();
    tx.execute_unprepared("INSERT INTO effects (number) VALUES (-1)")
        .await
        .unwrap();
    tx.commit().await.unwrap_err();
    order(&Bus::new("shop", db.connection.clone()), 1..2).await;
    eventually("failed commits of the runtime", DEADLINE, async || {
        disk.failed_commits.load(Relaxed) > 5
    })
    .await;

    disk.is_full.store(false, Relaxed);
    // The application's pool has one connection.
    bus.begin().await.unwrap().rollback().await.unwrap();
    order(&bus, 2..3).await;
    await_effects(3).await;
    running.stop().await.unwrap();
}
