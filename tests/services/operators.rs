//! An operator's action on one service leaves the other service unchanged.

use std::assert_matches;

use outbox::admin::Action;
use outbox::{
    Broker,
    admin::{Component, DeadLetterId, MessageFilter},
    handlers,
};
use outbox_tests::{Database, eventually, test_on};
use outbox_tests::{Operate, sentences};

use super::support::{Pair, SOON, Service, Sharing, confirm, count, execute, stop, test_sharing};

async fn dead_letters_are_separate(kind: Database, sharing: Sharing) {
    let pair = Pair::new(kind, sharing).await;
    let (shop, depot) = (&pair.shop, &pair.depot);
    match &shop.nats {
        Some(nats) => {
            letters_of(
                &pair,
                [Broker::new(nats.clone()), Broker::new(nats.clone())],
            )
            .await
        }
        None => letters_of(&pair, [shop.bus.broker(), depot.bus.broker()]).await,
    }
}

test_sharing!(dead_letters_are_separate: postgres, mariadb, mysql, sqlite);

async fn letters_of(pair: &Pair, [of_shop, of_depot]: [Broker; 2]) {
    let (shop, depot) = (&pair.shop, &pair.depot);
    for service in [shop, depot] {
        execute(&service.db, "INSERT INTO closed VALUES (1)").await;
    }
    let running = [
        shop.start(handlers![confirm]).await,
        depot.start(handlers![confirm]).await,
    ];
    shop.place(0..5).await;
    let (own, theirs) = (
        shop.bus.admin().broker(of_shop),
        depot.bus.admin().broker(of_depot),
    );
    let all = MessageFilter::default();
    let (letters, kept) = eventually("five letters each", SOON, async || {
        let both = (
            own.dead_letters(&all).await.unwrap(),
            theirs.dead_letters(&all).await.unwrap(),
        );
        (both.0.len() == 5 && both.1.len() == 5).then_some(both)
    })
    .await;
    for letter in letters.iter().chain(&kept) {
        assert_eq!(letter.consumer.as_deref(), Some("mails"));
    }
    for service in [shop, depot] {
        execute(&service.db, "DELETE FROM closed").await;
    }

    assert!(own.replay(letters[0].id).await.unwrap());
    eventually("the replay", SOON, async || {
        shop.mailed_by("mails").await.len() == 1
    })
    .await;
    assert!(own.discard(letters[1].id).await.unwrap());
    assert_eq!(
        own.run(Action::Discard(all.clone().into()), "ann", "")
            .await
            .unwrap()
            .changed
            .len(),
        3
    );
    for letter in &kept {
        assert_eq!(own.dead_letters_of(&letter.id.into()).await.unwrap(), []);
        assert!(!own.replay(letter.id).await.unwrap());
        assert!(!own.discard(letter.id).await.unwrap());
    }
    assert_eq!(own.overview().await.dead_messages, Some(0));
    assert_eq!(theirs.overview().await.dead_messages, Some(5));
    assert_eq!(theirs.dead_letters(&all).await.unwrap(), kept);
    assert_eq!(depot.mailed_by("mails").await, [0; 0]);
    assert_eq!(shop.bus.admin().audit_log(None, 10).await.unwrap().len(), 3);
    assert_eq!(theirs.discarded(&all).await.unwrap(), []);
    assert_eq!(depot.bus.admin().audit_log(None, 10).await.unwrap(), []);

    // The shop's inbox has recorded the discards. They do not count for the depot.
    for letter in &kept {
        assert!(theirs.replay(letter.id).await.unwrap());
    }
    depot.await_mails(0..5).await;
    stop(running).await;
    assert_eq!(shop.mailed_by("mails").await.len(), 1);
}

