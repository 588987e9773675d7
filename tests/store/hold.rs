//! The held table: rows get there and back without being lost, doubled or changed.

use std::time::Duration;

use outbox::{DeadKeyPolicy, admin::DeadLetterId};
use outbox_core::store::{HeldFilter, HeldFrom, HeldReason, HeldRow, RelayStore};
use outbox_tests::{Database, Operate, TestDatabase, on_databases, on_every_database};
use uuid::Uuid;

use super::support::*;

fn ids(rows: &[HeldRow]) -> Vec<Uuid> {
    rows.iter().map(|row| row.row.id).collect()
}

on_every_database! {
    async fn a_moved_row_keeps_all_it_had(db: TestDatabase) {
        let (store, clock) = store_with_clock(&db).await;
        let mut first = record(Some("k 🦀 "));
        first.headers = "a: b 🦀\n".to_owned();
        first.payload = vec![0, 255, 7].into();
        first.version = 3;
        let rows = publish(&store, &[first, record(None)]).await;
        clock.advance(Duration::from_secs(3));
        let lease = lease(&store).await;
        let mut row = to_held(&rows[0], HeldReason::Retrying);
        row.due_in = Duration::from_secs(7);
        row.attempts = 2;
        store.hold(&lease, &[row], DeadKeyPolicy::Skip).await.expect("hold");
        assert_eq!(read_ids(&store).await, [rows[1].id]);
        let moved = held(&store, all_held()).await;
        assert_eq!(moved.len(), 1);
        assert_eq!(moved[0].row, rows[0]);
        assert_eq!((moved[0].reason, moved[0].attempts, moved[0].due_in), (HeldReason::Retrying, 2, Duration::from_secs(7)));
        assert_eq!((moved[0].first_error.as_deref(), moved[0].last_error.as_deref()), (Some("first"), Some("first")));
        assert_eq!((moved[0].held_at, moved[0].changed_at), (moved[0].row.occurred_at + Duration::from_secs(3), moved[0].held_at));
        assert_eq!(store.held_row(moved[0].id).await.expect("read").as_ref(), Some(&moved[0]));
        assert_eq!(store.held_row(999).await.expect("read"), None);
    }

    async fn all_are_moved_or_none(db: TestDatabase) {
        let store = store(&db).await;
        let rows = publish(&store, &(0..600).map(|_| record(None)).collect::<Vec<_>>()).await;
        let lease = lease(&store).await;
        let mut moves: Vec<_> = rows.iter().map(|row| to_held(row, HeldReason::Blocked)).collect();
        moves[550].id = Uuid::now_v7();
        let error = store.hold(&lease, &moves, DeadKeyPolicy::Skip).await.expect_err("one is not there");
        assert_eq!(error.operation(), "move rows to the held table");
        assert_eq!(read_ids(&store).await.len(), 600);
        assert!(held(&store, all_held()).await.is_empty());
        moves[550].id = rows[550].id;
        moves.push(moves[0].clone());
        store.hold(&lease, &moves, DeadKeyPolicy::Skip).await.expect_err("one stands twice");
        assert_eq!((read_ids(&store).await.len(), held(&store, all_held()).await.len()), (600, 0));
        moves.pop();
        store.hold(&lease, &moves, DeadKeyPolicy::Skip).await.expect("hold");
        assert!(read_ids(&store).await.is_empty());
        assert_eq!(ids(&held(&store, all_held()).await), rows.iter().map(|row| row.id).collect::<Vec<_>>(), "in order");
        store.hold(&lease, &[], DeadKeyPolicy::Skip).await.expect("nothing is fine too");
    }

    /// A row comes back with its old number, its count of failures and its first error.
    async fn rows_come_back_as_they_were(db: TestDatabase) {
        let (store, clock) = store_with_clock(&db).await;
        let rows = publish(&store, &[record(Some("k")), record(Some("k")), record(None)]).await;
        let lease = lease(&store).await;
        let mut moves = vec![to_held(&rows[0], HeldReason::Retrying), to_held(&rows[1], HeldReason::Blocked)];
        moves[0].attempts = 2;
        moves[1].attempts = 0;
        store.hold(&lease, &moves, DeadKeyPolicy::Skip).await.expect("hold");
        let heads = all_heads(&store).await;
        assert_eq!(heads.len(), 2);
        store.requeue(&lease, &heads).await.expect("bring back");
        store.requeue(&lease, &heads).await.expect_err("they are gone");
        let mut expected = rows.clone();
        expected[0].attempts = 2;
        assert_eq!(read(&store, everything()).await, expected);
        assert!(held(&store, all_held()).await.is_empty());
        clock.advance(Duration::from_secs(1));
        let mut again = to_held(&rows[0], HeldReason::Dead);
        again.error = Some("second".to_owned());
        store.hold(&lease, &[again, to_held(&rows[1], HeldReason::Blocked)], DeadKeyPolicy::Block).await.expect("hold");
        let after = held(&store, all_held()).await;
        assert_eq!((after[0].first_error.as_deref(), after[0].last_error.as_deref()), (Some("first"), Some("second")));
        assert_eq!((after[1].first_error.as_deref(), after[1].last_error.as_deref()), (None, None));
        assert_eq!(after[0].row.seq, rows[0].seq, "later rows wait for it");
    }

    /// A table that was emptied with its sequence hands out numbers again. What comes back then takes none from a writer.
    async fn a_number_that_was_given_again_is_not_taken_from_a_writer(db: TestDatabase) {
        let store = store(&db).await;
        let rows = publish(&store, &[record(None), record(None), record(None)]).await;
        let lease = lease(&store).await;
        store.hold(&lease, &rows.iter().map(|row| to_held(row, HeldReason::Blocked)).collect::<Vec<_>>(), DeadKeyPolicy::Skip).await.expect("hold");
        run(&db.connection, match db.kind {
            Database::Postgres => "TRUNCATE outbox_event RESTART IDENTITY",
            Database::MariaDb | Database::MySql => "TRUNCATE TABLE outbox_event",
            Database::Sqlite => "DELETE FROM sqlite_sequence WHERE name = 'outbox_event'",
        }).await;
        let first = publish(&store, &[record(None)]).await;
        assert_eq!(first[0].seq, rows[0].seq);
        store.requeue(&lease, &all_heads(&store).await).await.expect("bring back");
        publish(&store, &[record(None), record(None), record(None)]).await;
        let all = read_ids(&store).await;
        assert_eq!(all.len(), 7);
        assert!(rows.iter().chain(&first).all(|row| all.contains(&row.id)));
    }

    async fn what_is_due_is_found(db: TestDatabase) {
        let (store, clock) = store_with_clock(&db).await;
        let mut records = [record(None), record(Some("k")), record(None), record(None)];
        records[2].subject = "shop.full".to_owned();
        let rows = publish(&store, &records).await;
        let lease = lease(&store).await;
        let mut moves: Vec<_> = rows.iter().map(|row| to_held(row, HeldReason::Retrying)).collect();
        moves[1].due_in = MINUTE;
        moves[3].reason = HeldReason::Dead;
        store.hold(&lease, &moves, DeadKeyPolicy::Skip).await.expect("hold");
        let due = async |except: &[String], limit| {
            let heads = store.held_due(TARGET, except, limit).await.expect("what is due");
            assert!(heads.iter().all(|head| head.due));
            heads.iter().map(|head| head.seq.expect("a number")).collect::<Vec<_>>()
        };
        assert_eq!(due(&[], 10).await, [rows[0].seq, rows[2].seq]);
        assert_eq!(due(&[], 1).await.len(), 1);
        assert_eq!(due(&["shop.full".to_owned()], 10).await, [rows[0].seq]);
        assert_eq!(store.next_due(TARGET).await.expect("next due"), Some(Duration::ZERO));
        clock.advance(MINUTE);
        assert_eq!(due(&[], 10).await.len(), 3);
    }

    /// A walk in small steps finds every held row that has a number.
    async fn a_walk_finds_every_row(db: TestDatabase) {
        let (store, _clock) = store_with_clock(&db).await;
        let keys = [None, Some("b"), Some("a"), None, Some("a "), Some("a"), Some("B"), Some("dead")];
        let rows = publish(&store, &keys.map(record)).await;
        let lease = lease(&store).await;
        let mut moves: Vec<_> = rows.iter().map(|row| to_held(row, HeldReason::Blocked)).collect();
        moves[7].reason = HeldReason::Dead;
        store.hold(&lease, &moves, DeadKeyPolicy::Skip).await.expect("hold");
        let mut found = Vec::new();
        for mut position in [HeldFrom::Number(0), HeldFrom::Key(String::new())] {
            loop {
                let heads = store.held_from(TARGET, &position, 2).await.expect("walk");
                let Some(last) = heads.last().cloned() else { break };
                position = match last.key {
                    Some(key) => HeldFrom::Key(key + "\u{1}"),
                    None => HeldFrom::Number(last.seq.expect("a number") + 1),
                };
                found.extend(heads);
            }
        }
        let seqs: Vec<_> = found.iter().map(|head| rows.iter().position(|row| Some(row.seq) == head.seq).expect("known")).collect();
        assert_eq!(seqs, [0, 3, 6, 2, 4, 1], "by number, then by the bytes of the key, of which the rest is passed over");
        assert_eq!((found[0].size, found[0].attempts, found[0].reason), (2, 1, HeldReason::Blocked));
    }

    async fn later_rows_wait_for_the_lowest_held_one(db: TestDatabase) {
        let (store, _clock) = store_with_clock(&db).await;
        let lease = lease(&store).await;
        for dead_blocks in [false, true] {
            let key = |name: &str| format!("{dead_blocks} 🦀\"\\{name}");
            let mut scheduled = record(Some(&key("scheduled")));
            scheduled.delay = Some(MINUTE);
            let keys = ["x ", "x", "x", "dead"].map(|name| record(Some(&key(name))));
            let [a, b, c, dead] = keys;
            let rows = publish(&store, &[a, b, c, dead, record(None), scheduled]).await;
            let reasons = [HeldReason::Retrying, HeldReason::Retrying, HeldReason::Blocked, HeldReason::Dead, HeldReason::Blocked];
            let moves: Vec<_> = rows.iter().zip(reasons).map(|(row, reason)| to_held(row, reason)).collect();
            let policy = if dead_blocks { DeadKeyPolicy::Block } else { DeadKeyPolicy::Skip };
            store.hold(&lease, &moves, policy).await.expect("hold");
            let asked = ["x", "x ", "dead", "none", "scheduled"].map(key);
            let asked: Vec<&str> = asked.iter().map(String::as_str).collect();
            let mut lowest = store.lowest_held(TARGET, &asked).await.expect("lowest");
            lowest.sort_by_key(|(_, seq)| *seq);
            let mut expected = vec![(key("x "), rows[0].seq), (key("x"), rows[1].seq)];
            if dead_blocks {
                expected.push((key("dead"), rows[3].seq));
            }
            assert_eq!(lowest, expected);
        }
    }

    async fn filters_select(db: TestDatabase) {
        let store = store(&db).await;
        let mut records: Vec<_> = (0..8).map(|number| record(["a", "b", "A", "a "].get(number % 4).copied())).collect();
        records[6].key = None;
        records[7].subject = "shop.other".to_owned();
        records[7].payload = vec![1; 100].into();
        let rows = publish(&store, &records).await;
        let lease = lease(&store).await;
        let reasons = [HeldReason::Retrying, HeldReason::Blocked, HeldReason::Blocked, HeldReason::Dead];
        let moves: Vec<_> = rows.iter().rev().enumerate().map(|(number, row)| {
            let mut row = to_held(row, reasons[number % 4]);
            row.due_in = Duration::from_secs(number as u64);
            row
        }).collect();
        store.hold(&lease, &moves, DeadKeyPolicy::Block).await.expect("hold");
        let select = async |filter: HeldFilter| -> Vec<usize> {
            let found = held(&store, filter).await;
            found.iter().map(|row| rows.iter().position(|other| other.id == row.row.id).expect("known")).collect()
        };
        assert_eq!(select(all_held()).await, [0, 1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(select(HeldFilter { reasons: vec![HeldReason::Retrying, HeldReason::Dead], ..all_held() }).await, [0, 3, 4, 7]);
        assert_eq!(select(HeldFilter { max_bytes: 5, ..all_held() }).await, [0, 1]);
        assert_eq!(select(HeldFilter { max_bytes: 0, ..all_held() }).await, [0]);
        assert!(select(HeldFilter { limit: 0, ..all_held() }).await.is_empty());

        let mut page = HeldFilter { after_id: Some(0), limit: 3, ..all_held() };
        let mut seen = Vec::new();
        loop {
            let rows = held(&store, page.clone()).await;
            assert!(rows.is_sorted_by_key(|row| row.id));
            let Some(last) = rows.last() else { break };
            page.after_id = Some(last.id);
            seen.extend(ids(&rows));
        }
        assert_eq!(seen.len(), 8);
    }

    async fn only_dead_rows_are_replayed_and_discarded(db: TestDatabase) {
        let (store, clock) = store_with_clock(&db).await;
        let bus = outbox::Bus::new("shop", store);
        let (store, admin) = (bus.store().clone(), bus.admin());
        let rows = publish(&store, &[record(None), record(None)]).await;
        let lease = lease(&store).await;
        let mut dead = to_held(&rows[0], HeldReason::Dead);
        dead.due_in = MINUTE;
        dead.attempts = 10;
        store.hold(&lease, &[dead, to_held(&rows[1], HeldReason::Blocked)], DeadKeyPolicy::Block).await.expect("hold");
        let all = held(&store, all_held()).await;
        assert!(!admin.replay(DeadLetterId::Outbox(all[1].id)).await.expect("replay"));
        assert!(!admin.discard(DeadLetterId::Outbox(all[1].id)).await.expect("discard"));
        clock.advance(MINUTE);
        assert!(admin.replay(DeadLetterId::Outbox(all[0].id)).await.expect("replay"));
        let row = store.held_row(all[0].id).await.expect("read").expect("still there");
        assert_eq!((row.reason, row.attempts, row.due_in), (HeldReason::Retrying, 0, Duration::ZERO));
        assert!(!admin.replay(DeadLetterId::Outbox(all[0].id)).await.expect("not dead any more"));
        assert!(!admin.discard(DeadLetterId::Outbox(all[0].id)).await.expect("not dead any more"));
        let heads = store.held_due(TARGET, &[], 10).await.expect("what is due");
        store.requeue(&lease, &heads).await.expect("bring back");
        let back = read(&store, everything()).await;
        assert_eq!((back.len(), back[0].id, back[0].attempts), (1, rows[0].id, 0));
        store.hold(&lease, &[to_held(&back[0], HeldReason::Dead)], DeadKeyPolicy::Skip).await.expect("hold");
        let id = held(&store, all_held()).await.iter().find(|row| row.reason == HeldReason::Dead).expect("dead").id;
        assert!(admin.discard(DeadLetterId::Outbox(id)).await.expect("discard"));
        assert!(!admin.discard(DeadLetterId::Outbox(id)).await.expect("gone"));
    }
}

/// Sets a key that `publish` refuses. `bytes` is a binary literal of SQL.
async fn set_key(db: &TestDatabase, seq: i64, bytes: &str) {
    let key_type = match db.kind {
        Database::Sqlite => "TEXT",
        _ => "BINARY",
    };
    let sql = format!(
        "UPDATE outbox_event SET ordering_key = CAST({bytes} AS {key_type}) WHERE seq = {seq}"
    );
    run(&db.connection, &sql).await;
}

on_databases! {
    [mariadb, mysql, sqlite]
    /// A row that was written with SQL can have a key that is not UTF-8. The second key is the valid text `aé`.
    async fn a_walk_continues_behind_a_binary_key(db: TestDatabase) {
        let store = store(&db).await;
        let keys = ["X'6180'", "X'61c3a9'", "X'fe'", "X'ff'"];
        let rows = publish(&store, &keys.map(|_| record(None))).await;
        for (row, key) in rows.iter().zip(keys) {
            set_key(&db, row.seq, key).await;
        }
        let moves: Vec<_> = rows.iter().map(|row| to_held(row, HeldReason::Blocked)).collect();
        store.hold(&lease(&store).await, &moves, DeadKeyPolicy::Skip).await.expect("hold");

        let mut position = HeldFrom::Key(String::new());
        for row in &rows {
            let found = store.held_from(TARGET, &position, 1).await.expect("walk").pop().expect("a row");
            assert_eq!(found.seq, Some(row.seq));
            position = HeldFrom::Key(found.key.expect("a key") + "\u{1}");
        }
        assert_eq!(store.held_from(TARGET, &position, 1).await.expect("walk"), []);
    }

    /// The part before the NUL byte is a valid key. With that key, the row would block other events, and a replay would publish it.
    async fn a_moved_row_keeps_a_key_with_a_nul_byte(db: TestDatabase) {
        let store = store(&db).await;
        let rows = publish(&store, &[record(None)]).await;
        set_key(&db, rows[0].seq, "X'610062'").await;
        let moves = [to_held(&rows[0], HeldReason::Dead)];
        store.hold(&lease(&store).await, &moves, DeadKeyPolicy::Block).await.expect("hold");

        let moved = held(&store, all_held()).await;
        assert_eq!(moved[0].row.key.as_deref(), Some("a\0b"));
    }
}
