//! Operators' actions on events that the relay holds.

use std::time::Duration;

use outbox::{
    Backoff, DeadKeyPolicy, PublishOptions,
    admin::{Action, AuditState, EntryKind, MessageFilter, MessageState},
};
use outbox_tests::{Operate, TestDatabase, eventually, on_every_database};

use crate::support::shop::{DEADLINE, OrderPlaced, Shop, relay};

on_every_database! {
    async fn a_refused_event_is_retried_dead_lettered_discarded_and_restored(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let (admin, all) = (shop.bus.admin().broker(shop.broker.clone()), MessageFilter::default());
        let jetstream = shop.nats.nats().jetstream().await;
        let limit = async |bytes| {
            let mut config = jetstream.get_stream("SHOP").await.unwrap().cached_info().config.clone();
            config.max_message_size = bytes;
            jetstream.update_stream(config).await.unwrap();
        };
        limit(1).await;
        let an_hour = Backoff::fixed(Duration::from_secs(3600));
        let relay = shop.relay_with(relay().backoff(an_hour).on_dead_event(DeadKeyPolicy::Block));
        for (number, key) in [(1, "k"), (2, "k"), (3, "other")] {
            shop.order_for(number, Some(key)).await;
        }
        let (mut retrying, follower) = eventually("two retries and a follower", DEADLINE, async || {
            let retrying = admin.messages(MessageState::Retrying, &all).await.unwrap();
            let follower = admin.messages(MessageState::Blocked, &all).await.unwrap().pop()?;
            (retrying.len() == 2).then_some((retrying, follower))
        })
        .await;
        retrying.sort_by_key(|it| it.key.clone());
        let first = retrying[0].id.clone();
        assert_eq!(follower.blocked_by.unwrap().id, first);
        limit(-1).await;
        assert!(admin.act(Action::DeadLetterNow(first.clone().into())).await.unwrap());
        assert!(admin.act(Action::RetryNow(all.clone().into())).await.unwrap());
        shop.await_published([3]).await;
        let history = admin.history(&follower.id).await.unwrap();
        assert!(history.entries.iter().any(|it| it.kind == EntryKind::Stuck && it.link == Some(first.clone())), "{history:?}");
        assert_eq!(admin.overview().await.problems[0].summary(), format!("dead letter {first} blocks 1 ordering key of the outbox"));

        // A refused edit leaves no entry, and the history does not claim one.
        assert!(admin.act(Action::Edit(first.clone(), b"x".to_vec())).await.is_err());
        assert!(admin.discard(first.clone()).await.unwrap());
        shop.await_published([2, 3]).await;
        assert!(admin.act(Action::Restore(first.clone().into())).await.unwrap());
        assert!(admin.replay(all).await.unwrap());
        shop.await_published(1..=3).await;
        let log = admin.audit_log(None, 10).await.unwrap();
        let actions: Vec<_> = log.iter().filter(|it| it.state == AuditState::Done).map(|it| &*it.action).collect();
        assert_eq!(actions, ["replay", "restore", "discard", "retry", "dead-letter"]);
        assert_eq!(admin.history(&first).await.unwrap().message_id, Some(retrying[0].message_id));
        relay.stop().await;
    }

    async fn a_cancelled_event_can_be_restored(db: TestDatabase) {
        let shop = Shop::open(db).await;
        let (admin, all) = (shop.bus.admin().broker(shop.broker.clone()), MessageFilter::default());
        let tx = shop.bus.begin().await.unwrap();
        for number in 1..=2 {
            let tomorrow = PublishOptions::new().delay(Duration::from_secs(86_400));
            shop.bus.publish_with(&tx, &OrderPlaced { number, customer: None }, tomorrow).await.unwrap();
        }
        tx.commit().await.unwrap();
        let relay = shop.relay();
        let scheduled = admin.messages(MessageState::Scheduled, &all).await.unwrap();
        assert!(!admin.discard(scheduled[0].id.clone()).await.unwrap(), "it is no dead letter");
        assert!(admin.act(Action::Cancel(scheduled[0].id.clone().into())).await.unwrap());
        assert!(admin.act(Action::Reschedule(all.clone().into(), Duration::ZERO)).await.unwrap());
        shop.await_published([2]).await;
        assert!(admin.act(Action::Restore(all.clone().into())).await.unwrap());
        assert!(admin.act(Action::Reschedule(all.into(), Duration::ZERO)).await.unwrap(), "it is scheduled again");
        shop.await_published(1..=2).await;
        relay.stop().await;
    }
}
