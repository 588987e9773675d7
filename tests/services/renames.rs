//! Which consumers and services may begin to take a subject that another one has taken.

use outbox::{Consumer, Context, HandlerError, IntegrationEvent, handler, handlers};
use outbox_tests::{Database, chain};
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};

use super::support::{self, OrderPlaced, Pair, Service, Sharing, stop, test_sharing};

/// It has the name of the function in `support`.
#[handler(consumer = "search")]
async fn confirm(
    order: OrderPlaced,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    support::mail(order.number, tx, &cx).await
}

#[handler(consumer = "letters")]
async fn write_letter(
    order: OrderPlaced,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    support::mail(order.number, tx, &cx).await
}

/// Returns the text of the error with which a runtime is refused.
async fn refusal(service: &Service, consumers: impl IntoIterator<Item = Consumer>) -> String {
    let started = service.try_start(consumers).await;
    chain(&started.expect_err("the runtime is refused"))
}

async fn a_consumer_that_is_renamed_with_its_function_needs_a_declaration(
    kind: Database,
    sharing: Sharing,
) {
    let pair = Pair::new(kind, sharing).await;
    let shop = &pair.shop;
    let old = shop.start(handlers![support::confirm]).await;
    shop.place(0..5).await;
    shop.await_mails(0..5).await;
    stop([old]).await;
    // The record does not expire with the entries of the processes.
    support::execute(&shop.db, "DELETE FROM outbox_process").await;

    for _ in 0..2 {
        let error = refusal(shop, [handlers![write_letter]]).await;
        for part in [
            "consumer `letters`",
            r#".moved_from("mails")"#,
            r#".independent_of("mails")"#,
        ] {
            assert!(error.contains(part), "{error}");
        }
    }
    shop.place(5..7).await;
    let new = shop
        .start(handlers![write_letter].moved_from("mails"))
        .await;
    shop.place(7..9).await;
    // The owner of a mail is the beginning of its idempotency key.
    shop.await_mails(0..9).await;
    stop([new]).await;
    assert_eq!(support::count(&shop.db, "mails").await, 9);
}
test_sharing!(a_consumer_that_is_renamed_with_its_function_needs_a_declaration: postgres, mysql, sqlite);

async fn two_programs_have_functions_of_one_name(kind: Database, sharing: Sharing) {
    let pair = Pair::new(kind, sharing).await;
    let shop = &pair.shop;
    let worker = shop.start(handlers![support::confirm]).await;
    shop.place(0..3).await;
    shop.await_mails(0..3).await;
    let web = shop.start(handlers![confirm].independent_of("mails")).await;
    stop([worker]).await;
    let worker = shop.start(handlers![support::confirm]).await;
    shop.place(3..5).await;
    shop.await_mails(0..5).await;
    shop.await_mails_of("search", 0..5).await;
    stop([web]).await;
    stop([shop.start(handlers![confirm]).await, worker]).await;
}
test_sharing!(two_programs_have_functions_of_one_name: postgres, mysql, sqlite);

#[tokio::test(flavor = "multi_thread")]
async fn a_renamed_service_is_refused() {
    for sharing in [Sharing::Database, Sharing::NatsAndDatabase] {
        let pair = Pair::new(Database::Sqlite, sharing).await;
        stop([pair.shop.start(handlers![support::confirm]).await]).await;
        let error = refusal(&pair.depot, [handlers![support::confirm]]).await;
        assert!(error.contains("keep the name `shop`"), "{error}");
        let intended = handlers![support::confirm].independent_of("shop.mails");
        stop([pair.depot.start(intended).await]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_consumers_of_one_build_do_not_share_an_inbox_and_a_subject() {
    let pair = Pair::new(Database::Sqlite, Sharing::Database).await;
    stop([pair.shop.start(handlers![support::confirm]).await]).await;
    let both = [
        handlers![support::confirm],
        handlers![write_letter].moved_from("mails"),
    ];
    let error = refusal(&pair.shop, both).await;
    assert!(error.contains("shares an inbox"), "{error}");
    // The refused start has recorded no move.
    let independent = [handlers![support::confirm], handlers![write_letter]];
    let running = pair.shop.try_start(independent).await.unwrap();
    pair.shop.place(0..2).await;
    pair.shop.await_mails(0..2).await;
    pair.shop.await_mails_of("letters", 0..2).await;
    stop([running]).await;
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.mails.{lane}")]
struct SendMail {
    lane: String,
    number: i64,
}

#[handler(consumer = "mails")]
async fn send(mail: SendMail, tx: &DatabaseTransaction, cx: Context) -> Result<(), HandlerError> {
    support::mail(mail.number, tx, &cx).await
}

/// The guide's recipe for lanes, in a service that has run without them.
async fn a_lane_is_split_off_and_rolled_back(kind: Database, sharing: Sharing) {
    let pair = Pair::new(kind, sharing).await;
    let shop = &pair.shop;
    let publish = async |numbers: std::ops::Range<i64>| {
        let mail = |number: i64| SendMail {
            lane: if number % 2 == 0 { "bulk" } else { "urgent" }.to_owned(),
            number,
        };
        shop.publish(&Vec::from_iter(numbers.map(mail))).await;
    };
    let bulk = || handlers![send].subjects(["shop.mails.bulk"]);
    let urgent = || {
        handlers![send]
            .named("urgent")
            .subjects(["shop.mails.urgent"])
    };
    let old = shop.start(handlers![send]).await;
    publish(0..4).await;
    shop.await_mails(0..4).await;
    let error = refusal(shop, [bulk(), urgent()]).await;
    assert!(error.contains(r#".moved_from("mails")"#), "{error}");

    let lanes = || [bulk(), urgent().moved_from("mails")];
    let new = shop.try_start(lanes()).await.unwrap();
    publish(4..8).await;
    stop([old]).await;
    publish(8..12).await;
    shop.await_mails(0..12).await;
    stop([new]).await;
    let old = shop.start(handlers![send]).await;
    publish(12..16).await;
    shop.await_mails(0..16).await;
    stop([old]).await;
    let new = shop.try_start(lanes()).await.unwrap();
    publish(16..20).await;
    shop.await_mails(0..20).await;
    stop([new]).await;
    assert_eq!(support::count(&shop.db, "mails").await, 20);
    assert_eq!(support::count(&shop.db, "outbox_dead_letter").await, 0);
}
test_sharing!(a_lane_is_split_off_and_rolled_back: postgres, mysql, sqlite);
