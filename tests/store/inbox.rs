//! The inbox and the attempt log.

use std::time::Duration;

use outbox::{SeaOrm, error::StoreErrorKind};
use outbox_core::store::{
    AttemptEnd, AttemptLog, Charge, InboxStore, InboxWriter, MessageKey, OpenAttempt, PoolKind,
    PruneProgress, Recorded, Store,
};
use outbox_tests::{Database, TestDatabase, on_databases, on_every_database};
use sea_orm::{ConnectionTrait, TransactionTrait};
use uuid::Uuid;

use super::support::*;

async fn record_one(store: &SeaOrm, consumer: &str, ids: &[Uuid]) -> Vec<bool> {
    let keys: Vec<_> = ids.iter().map(key).collect();
    let recorded = record_all(store, consumer, &keys).await;
    assert!(!recorded.contains(&Recorded::Unfinished));
    new(&recorded)
}

fn end(opened: bool, isolated: bool, counted: bool, error: Option<&str>) -> AttemptEnd {
    AttemptEnd {
        attempt_id: Uuid::now_v7(),
        opened,
        isolated,
        missing: None,
        copy_id: None,
        charge: if counted {
            Charge::Attempt
        } else {
            Charge::Uncounted
        },
        error: error.map(str::to_owned),
    }
}

