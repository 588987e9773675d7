//! Confirmed events that are kept: they return to the outbox without being lost, doubled or changed.

use std::time::Duration;

use outbox::SeaOrm;
use outbox_core::store::{ConfirmedRow, OutboxRow, RelayStore};
use outbox_tests::{Database, TestDatabase, on_every_database};

use super::support::*;

/// A row that a stream has confirmed as its message `sequence`.
fn confirmed(row: &OutboxRow, stream: &str, sequence: u64) -> ConfirmedRow {
    ConfirmedRow {
        stream: stream.into(),
        stream_seq: sequence,
        ..confirmed_row(row)
    }
}

/// Keeps rows, the first one as message 1 of stream `S`.
async fn keep(store: &SeaOrm, rows: &[OutboxRow]) -> u64 {
    let rows: Vec<_> = rows
        .iter()
        .zip(1..)
        .map(|(row, sequence)| confirmed(row, "S", sequence))
        .collect();
    store.keep(TARGET, &rows).await.expect("keep")
}

async fn count(db: &TestDatabase) -> i64 {
    number(&db.connection, "SELECT COUNT(*) FROM outbox_confirmed").await
}

on_every_database! {
    async fn a_kept_row_keeps_all_it_had(db: TestDatabase) {
        let (store, clock) = store_with_clock(&db).await;
        let mut first = record(Some("k 🦀 "));
        first.headers = "a: b 🦀\n".to_owned();
        first.payload = vec![0, 255, 7].into();
        first.version = 3;
        let rows = publish(&store, &[first, record(None), record(None)]).await;
        let lease = lease(&store).await;
        clock.advance(Duration::from_secs(3));
        let stream = "S\"\\é🦀";
        let kept = [confirmed(&rows[0], stream, 41), confirmed(&rows[1], stream, u64::MAX)];
        assert_eq!(store.keep(TARGET, &kept).await.expect("keep"), 2);
        assert_eq!(read_ids(&store).await, [rows[2].id]);
        assert_eq!(store.kept_streams(TARGET).await.expect("streams"), [stream]);
        assert_eq!(store.last_kept(TARGET, stream, 1000).await.expect("last"), Some((41, rows[0].id)));
        assert_eq!(store.last_kept(TARGET, stream, 40).await.expect("last"), None);
        assert_eq!(store.return_kept(&lease, stream, 0, 10).await.expect("return").len(), 2);
        assert_eq!(read(&store, everything()).await, rows, "under their old numbers");
        assert_eq!(count(&db).await, 0);
    }

    /// A row with another number or id is left alone, and repeating changes nothing.
    async fn only_what_is_there_is_kept_and_once(db: TestDatabase) {
        let store = store(&db).await;
        let rows = publish(&store, &(0..700).map(|_| record(None)).collect::<Vec<_>>()).await;
        let mut published: Vec<_> = rows.iter().map(|row| confirmed(row, "S", 1)).collect();
        published[650].id = uuid::Uuid::now_v7();
        published.push(published[3].clone());
        assert_eq!(store.keep(TARGET, &published).await.expect("keep"), 699);
        assert_eq!(read_ids(&store).await, [rows[650].id]);
        assert_eq!(store.keep(TARGET, &published).await.expect("keep"), 0);
        assert_eq!(store.keep(TARGET, &[]).await.expect("nothing is fine too"), 0);
        assert_eq!(count(&db).await, 699);
        store.keep("other", &published).await.expect_err("there is no such target");
    }

    /// Each stream returns its own, from a sequence on, in steps, in the order of its sequences.
    async fn what_is_lost_returns_and_no_more(db: TestDatabase) {
        let store = store(&db).await;
        let rows = publish(&store, &(0..60).map(|_| record(None)).collect::<Vec<_>>()).await;
        let lease = lease(&store).await;
        keep(&store, &rows[..50]).await;
        let others: Vec<_> = rows[50..].iter().zip(1..).map(|(row, sequence)| confirmed(row, "T", sequence)).collect();
        store.keep(TARGET, &others).await.expect("keep");
        assert_eq!(store.kept_streams(TARGET).await.expect("streams"), ["S", "T"]);
        assert_eq!(store.return_kept(&lease, "S", 31, 15).await.expect("return").len(), 15);
        assert_eq!(read(&store, everything()).await, rows[30..45]);
        assert_eq!(store.return_kept(&lease, "S", 31, 15).await.expect("return").len(), 5);
        assert_eq!(store.return_kept(&lease, "S", 31, 15).await.expect("return").len(), 0);
        assert_eq!(read(&store, everything()).await, rows[30..50]);
        assert_eq!(store.last_kept(TARGET, "S", u64::MAX).await.expect("last"), Some((30, rows[29].id)));
        store.release(&lease).await.expect("release");
        let error = store.return_kept(&lease, "T", 0, 10).await.expect_err("the lease is gone");
        assert_eq!(error.kind(), outbox::error::StoreErrorKind::Fenced);
        assert_eq!(count(&db).await, 40);
    }

    /// A row that cannot be deleted from the outbox is not kept either, and the other way round.
    async fn all_are_moved_or_none(db: TestDatabase) {
        let store = store(&db).await;
        let rows = publish(&store, &(0..20).map(|_| record(None)).collect::<Vec<_>>()).await;
        let lease = lease(&store).await;
        keep(&store, &rows[..5]).await;
        let (on, off) = match db.kind {
            Database::Postgres => (
                "CREATE FUNCTION no() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'no'; END $$; \
                 CREATE TRIGGER no BEFORE DELETE ON outbox_event FOR EACH ROW EXECUTE FUNCTION no(); \
                 CREATE TRIGGER no BEFORE DELETE ON outbox_confirmed FOR EACH ROW EXECUTE FUNCTION no()",
                "DROP FUNCTION no() CASCADE",
            ),
            Database::MariaDb | Database::MySql => (
                "CREATE TRIGGER no BEFORE DELETE ON outbox_event FOR EACH ROW SIGNAL SQLSTATE '45000'; \
                 CREATE TRIGGER no2 BEFORE DELETE ON outbox_confirmed FOR EACH ROW SIGNAL SQLSTATE '45000'",
                "DROP TRIGGER no; DROP TRIGGER no2",
            ),
            Database::Sqlite => (
                "CREATE TRIGGER no BEFORE DELETE ON outbox_event BEGIN SELECT RAISE(ABORT, 'no'); END; \
                 CREATE TRIGGER no2 BEFORE DELETE ON outbox_confirmed BEGIN SELECT RAISE(ABORT, 'no'); END",
                "DROP TRIGGER no; DROP TRIGGER no2",
            ),
        };
        run(&db.connection, on).await;
        let published: Vec<_> = rows[5..].iter().map(confirmed_row).collect();
        store.keep(TARGET, &published).await.expect_err("it cannot be deleted");
        store.return_kept(&lease, "S", 0, 10).await.expect_err("it cannot be deleted");
        run(&db.connection, off).await;
        assert_eq!((read_ids(&store).await.len(), count(&db).await), (15, 5));
        assert_eq!(store.keep(TARGET, &published).await.expect("keep"), 15);
    }

    async fn it_is_pruned_by_age_in_steps(db: TestDatabase) {
        let (store, clock) = store_with_clock(&db).await;
        let rows = publish(&store, &(0..10).map(|_| record(None)).collect::<Vec<_>>()).await;
        keep(&store, &rows[..6]).await;
        clock.advance(MINUTE);
        let later: Vec<_> = rows[6..].iter().zip(7..).map(|(row, sequence)| confirmed(row, "S", sequence)).collect();
        store.keep(TARGET, &later).await.expect("keep");
        assert_eq!(store.prune_kept(TARGET, "S", MINUTE, 4).await.expect("prune"), 0, "not older, but as old");
        clock.advance(Duration::from_micros(1));
        for deleted in [4, 2, 0] {
            assert_eq!(store.prune_kept(TARGET, "S", MINUTE, 4).await.expect("prune"), deleted);
        }
        assert_eq!(store.last_kept(TARGET, "S", 7).await.expect("last"), Some((7, rows[6].id)));
        assert_eq!(count(&db).await, 4);
    }
}
