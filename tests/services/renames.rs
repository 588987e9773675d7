//! A renamed consumer or service, and a handler that moves to another consumer.

use outbox::{Consumer, HandlerError, StartAt, admin::Action, handler, handlers};
use outbox_tests::{Database, Log, Operate, chain, eventually};
use tracing::level_filters::LevelFilter;

use super::support::{self, OrderPlaced, Pair, SOON, Service, Sharing, stop, test_sharing};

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
    // Both builds would handle each new message.
    let intended = || handlers![confirm].start_at(StartAt::Now);
    let error = chain(&shop.refusal(intended()).await);
    assert!(
        error.contains("stop the processes of that build"),
        "{error}"
    );
    // This is a second program of the service.
    stop([shop.start(handlers![index]).await]).await;
    stop([old]).await;
    assert!(chain(&shop.refusal(handlers![confirm]).await).contains("`post`"));

    // A name from the configuration, an intended rename, and a rollback.
    for consumer in [
        handlers![index].named("search-eu"),
        intended(),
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

/// Returns the text of the error with which a runtime is refused.
async fn refusal(service: &Service, consumers: impl IntoIterator<Item = Consumer>) -> String {
    let started = service.try_start(consumers).await;
    chain(&started.expect_err("the runtime is refused"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_is_renamed_with_its_functions_is_refused() {
    let pair = Pair::new(Database::Sqlite, Sharing::Database).await;
    let reminders = || handlers![support::remind].named("reminders");
    let old = [handlers![support::confirm], reminders()];
    let old = pair.shop.try_start(old).await.unwrap();
    let expected = "takes events of consumer `mails`";

    // During a rolling deploy, the other consumer shows that this is the same program.
    let error = refusal(&pair.shop, [handlers![index], reminders()]).await;
    assert!(error.contains(expected), "{error}");
    stop([old]).await;
    let error = refusal(&pair.shop, [handlers![index], reminders()]).await;
    assert!(error.contains(expected), "{error}");

    let intended = handlers![index].start_at(StartAt::Beginning);
    stop([pair.shop.try_start([intended, reminders()]).await.unwrap()]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_name_from_the_configuration_needs_its_start() {
    let pair = Pair::new(Database::Sqlite, Sharing::Database).await;
    let with_mails = |search: Consumer| [handlers![support::remind], search];
    let search = |region| handlers![index].named(format!("search-{region}"));
    let europe = pair.shop.try_start(with_mails(search("eu"))).await.unwrap();
    let error = refusal(&pair.shop, with_mails(search("us"))).await;
    assert!(error.contains("Keep the name `search-eu`"), "{error}");

    let intended = search("us").start_at(StartAt::Beginning);
    let america = pair.shop.try_start(with_mails(intended)).await.unwrap();
    stop([europe]).await;
    let europe = pair.shop.try_start(with_mails(search("eu"))).await.unwrap();
    stop([europe, america]).await;
}

/// The guide's recipe for lanes, in a service that has run without them.
#[tokio::test(flavor = "multi_thread")]
async fn a_lane_that_is_split_off_is_refused() {
    #[derive(serde::Serialize, serde::Deserialize, outbox::IntegrationEvent)]
    #[event(subject = "shop.mails.{lane}")]
    struct SendMail {
        lane: String,
    }

    #[handler(consumer = "mails")]
    async fn send(_: SendMail) -> Result<(), HandlerError> {
        Ok(())
    }

    let pair = Pair::new(Database::Sqlite, Sharing::Database).await;
    stop([pair.shop.start(handlers![send]).await]).await;
    let bulk = handlers![send].subjects(["shop.mails.bulk"]);
    let urgent = handlers![send]
        .named("urgent")
        .subjects(["shop.mails.urgent"]);
    let error = refusal(&pair.shop, [bulk, urgent]).await;
    assert!(error.contains("Keep them in `mails`"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_moved_handler_has_no_second_effect() {
    let pair = Pair::new(Database::Sqlite, Sharing::Database).await;
    let shop = &pair.shop;
    let before = || [handlers![support::confirm, support::remind]];
    let after = |letters: Consumer| [handlers![support::remind], letters];
    let intended = || {
        handlers![support::confirm]
            .named("letters")
            .start_at(StartAt::Now)
    };
    let is_running = "Both would handle each new message";
    let old = shop.try_start(before()).await.unwrap();
    shop.place(0..3).await;
    shop.await_mails(0..3).await;

    let error = refusal(shop, after(handlers![confirm])).await;
    assert!(error.contains("Keep them in `mails`"), "{error}");
    let error = refusal(shop, after(intended())).await;
    assert!(error.contains(is_running), "{error}");
    stop([old]).await;

    let new = shop.try_start(after(intended())).await.unwrap();
    shop.place(3..5).await;
    shop.await_mails_of("letters", 3..5).await;
    let error = refusal(shop, before()).await;
    assert!(error.contains(is_running), "the rollback: {error}");
    stop([new]).await;
    shop.await_mails(0..3).await;
}