on_every_database! {
    async fn a_message_is_new_once_per_consumer(db: TestDatabase) {
        let store = store(&db).await;
        let ids: Vec<Uuid> = (0..5).map(|number| if number % 2 == 0 { Uuid::now_v7() } else { Uuid::new_v4() }).collect();
        assert_eq!(record_one(&store, "a", &ids[..1]).await, [true]);
        assert_eq!(record_one(&store, "a", &ids[..1]).await, [false]);
        assert_eq!(record_one(&store, "b", &ids[..1]).await, [true]);
        assert_eq!(record_one(&store, "A", &ids[..1]).await, [true], "names are compared by bytes");
        let several = [ids[4], ids[0], ids[2], ids[4], ids[1]];
        assert_eq!(record_one(&store, "a", &several).await, [true, false, true, false, true]);
        assert_eq!(record_one(&store, "a", &several).await, [false; 5]);
        assert_eq!(record_one(&store, "a", &[]).await, Vec::<bool>::new());
        assert!(store.is_recorded("a", ids[2]).await.expect("look up"));
        assert!(!store.is_recorded("a", ids[3]).await.expect("look up"));
    }

    /// Operators see how many messages each consumer has handled in each minute.
    async fn handled_messages_are_counted_by_minute(db: TestDatabase) {
        let (store, clock) = store_with_clock(&db).await;
        let ids = [(); 5].map(|()| Uuid::now_v7());
        record_one(&store, "a", &ids[..1]).await;
        clock.advance(50 * MINUTE);
        record_one(&store, "a", &ids[1..3]).await;
        record_one(&store, "b", &ids).await;
        clock.advance(MINUTE / 2);
        record_one(&store, "a", &ids[3..4]).await;
        let mut minutes = Vec::new();
        for later in [0, 15] {
            clock.advance(later * MINUTE);
            let mut handled = store.handled_by_minute().await.expect("count");
            handled.sort();
            minutes.push(handled);
        }
        let a = |ago, count| ("a".to_owned(), ago, count);
        let b = |ago| ("b".to_owned(), ago, 5);
        assert_eq!(minutes, [vec![a(0, 3), a(50, 1), b(0)], vec![a(15, 3), b(15)]]);
    }

    /// As handlers do it: the row comes with the beginning of the transaction.
    async fn a_message_is_recorded_as_its_transaction_begins(db: TestDatabase) {
        let store = store(&db).await;
        for consumer in ["a", "it's", r"back\slash", r"\'; --", "größer", "A"] {
            let id = Uuid::now_v7();
            for (new, end) in [(true, "roll back"), (true, "commit"), (false, "commit")] {
                let writer = InboxWriter::new(consumer);
                let (tx, recorded) = store.begin_recorded(&writer, &[key(&id)]).await.expect("begin");
                assert_eq!(recorded == [Recorded::New], new, "{consumer}");
                match end {
                    "commit" => store.commit_recorded(tx, &writer).await.expect("commit"),
                    _ => store.rollback(tx).await.expect("roll back"),
                }
                assert_eq!(store.is_recorded(consumer, id).await.expect("look up"), end == "commit", "{consumer}");
            }
            assert_eq!(record_one(&store, consumer, &[id]).await, [false], "{consumer}");
        }
        let ids = [(); 250].map(|()| Uuid::now_v7());
        assert_eq!(record_one(&store, "a", &ids).await, [true; 250]);
        assert_eq!(record_one(&store, "a", &ids).await, [false; 250]);
    }

    /// Its guard is set: what somebody else has ended is not committed, and not said to be.
    async fn a_recorded_transaction_is_guarded(db: TestDatabase) {
        let store = store(&db).await;
        let id = Uuid::now_v7();
        let (tx, _) = store.begin_recorded_ids("a", &[id]).await.expect("begin");
        run(&tx, "ROLLBACK").await;
        let error = store.commit_recorded(tx, &InboxWriter::new("a")).await.expect_err("it was ended");
        assert_eq!(error.kind(), StoreErrorKind::TransactionLost, "{error:?}");
        assert!(!store.is_recorded("a", id).await.expect("look up"));
    }

    async fn a_transaction_goes_on_after_a_duplicate(db: TestDatabase) {
        let store = store(&db).await;
        let (old, new) = (Uuid::now_v7(), Uuid::now_v7());
        record_one(&store, "a", &[old]).await;
        let tx = store.begin(PoolKind::Consumer).await.expect("begin");
        assert_eq!(store.record_ids(&tx, "a", &[old]).await.expect("record"), [false]);
        assert_eq!(store.record_ids(&tx, "a", &[new]).await.expect("record"), [true]);
        assert!(!store.is_recorded("a", new).await.expect("look up"), "not from outside");
        store.commit(tx).await.expect("commit");
        assert!(store.is_recorded("a", new).await.expect("look up"));
    }

    /// Concurrent copies: the second waits for the first, and is new exactly if the first was undone.
    async fn a_concurrent_copy_waits(db: TestDatabase) {
        let store = store(&db).await;
        for commit in [true, false] {
            let id = Uuid::now_v7();
            let first = store.begin(PoolKind::Consumer).await.expect("begin");
            assert_eq!(store.record_ids(&first, "a", &[id]).await.expect("record"), [true]);
            let second = tokio::spawn({
                let store = store.clone();
                async move {
                    let tx = store.begin(PoolKind::Consumer).await.expect("begin");
                    let fresh = store.record_ids(&tx, "a", &[id]).await;
                    store.commit(tx).await.expect("commit");
                    fresh
                }
            });
            tokio::time::sleep(Duration::from_millis(100)).await;
            assert!(!second.is_finished(), "it waits");
            if commit {
                store.commit(first).await.expect("commit");
            } else {
                store.rollback(first).await.expect("roll back");
            }
            let fresh = second.await.expect("a task").expect("record");
            assert_eq!(fresh, [!commit]);
        }
    }

    async fn many_copies_have_one_effect(db: TestDatabase) {
        let store = store(&db).await;
        run(&db.connection, "CREATE TABLE effects (n INTEGER NOT NULL)").await;
        let ids: Vec<Uuid> = (0..10).map(|_| Uuid::now_v7()).collect();
        let copies: Vec<_> = (0..6).map(|copy| {
            let (store, mut ids) = (store.clone(), ids.clone());
            tokio::spawn(async move {
                fastrand::shuffle(&mut ids);
                for id in ids {
                    loop {
                        let tx = store.begin(PoolKind::Consumer).await.expect("begin");
                        match store.record_ids(&tx, "a", &[id]).await {
                            Ok(fresh) if fresh[0] => {
                                tx.execute_unprepared("INSERT INTO effects VALUES (1)").await.expect("effect");
                                if copy % 3 == 0 && fastrand::bool() {
                                    store.rollback(tx).await.expect("roll back");
                                    continue;
                                }
                                store.commit(tx).await.expect("commit");
                                break;
                            }
                            Ok(_) => { store.rollback(tx).await.expect("roll back"); break; }
                            Err(error) => {
                                assert_eq!(error.kind(), StoreErrorKind::Busy, "{error:?}");
                                store.rollback(tx).await.expect("roll back");
                            }
                        }
                    }
                }
            })
        }).collect();
        for copy in copies {
            copy.await.expect("a copy");
        }
        assert_eq!(number(&db.connection, "SELECT COUNT(*) FROM effects").await, 10);
    }

    /// Two batches with the same ids in opposite order do not get into a deadlock.
    async fn batches_in_any_order_wait_for_each_other(db: TestDatabase) {
        let store = store(&db).await;
        for _ in 0..20 {
            let mut ids: Vec<Uuid> = (0..20).map(|_| Uuid::now_v7()).collect();
            let batch = |ids: Vec<Uuid>| {
                let store = store.clone();
                tokio::spawn(async move { record_one(&store, "a", &ids).await })
            };
            let one = batch(ids.clone());
            ids.reverse();
            let two = batch(ids);
            let (one, mut two) = (one.await.expect("one"), two.await.expect("two"));
            two.reverse();
            assert!(one.iter().zip(&two).all(|(one, two)| one != two), "each is new in one of both");
        }
    }

    async fn the_attempt_log_counts(db: TestDatabase) {
        let (store, clock) = store_with_clock(&db).await;
        let id = Uuid::now_v7();
        assert_eq!(store.attempt_log("a", id).await.expect("the attempt log"), AttemptLog::default());
        let log = store.finish_attempt("a", id, &end(false, false, true, Some("first 🦀"))).await.expect("end");
        let first_failed_at = Some(clock.now());
        assert_eq!(log, AttemptLog {
            attempts: 1,
            first_error: Some("first 🦀".to_owned()),
            last_error: Some("first 🦀".to_owned()),
            first_failed_at,
            last_failed_at: first_failed_at,
            ..AttemptLog::default()
        });
        store.start("a", id, false).await.expect("open");
        store.start("a", id, true).await.expect("open");
        let log = store.attempt_log("a", id).await.expect("the attempt log");
        assert_eq!((log.attempts, log.open_attempts, log.isolated_attempts), (1, 2, 1));
        clock.advance(MINUTE);
        let log = store.finish_attempt("a", id, &end(true, true, false, Some("busy"))).await.expect("end");
        assert_eq!((log.attempts, log.open_attempts, log.isolated_attempts, log.uncounted), (1, 0, 0, 1));
        store.start("a", id, false).await.expect("open");
        let log = store.finish_attempt("a", id, &end(false, false, false, None)).await.expect("end");
        assert_eq!((log.uncounted, log.open_attempts), (2, 1), "nothing had been opened");
        assert_eq!((log.first_error.as_deref(), log.last_error.as_deref()), (Some("first 🦀"), Some("busy")));
        assert_eq!((log.first_failed_at, log.last_failed_at), (first_failed_at, Some(clock.now())));
        let log = store.finish_attempt("a", id, &end(true, false, true, Some(&"é".repeat(3000)))).await.expect("end");
        assert_eq!((log.attempts, log.open_attempts, log.uncounted), (2, 0, 0), "a counted end ends the row");
        assert_eq!(log.last_error, Some("é".repeat(998) + "…"));
        let log = store.finish_attempt("a", id, &end(true, true, true, None)).await.expect("end");
        assert_eq!((log.open_attempts, log.isolated_attempts), (0, 0), "never below zero");
        assert_eq!(store.attempt_log("b", id).await.expect("the attempt log"), AttemptLog::default());
        store.clear("b", id, None).await.expect("nothing to clear is no error");
        store.clear("a", id, None).await.expect("clear");
        assert_eq!(store.attempt_log("a", id).await.expect("the attempt log"), AttemptLog::default());
    }

    /// An answer gets lost, and the write is repeated: a start is recorded once, and ends once.
    async fn a_repeated_write_counts_once(db: TestDatabase) {
        let store = store(&db).await;
        for opened in [false, true] {
            let id = Uuid::now_v7();
            for attempt in 1..=3 {
                let start = OpenAttempt { attempt_id: Uuid::now_v7(), first: false, isolated: true, copy_id: None, tenant: None, exclusive_for: Duration::ZERO };
                let end = AttemptEnd { attempt_id: start.attempt_id, ..end(opened, opened, true, Some("failed")) };
                for _ in 0..3 {
                    if opened {
                        assert!(store.open_attempt("a", id, &start).await.expect("open"));
                        let log = store.attempt_log("a", id).await.expect("the attempt log");
                        assert_eq!((log.open_attempts, log.isolated_attempts), (1, 1));
                    }
                }
                for _ in 0..3 {
                    let log = store.finish_attempt("a", id, &end).await.expect("end");
                    assert_eq!((log.attempts, log.open_attempts, log.isolated_attempts), (attempt, 0, 0));
                }
            }
        }
    }

    /// While an exclusive attempt lasts, no other is recorded, and it does not look like a crash.
    async fn an_exclusive_attempt_keeps_others_out(db: TestDatabase) {
        let (store, clock) = store_with_clock(&db).await;
        let id = Uuid::now_v7();
        let exclusive = || OpenAttempt { attempt_id: Uuid::now_v7(), first: false, isolated: false, copy_id: None, tenant: None, exclusive_for: MINUTE };
        let (first, second, third) = (exclusive(), exclusive(), exclusive());
        assert!(store.open_attempt("a", id, &first).await.expect("open"));
        assert!(!store.open_attempt("a", id, &second).await.expect("open"));
        assert!(store.open_attempt("b", id, &second).await.expect("open"), "of another consumer");
        assert!(store.attempt_log("a", id).await.expect("the attempt log").running);
        clock.advance(MINUTE / 2);
        store.renew_attempt("a", id, &first).await.expect("renew");
        clock.advance(MINUTE * 3 / 4);
        assert!(!store.open_attempt("a", id, &second).await.expect("open"), "it was renewed");
        clock.advance(MINUTE);
        assert!(store.open_attempt("a", id, &second).await.expect("open"), "it has expired");
        let over = AttemptEnd { attempt_id: second.attempt_id, ..end(true, false, true, None) };
        let log = store.finish_attempt("a", id, &over).await.expect("end");
        assert_eq!((log.attempts, log.open_attempts), (1, 1), "the first one never ended");
        assert!(store.open_attempt("a", id, &third).await.expect("open"), "the second one has ended");
    }

    /// Of two starts at the same moment, the second one waits for a lock, and its time can be before that of the first.
    async fn a_start_that_is_not_exclusive_keeps_nobody_out(db: TestDatabase) {
        let (late, clock) = store_with_clock(&db).await;
        clock.advance(MINUTE);
        let (early, _) = store_with_clock(&db).await;
        let id = Uuid::now_v7();
        late.start("a", id, false).await.expect("open");
        early.start("a", id, false).await.expect("open");
        assert_eq!(early.attempt_log("a", id).await.expect("the attempt log").open_attempts, 2);
    }

    /// An id names a message only within its source.
    async fn a_message_is_known_by_source_and_id(db: TestDatabase) {
        let store = store(&db).await;
        let id = Uuid::now_v7();
        let key = |source, payload: &str| MessageKey::new(id, source, "placed", payload.as_bytes());
        let (shop, billing, other) = (key("shop", "1"), key("billing", "1"), key("shop", "2"));
        let record = async |keys: &[MessageKey]| record_all(&store, "a", keys).await;
        use Recorded::{Duplicate, New, ReusedId};
        assert_eq!(store.look_up("a", &[shop, billing]).await.expect("look up"), [New, New]);
        assert_eq!(record(&[shop]).await, [New]);
        assert_eq!(store.look_up("a", &[shop, billing, other]).await.expect("look up"), [Duplicate, New, ReusedId]);
        assert_eq!(record(&[billing]).await, [New]);
        assert_eq!(record(&[billing]).await, [Duplicate]);
        assert_eq!(record(&[other]).await, [ReusedId]);
        assert_eq!(record(&[other.apart()]).await, [New]);
        assert_eq!(record(&[other.apart()]).await, [Duplicate]);
        assert_eq!(record(&[shop, billing, other]).await, [Duplicate, Duplicate, ReusedId]);
        let id = Uuid::now_v7();
        let key = |source, payload: &str| MessageKey::new(id, source, "placed", payload.as_bytes());
        let together = [key("a", "1"), key("b", "1"), key("a", "1"), key("a", "2"), key("b", "1")];
        assert_eq!(record(&together).await, [New, New, Duplicate, ReusedId, Duplicate]);
        assert_eq!(store.look_up("a", &together).await.expect("look up"), [Duplicate, Duplicate, Duplicate, ReusedId, Duplicate]);
    }

    /// Two sources use one id, and the row of the first one gets old. The message of the second one stays known.
    async fn a_copy_is_known_after_the_row_of_another_source_was_old(db: TestDatabase) {
        let (store, clock) = store_with_clock(&db).await;
        let id = Uuid::now_v7();
        let record = async |source| {
            let key = MessageKey::new(id, source, "placed", b"{}");
            record_all(&store, "a", &[key]).await[0]
        };
        assert_eq!(record("shop").await, Recorded::New);
        clock.advance(3 * MINUTE);
        assert_eq!(record("billing").await, Recorded::New);
        clock.advance(MINUTE);
        store.prune_some(2 * MINUTE, 100).await.expect("prune");
        assert_eq!(record("billing").await, Recorded::Duplicate);
    }

    async fn open_attempts_are_counted_one_by_one(db: TestDatabase) {
        let store = store(&db).await;
        let id = Uuid::now_v7();
        let starts: Vec<_> = (0..10).map(|number| {
            let store = store.clone();
            tokio::spawn(async move { store.start("a", id, number % 2 == 0).await })
        }).collect();
        for start in starts {
            start.await.expect("a task").expect("open");
        }
        let log = store.attempt_log("a", id).await.expect("the attempt log");
        assert_eq!((log.open_attempts, log.isolated_attempts), (10, 5));
    }

    async fn pruning_is_bounded_and_goes_by_time(db: TestDatabase) {
        let (store, clock) = store_with_clock(&db).await;
        let old: Vec<Uuid> = (0..25).map(|_| Uuid::new_v4()).collect();
        record_one(&store, "a", &old).await;
        store.finish_attempt("a", old[0], &end(false, false, true, None)).await.expect("end");
        clock.advance(10 * MINUTE);
        let new: Vec<Uuid> = (0..5).map(|_| Uuid::now_v7()).collect();
        record_one(&store, "a", &new).await;
        store.finish_attempt("a", new[0], &end(false, false, true, None)).await.expect("end");
        assert_eq!(store.prune_some(11 * MINUTE, 100).await.expect("prune"), 0);
        assert_eq!(store.prune_some(5 * MINUTE, 10).await.expect("prune"), 11, "ten and a row of the attempt log");
        assert_eq!(store.prune_some(5 * MINUTE, 10).await.expect("prune"), 10);
        assert_eq!(store.prune_some(5 * MINUTE, 10).await.expect("prune"), 5);
        assert_eq!(store.prune_some(5 * MINUTE, 10).await.expect("prune"), 0);
        assert_eq!(record_one(&store, "a", &new).await, [false; 5]);
        assert_eq!(store.attempt_log("a", new[0]).await.expect("the attempt log").attempts, 1);
    }

    /// Services that share the tables may remember for different times, and what they need lies between.
    async fn pruning_leaves_other_consumers_alone(db: TestDatabase) {
        let (store, clock) = store_with_clock(&db).await;
        for _ in 0..5 {
            let ids: Vec<Uuid> = (0..25).map(|_| Uuid::now_v7()).collect();
            record_one(&store, "b", &ids).await;
            record_one(&store, "a", &ids[..12]).await;
            for consumer in ["a", "b"] {
                store.finish_attempt(consumer, ids[0], &end(false, false, true, None)).await.expect("end");
            }
            clock.advance(MINUTE);
        }
        let (consumers, mut pruned) = (["a".to_owned(), "c".to_owned()], PruneProgress::default());
        let mut steps = 0;
        while !pruned.complete {
            store.prune(&consumers, 2 * MINUTE, 10, &mut pruned).await.expect("prune");
            steps += 1;
            assert!(steps < 30, "{pruned:?}");
        }
        // The next run finds the rows that have become too old since then.
        clock.advance(MINUTE);
        pruned.complete = false;
        while !pruned.complete {
            store.prune(&consumers, 2 * MINUTE, 10, &mut pruned).await.expect("prune");
        }
        assert_eq!(pruned.rows, 4 * 13);
        for (table, consumer, left) in [("outbox_inbox", "a", 12), ("outbox_attempt", "a", 1), ("outbox_inbox", "b", 125), ("outbox_attempt", "b", 5)] {
            let sql = format!("SELECT COUNT(*) FROM {table} WHERE consumer = '{consumer}'");
            assert_eq!(number(&db.connection, &sql).await, left, "{table} {consumer}");
        }
    }

    /// Three processes prune while messages are handled; nobody sees an error.
    async fn pruning_disturbs_nobody(db: TestDatabase) {
        let (store, clock) = store_with_clock(&db).await;
        for _ in 0..20 {
            record_one(&store, "a", &(0..200).map(|_| Uuid::now_v7()).collect::<Vec<_>>()).await;
        }
        clock.advance(10 * MINUTE);
        let pruners: Vec<_> = (0..3).map(|_| {
            let store = store.clone();
            tokio::spawn(async move {
                let mut pruned = 0;
                loop {
                    match store.prune_some(MINUTE, 100).await.expect("prune") {
                        0 => break pruned,
                        count => pruned += count,
                    }
                }
            })
        }).collect();
        let mut handled = 0;
        while !pruners.iter().all(|pruner| pruner.is_finished()) {
            assert_eq!(record_one(&store, "a", &[Uuid::now_v7()]).await, [true]);
            handled += 1;
        }
        let mut pruned = 0;
        for pruner in pruners {
            pruned += pruner.await.expect("a pruner");
        }
        // On PostgreSQL a pruner that finds all old rows locked by others ends early.
        while let count @ 1.. = store.prune_some(MINUTE, 100).await.expect("prune") {
            pruned += count;
        }
        assert_eq!(pruned, 4000);
        assert_eq!(number(&db.connection, "SELECT COUNT(*) FROM outbox_inbox").await, handled);
    }
}

