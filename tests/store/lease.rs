//! The lease: one owner at a time, handed over when it ran out or a clock was set back.

use std::time::Duration;

use outbox::{DeadKeyPolicy, SeaOrm, error::StoreErrorKind};
use outbox_core::store::{HeldReason, Lease, RelayStore};
use outbox_tests::{Database, TestDatabase, on_every_database, test_on};
use uuid::Uuid;

use super::support::*;

const LENGTH: Duration = Duration::from_secs(10);

on_every_database! {
    async fn one_of_many_gets_it(db: TestDatabase) {
        let store = store(&db).await;
        for round in 1..=3 {
            let tries: Vec<_> = (0..8).map(|_| {
                let store = store.clone();
                tokio::spawn(async move {
                    let owner = Uuid::new_v4();
                    store.acquire(TARGET, owner, LENGTH).await.expect("acquire").then_some(owner)
                })
            }).collect();
            let mut taken = Vec::new();
            for task in tries {
                taken.extend(task.await.expect("a task"));
            }
            assert_eq!(taken.len(), 1, "round {round}");
            store.release(&Lease { target: TARGET.to_owned(), owner: taken[0], length: LENGTH, per_minute: 0, first_seq: 0 }).await.expect("release");
        }
    }

    async fn it_is_taken_over_when_it_ran_out(db: TestDatabase) {
        let (store, clock) = store_with_clock(&db).await;
        let old = lease(&store).await;
        clock.advance(LENGTH - Duration::from_millis(1));
        assert!(!store.acquire(TARGET, Uuid::new_v4(), LENGTH).await.expect("acquire"));
        store.renew(&old).await.expect("renew");
        clock.advance(LENGTH - Duration::from_millis(1));
        assert!(!store.acquire(TARGET, Uuid::new_v4(), LENGTH).await.expect("acquire"), "it was renewed");
        clock.advance(Duration::from_millis(1));
        store.renew(&old).await.expect("it ran out, but nobody has taken it");
        clock.advance(LENGTH);
        let new = lease(&store).await;
        assert_eq!(store.renew(&old).await.expect_err("lost").kind(), StoreErrorKind::Fenced);
        store.release(&old).await.expect("losing it before is no error");
        store.renew(&new).await.expect("and did not take it from its owner");
    }

    async fn it_is_taken_over_when_a_clock_was_set_back(db: TestDatabase) {
        let (store, clock) = store_with_clock(&db).await;
        let start = clock.now();
        clock.set(start + Duration::from_secs(86_400));
        lease(&store).await;
        clock.set(start);
        lease(&store).await;
        clock.set(start - LENGTH + Duration::from_millis(1));
        assert!(!store.acquire(TARGET, Uuid::new_v4(), LENGTH).await.expect("acquire"), "less than twice its length ahead");
    }

    async fn a_released_lease_is_free_at_once(db: TestDatabase) {
        let (store, _clock) = store_with_clock(&db).await;
        let old = lease(&store).await;
        store.release(&old).await.expect("release");
        assert_eq!(store.renew(&old).await.expect_err("given up").kind(), StoreErrorKind::Fenced);
        lease(&store).await;
    }

    async fn targets_have_leases_of_their_own(db: TestDatabase) {
        let store = outbox_seaorm::SeaOrm::builder(db.connection.clone()).target("other").build().expect("a store");
        let store = migrated(store).await;
        lease(&store).await;
        assert!(store.acquire("other", Uuid::new_v4(), LENGTH).await.expect("acquire"));
        let error = store.acquire("third", Uuid::new_v4(), LENGTH).await.expect_err("unknown");
        assert_eq!(error.kind(), StoreErrorKind::Configuration);
    }

    /// A relay that has lost the lease changes nothing.
    async fn fenced_calls_change_nothing(db: TestDatabase) {
        let (store, clock) = store_with_clock(&db).await;
        let mut scheduled = record(None);
        scheduled.delay = Some(Duration::ZERO);
        let rows = publish(&store, &[record(Some("k")), record(Some("k")), record(Some("k")), scheduled]).await;
        let old = lease(&store).await;
        store.hold(&old, &[to_held(&rows[1], HeldReason::Blocked)], DeadKeyPolicy::Skip).await.expect("hold");
        clock.advance(2 * LENGTH);
        let new = lease(&store).await;
        let before = held(&store, all_held()).await;

        let heads = all_heads(&store).await;
        for error in [
            store.hold(&old, &[to_held(&rows[0], HeldReason::Retrying)], DeadKeyPolicy::Skip).await.expect_err("hold"),
            store.requeue(&old, &heads).await.expect_err("bring back"),
        ] {
            assert_eq!(error.kind(), StoreErrorKind::Fenced);
        }
        assert_eq!(held(&store, all_held()).await, before);
        assert_eq!(read_ids(&store).await, [rows[0].id, rows[2].id]);
        store.requeue(&new, &heads).await.expect("the owner may");
    }

    /// A fenced call renews the lease.
    async fn fenced_calls_renew(db: TestDatabase) {
        let (store, clock) = store_with_clock(&db).await;
        let mine = lease(&store).await;
        clock.advance(LENGTH - Duration::from_millis(1));
        store.hold(&mine, &[], DeadKeyPolicy::Skip).await.expect("hold");
        clock.advance(LENGTH - Duration::from_millis(1));
        assert!(!store.acquire(TARGET, Uuid::new_v4(), LENGTH).await.expect("acquire"));
    }
}

/// The relay's transactions limit how long their session may be idle. The application's pool does not keep that limit.
async fn the_idle_limit_ends_with_its_transaction(kind: Database) {
    let db = kind.fresh().await;
    store(&db).await;
    let pool = db.connect(1).await;
    run(&pool, "SET SESSION wait_timeout = 1234").await;
    let store = SeaOrm::builder(pool.clone())
        .share_connections()
        .build()
        .expect("a store");
    let rows = publish(&store, &[record(None)]).await;
    let (lease, moves) = (
        lease(&store).await,
        [to_held(&rows[0], HeldReason::Retrying)],
    );
    let limit = async || number(&pool, "SELECT CAST(@@wait_timeout AS SIGNED)").await;
    run(
        &pool,
        "CREATE TRIGGER spy BEFORE INSERT ON outbox_held FOR EACH ROW SET @seen = @@wait_timeout",
    )
    .await;

    store
        .hold(&lease, &moves, DeadKeyPolicy::Skip)
        .await
        .expect("hold");
    let seen = number(&pool, "SELECT CAST(@seen AS SIGNED)").await;
    assert_eq!(seen.unsigned_abs(), lease.length.as_secs() / 2);
    assert_eq!(limit().await, 1234, "after a commit");
    store.release(&lease).await.expect("release");
    store
        .hold(&lease, &moves, DeadKeyPolicy::Skip)
        .await
        .expect_err("no lease");
    assert_eq!(limit().await, 1234, "after a rollback");
    run(&pool, "DROP TABLE outbox_lease").await;
    store
        .hold(&lease, &moves, DeadKeyPolicy::Skip)
        .await
        .expect_err("no table");
    assert_eq!(limit().await, 1234, "after an error");
}

test_on!(the_idle_limit_ends_with_its_transaction: mariadb, mysql);
