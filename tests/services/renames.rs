//! A renamed consumer or service.

use outbox::{HandlerError, StartAt, admin::Action, handler, handlers};
use outbox_tests::{Database, Log, Operate, chain, eventually};
use tracing::level_filters::LevelFilter;

use super::support::{self, OrderPlaced, Pair, SOON, Sharing, stop, test_sharing};

/// The handler after its consumer and its module were renamed.
#[handler(consumer = "letters")]
async fn confirm(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "search")]
async fn index(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

async fn a_renamed_consumer_is_refused(kind: Database, sharing: Sharing) {
    let pair = Pair::new(kind, sharing).await;
    let (shop, old_release) = (&pair.shop, || handlers![support::confirm].named("post"));
    let old = shop.start(old_release()).await;
    shop.place(0..10).await;
    shop.await_mails_of("post", 0..10).await;

    // During a rolling deploy, and again after the refused process has restarted.
    for _ in 0..2 {
        let error = chain(&shop.refusal(handlers![support::confirm]).await);
        for part in [
            "consumer `mails`",
            "Keep the name `post`",
            "`start_at`",
            "`StartAt::Now` skips",
        ] {
            assert!(error.contains(part), "{error}");
        }
    }
    // The module is renamed, too.
    assert!(chain(&shop.refusal(handlers![confirm]).await).contains("`post`"));
    stop([old]).await;
    assert!(chain(&shop.refusal(handlers![confirm]).await).contains("`post`"));

    // A second program, a name from the configuration, an intended rename, and its rollback.
    for consumer in [
        handlers![index],
        handlers![index].named("search-eu"),
        handlers![confirm].start_at(StartAt::Now),
        handlers![index],
    ] {
        stop([shop.start(consumer).await]).await;
    }
    let new = shop
        .start(handlers![support::confirm].start_at(StartAt::Now))
        .await;
    shop.place(10..11).await;
    shop.await_mails(10..11).await;
    stop([new]).await;
}
test_sharing!(a_renamed_consumer_is_refused: postgres, mysql, sqlite);

#[tokio::test]
async fn a_renamed_service_is_reported() {
    let pair = Pair::new(Database::Sqlite, Sharing::Database).await;
    stop([pair.shop.start(handlers![support::confirm]).await]).await;
    let (log, _guard) = Log::of_this_thread(LevelFilter::WARN);
    let renamed = pair.depot.start(handlers![support::confirm]).await;
    assert!(
        log.lines()
            .concat()
            .contains("resembles consumer `mails` of service `shop`"),
        "{:?}",
        log.lines()
    );

    let is_reported = async || {
        let problems = pair.depot.bus.admin().overview().await.problems;
        problems
            .iter()
            .any(|it| it.to_string().contains("remove-consumer --service shop"))
    };
    eventually("the problem", SOON, is_reported).await;
    pair.shop
        .bus
        .admin()
        .act(Action::RemoveConsumer("mails".to_owned()))
        .await
        .unwrap();
    eventually("its end", SOON, async || !is_reported().await).await;
    stop([renamed]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn merged_consumers_are_refused() {
    let pair = Pair::new(Database::Sqlite, Sharing::Database).await;
    let apart = [
        handlers![support::confirm],
        handlers![support::remind].named("reminders"),
    ];
    stop([pair.shop.try_start(apart).await.unwrap()]).await;
    let error = pair
        .shop
        .refusal(handlers![support::confirm, support::remind])
        .await;
    assert!(
        chain(&error).contains("Keep the name `reminders`"),
        "{error}"
    );
}
