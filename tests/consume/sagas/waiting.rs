//! What waiting callers cost on PostgreSQL. A proxy counts their statements.

use std::time::Duration;

use futures_util::future::join_all;
use outbox::{Bus, replies};
use outbox_tests::{Database, Periods, PostgresTap, connect, eventually, set_periods};

use super::requests::{CheckCredit, ask, credit};
use crate::support::shop::DEADLINE;

/// Returns how many of the round trips since the last call have read replies.
fn reads(tap: &PostgresTap) -> usize {
    let is_read = |sql: &&String| sql.starts_with("SELECT id, status, state, journal");
    tap.take().iter().filter(is_read).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_callers_share_their_statements_and_hold_no_connection() {
    let db = Database::Postgres.fresh().await;
    let tap = PostgresTap::start(&db.url).await;
    let caller = Bus::new("shop", connect(tap.url(), 1).await.unwrap());
    caller.migrate().await.unwrap();
    let tx = caller.begin().await.unwrap();
    let mut pending = Vec::new();
    for cents in 0..1000 {
        pending.push(caller.request(&tx, &CheckCredit { cents }).await.unwrap());
    }
    tx.commit().await.unwrap();

    let waiting = join_all(pending.iter().map(|pending| pending.wait(DEADLINE * 2)));
    let answering = async {
        let mut count = 0;
        eventually("the first reads", DEADLINE, async || {
            count += reads(&tap);
            count >= 2
        })
        .await;
        // The application's only connection is free.
        caller.begin().await.unwrap().commit().await.unwrap();
        let worker = Bus::new("shop", db.connection.clone()).runtime();
        worker
            .consumer(credit())
            .consumer(replies![CheckCredit])
            .start()
            .await
            .unwrap()
    };
    let (replies, worker) = tokio::join!(waiting, answering);
    let limits = replies.into_iter().map(|reply| reply.unwrap().limit);
    assert!(limits.eq((0..1000).map(|cents| cents * 2)));
    // The callers read at most once per stored reply, and here far less often.
    let shared = reads(&tap);
    assert!(shared < 1000, "{shared}");

    worker.stop().await.unwrap();
}

/// The caller's next poll is two seconds away, so only a notification can cause its second read in time.
#[tokio::test(flavor = "multi_thread")]
async fn a_notification_wakes_a_caller_in_another_process() {
    set_periods(|periods| *periods = Periods::DEFAULT);
    let db = Database::Postgres.fresh().await;
    let tap = PostgresTap::start(&db.url).await;
    let caller = Bus::new("shop", connect(tap.url(), 1).await.unwrap());
    caller.migrate().await.unwrap();
    let process = async |service| Bus::new(service, db.connect(2).await).runtime();
    let answering = process("credit")
        .await
        .consumer(credit())
        .start()
        .await
        .unwrap();
    let storing = process("shop")
        .await
        .consumer(replies![CheckCredit])
        .start()
        .await
        .unwrap();

    // A busy machine can delay single requests. Without the notification, no request would succeed.
    eventually(
        "a reply before the caller's first poll",
        DEADLINE,
        async || {
            let _ = reads(&tap);
            let pending = ask(&caller, 1).await;
            let reply = pending.wait(Duration::from_millis(1900)).await;
            let count = reads(&tap);
            (reply.is_ok() && count == 2)
                .then_some(())
                .ok_or(format!("{reply:?} after {count} reads"))
        },
    )
    .await;
    answering.stop().await.unwrap();
    storing.stop().await.unwrap();
}