on_databases! {
    [postgres, mariadb, mysql]

    /// The isolation level of the user's sessions does not turn a duplicate into a new message.
    /// Not on SQLite: it has one level.
    async fn above_read_committed_a_concurrent_copy_is_busy_or_a_duplicate(db: TestDatabase) {
        let store = store(&db).await;
        let id = Uuid::now_v7();
        let level = sea_orm::IsolationLevel::Serializable;
        let tx = db.connection.begin_with_config(Some(level), None).await.expect("begin");
        let snapshot = "SELECT COUNT(*) FROM outbox_inbox WHERE consumer = 'x'";
        if db.kind == Database::Postgres {
            tx.execute_unprepared(snapshot).await.expect("a snapshot");
        }
        record_one(&store, "a", &[id]).await;
        match store.record_ids(&tx.into(), "a", &[id]).await {
            Ok(fresh) => assert_eq!(fresh, [false]),
            Err(error) => assert_eq!(error.kind(), StoreErrorKind::Busy, "{error:?}"),
        }
    }

    /// A handler takes its time, and its row is the first one that is young enough to stay. SQLite has one
    /// writer.
    async fn pruning_waits_for_no_handler_and_holds_none_up(db: TestDatabase) {
        let (store, clock) = store_with_clock(&db).await;
        record_one(&store, "a", &[Uuid::now_v7(), Uuid::now_v7()]).await;
        store.finish_attempt("a", Uuid::now_v7(), &end(false, false, true, None)).await.expect("end");
        clock.advance(10 * MINUTE);
        let slow = store.begin(PoolKind::Consumer).await.expect("begin");
        store.record_ids(&slow, "a", &[Uuid::now_v7()]).await.expect("record");
        let soon = Duration::from_secs(20);
        let pruned = tokio::time::timeout(soon, store.prune_some(MINUTE, 100)).await.expect("it waits");
        assert_eq!(pruned.expect("prune"), 3);
        let other = tokio::time::timeout(soon, record_one(&store, "a", &[Uuid::now_v7()])).await;
        assert_eq!(other.expect("another handler waits"), [true]);
        store.commit(slow).await.expect("commit");
    }
}