async fn dead_events_are_separate(kind: Database) {
    let pair = Pair::new(kind, Sharing::Database).await;
    let (shop, depot) = (&pair.shop, &pair.depot);
    shop.place(0..3).await;
    depot.place(3..5).await;
    let spoil = "UPDATE outbox_event SET headers = 'nonsense', ordering_key = NULL";
    execute(&shop.db, spoil).await;
    // The shop's relay finds the events of both unreadable. Without keys, none waits behind another.
    let running = shop.start(handlers![confirm]).await;
    let dead = "outbox_held WHERE reason = 'dead'";
    eventually("five dead events", SOON, async || {
        count(&shop.db, dead).await == 5
    })
    .await;
    stop([running]).await;

    let [own, theirs] = [shop, depot].map(|service| service.bus.admin());
    let all = MessageFilter::default();
    let (letters, kept) = (
        own.dead_letters(&all).await.unwrap(),
        theirs.dead_letters(&all).await.unwrap(),
    );
    assert_eq!((letters.len(), kept.len()), (3, 2));
    for letter in &kept {
        assert_matches!(letter.id, DeadLetterId::Outbox(_));
        assert_eq!(own.dead_letters_of(&letter.id.into()).await.unwrap(), []);
        assert!(!own.replay(letter.id).await.unwrap());
        assert!(!own.discard(letter.id).await.unwrap());
    }
    assert!(own.discard(letters[0].id).await.unwrap());
    assert_eq!(
        own.run(Action::Discard(all.clone().into()), "ann", "")
            .await
            .unwrap()
            .changed
            .len(),
        2
    );
    assert_eq!(theirs.dead_letters(&all).await.unwrap(), kept);
    assert_eq!(count(&shop.db, dead).await, 2);

    // A replayed event still belongs to its service when it dies again.
    assert!(theirs.replay(kept[0].id).await.unwrap());
    assert_eq!(count(&shop.db, dead).await, 1);
    let running = shop.start(handlers![confirm]).await;
    eventually("it is dead again", SOON, async || {
        count(&shop.db, dead).await == 2
    })
    .await;
    stop([running]).await;
    assert_eq!(own.dead_letters(&all).await.unwrap(), []);
    assert_eq!(theirs.dead_letters(&all).await.unwrap().len(), 2);
}

test_on!(dead_events_are_separate: postgres, mariadb, mysql, sqlite);

async fn pauses_are_separate(kind: Database) {
    let pair = Pair::new(kind, Sharing::Database).await;
    let (shop, depot) = (&pair.shop, &pair.depot);
    for service in [shop, depot] {
        stop([service
            .start(handlers![confirm].independent_of("shop.mails"))
            .await])
        .await;
    }
    let is_paused = async |service: &Service| {
        service.bus.admin().overview().await.consumers[0]
            .paused
            .is_some()
    };
    let mails = Component::Consumer("mails".to_owned());
    shop.bus
        .admin()
        .run(Action::Pause(mails.clone()), "ann", "new templates")
        .await
        .unwrap();
    assert!(!is_paused(depot).await);
    assert_eq!(depot.bus.admin().audit_log(None, 10).await.unwrap(), []);
    depot
        .bus
        .admin()
        .run(Action::Resume(mails.clone()), "bob", "just in case")
        .await
        .unwrap();
    let operators = async |service: &Service| {
        let entries = service.bus.admin().audit_log(None, 10).await.unwrap();
        Vec::from_iter(entries.into_iter().map(|entry| entry.operator))
    };
    assert_eq!(operators(shop).await, ["ann"]);
    assert_eq!(operators(depot).await, ["bob"]);
    assert!(is_paused(shop).await);

    let paused = shop.start(handlers![confirm]).await;
    let running = depot.start(handlers![confirm]).await;
    shop.place(0..5).await;
    depot.await_mails(0..5).await;
    assert_eq!(sentences(&running.health().report()), [""; 0]);
    stop([paused]).await;
    assert_eq!(shop.mailed_by("mails").await, [0; 0]);

    shop.bus
        .admin()
        .run(Action::Resume(mails.clone()), "ann", "done")
        .await
        .unwrap();
    let resumed = shop.start(handlers![confirm]).await;
    shop.await_mails(0..5).await;
    stop([resumed, running]).await;
}

test_on!(pauses_are_separate: postgres, sqlite);
