//! What operators see of sagas, and how they erase one. `admin/dashboard.rs` has the test of the pages.

use std::time::Duration;

use outbox::{
    Bus, SeaOrm,
    admin::{Action, SagaEffect, SagaRef},
};
use outbox_tests::{Database, Operate, TestDatabase, eventually, on_every_database};

use super::tally::{
    Change, Desk, Inspected, Reminder, await_sum, changed, opened, publish, tallies, tally,
};
use crate::{
    admin::command_line::Cli,
    support::{recorder::Metrics, shop::DEADLINE},
};

const MINUTE: Duration = Duration::from_mins(1);

on_every_database! {
    async fn open_sagas_are_listed_the_oldest_first_with_their_messages(db: TestDatabase) {
        let desk = Desk::open(&db, [tallies()]).await;
        for key in ["c", "ended", "a", "b"] {
            desk.send(&opened(key)).await;
            desk.test.settle_within(MINUTE).await.unwrap();
        }
        desk.send(&changed("c", Change::Add(1))).await;
        desk.send(&opened("ended")).await;
        desk.send(&changed("ended", Change::Close)).await;
        desk.send(&Inspected { key: "ended".to_owned() }).await;

        let admin = desk.test.bus().admin();
        let open = admin.open_sagas(Some("tally"), 2).await.unwrap();
        assert_eq!(Vec::from_iter(open.iter().map(|saga| &saga.key)), ["c", "a"]);
        let [counted] = &admin.saga_counts().await.unwrap()[..] else { panic!("one name") };
        assert_eq!((counted.count, counted.oldest), (3, 4 * MINUTE));
        let ended = admin.saga(&SagaRef::new("tally", "ended")).await.unwrap().unwrap();
        let effects = Vec::from_iter(ended.messages.iter().map(|message| message.effect));
        assert_eq!(effects, [SagaEffect::Started, SagaEffect::SecondStart, SagaEffect::Ended, SagaEffect::AfterEnd]);
        assert!(!format!("{ended:?}").contains("secret"));
        desk.stop().await;
    }

    async fn an_erased_saga_has_no_state_and_no_deadline_and_frees_its_key(db: TestDatabase) {
        let desk = Desk::open(&db, [tallies()]).await;
        desk.send(&opened("a")).await;
        desk.send(&changed("a", Change::Remind("soon".to_owned(), MINUTE))).await;
        let (admin, saga) = (desk.test.bus().admin(), SagaRef::new("tally", "a"));
        let plan = admin.plan(Action::EraseSaga(saga.clone())).await.unwrap();
        assert!(plan.needs_confirmation() && plan.warnings()[0].contains("The saga is open"), "{plan:?}");
        assert_eq!(admin.apply(&plan, "ann", "").await.unwrap().summary, "saga tally a is erased");

        desk.send(&Inspected { key: "a".to_owned() }).await;
        desk.test.settle().await.unwrap();
        assert_eq!(tally(desk.test.bus(), "a").await, None);
        assert_eq!(admin.saga_state(&saga, "ann").await.unwrap(), None);
        assert_eq!(desk.test.published::<Reminder>().await.unwrap().len(), 0);
        desk.assert_dead(&["an operator has erased"]).await;
        assert!(admin.discard(outbox::admin::MessageFilter::default()).await.unwrap());
        desk.send(&opened("a")).await;
        assert_eq!(desk.tally("a").await.sum, 0);
        assert!(admin.act(Action::EraseSaga(SagaRef::new("tally", "b"))).await.is_err());
        desk.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_saga_lists_its_first_and_its_latest_messages() {
    let db = Database::Sqlite.fresh().await;
    let desk = Desk::open(&db, [tallies()]).await;
    desk.send(&opened("a")).await;
    for _ in 0..60 {
        publish(desk.test.bus(), &changed("a", Change::Add(1))).await;
    }
    desk.test.settle().await.unwrap();
    let saga = desk
        .test
        .bus()
        .admin()
        .saga(&SagaRef::new("tally", "a"))
        .await
        .unwrap()
        .unwrap();
    assert_eq!((saga.messages.len(), saga.omitted_messages), (50, 11));
    assert_eq!(saga.messages[0].effect, SagaEffect::Started);
    desk.stop().await;
}

/// It needs a runtime with one thread, because the recorder belongs to the thread.
#[tokio::test]
async fn gauges_have_the_number_and_the_age_of_the_open_sagas() {
    let metrics = Metrics::default();
    let _recording = metrics::set_default_local_recorder(&metrics);
    let db = Database::Sqlite.fresh().await;
    let mut desk = Desk::open(&db, [tallies()]).await;
    desk.send(&opened("a")).await;
    desk.send(&opened("b")).await;
    desk.test.settle_within(MINUTE).await.unwrap();
    for (closed, count, age) in [("a", 1.0, 60.0), ("b", 0.0, 0.0)] {
        desk.send(&changed(closed, Change::Close)).await;
        // A runtime measures at its start, and then each minute.
        desk = desk.deploy([tallies()]).await;
        let expected = [
            (r#"outbox_open_sagas{saga="tally"}"#, count),
            (r#"outbox_oldest_saga_age_seconds{saga="tally"}"#, age),
        ];
        eventually("the gauges", DEADLINE, async || metrics.are(&expected)).await;
    }
    desk.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_shows_and_erases_a_saga() {
    let db = Database::Sqlite.fresh().await;
    let cli = Cli::new(&db.url);
    let older = Bus::new(
        "shop",
        SeaOrm::builder(db.connection.clone())
            .without_sagas()
            .build()
            .unwrap(),
    );
    older.migrate().await.unwrap();
    older.runtime().start().await.unwrap().stop().await.unwrap();
    cli.says("sagas list", 0, "no open sagas").await;
    assert_eq!(cli.run("migrate").await.code, 0);

    let bus = Bus::new("shop", db.connection.clone());
    let running = bus.runtime().consumer(tallies()).start().await.unwrap();
    publish(&bus, &opened("a")).await;
    publish(&bus, &changed("a", Change::Add(7))).await;
    await_sum(&bus, "a", 7).await;
    assert_eq!(cli.json("sagas count", 0).await[0]["count"], 1);
    cli.says("sagas list tally", 0, "shop.tallies.changed")
        .await;
    for summary in [
        "sagas show tally a",
        "--json sagas show tally a",
        "--json sagas list",
    ] {
        let text = cli.run(summary).await.text();
        assert!(
            text.contains("shop.tallies.") && !text.contains("secret"),
            "{text}"
        );
    }
    assert_eq!(cli.json("audit", 0).await.len(), 0);
    cli.says("sagas show tally a --state", 0, "a secret").await;
    assert_eq!(cli.json("audit", 0).await[0]["subject"], "saga tally a");

    assert_ne!(
        cli.run("sagas erase tally a").await.code,
        0,
        "an erasure needs a confirmation"
    );
    cli.says("sagas erase tally a --yes", 0, "saga tally a is erased")
        .await;
    cli.says("sagas show tally a --state", 0, "erased").await;
    assert!(
        cli.run("sagas show tally b")
            .await
            .text()
            .contains("has not started")
    );
    running.stop().await.unwrap();
}
