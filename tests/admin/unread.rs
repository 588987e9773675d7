//! The broker in the database keeps and reports the events that no consumer takes.

use outbox::{
    Bus, HandlerError, IntegrationEvent, RelayOptions, StartAt, handler, handlers, relay::Relay,
};
use outbox_core::store::RuntimeStore;
use outbox_tests::{Database, TestDatabase, eventually, on_every_database};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};

use super::command_line::Cli;
use crate::{
    store::{
        queues::make_older,
        support::{number, run},
    },
    support::shop::{DEADLINE, await_count, numbers},
};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{tenant}.invoices.send")]
struct SendInvoice {
    tenant: String,
    number: i64,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.mails.send")]
struct SendMail;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.pages.viewed", may_go_unread = true)]
struct PageViewed;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.prices.changed")]
struct PriceChanged;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.credit.check", reply = CreditChecked)]
struct CheckCredit(bool);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.credit.checked")]
struct CreditChecked;

#[handler(consumer = "jobs")]
async fn send_invoice(job: SendInvoice, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    let insert = format!("INSERT INTO effects VALUES ({})", job.number);
    tx.execute_unprepared(&insert).await?;
    Ok(())
}

#[handler(consumer = "jobs")]
async fn send_mail(_: SendMail) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "cache")]
async fn forget_price(_: PriceChanged) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "credit")]
async fn check_credit(request: CheckCredit) -> Result<CreditChecked, HandlerError> {
    match request {
        CheckCredit(true) => Ok(CreditChecked),
        CheckCredit(false) => Err(HandlerError::reject("no such customer")),
    }
}

fn invoice(tenant: &str, number: i64) -> SendInvoice {
    let tenant = tenant.to_owned();
    SendInvoice { tenant, number }
}

async fn open(db: &TestDatabase) -> Bus {
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    run(&db.connection, "CREATE TABLE effects (number BIGINT)").await;
    bus
}

async fn publish(bus: &Bus, event: &impl IntegrationEvent) {
    let tx = bus.begin().await.unwrap();
    bus.publish(&tx, event).await.unwrap();
    tx.commit().await.unwrap();
}

async fn stored(db: &TestDatabase) -> i64 {
    number(&db.connection, "SELECT COUNT(*) FROM outbox_stream_message").await
}

/// Waits until the stream has `count` events, and lets their retention end. Returns how many stay.
async fn expire(db: &TestDatabase, bus: &Bus, count: i64) -> i64 {
    await_count("the stored events", count, async || stored(db).await).await;
    make_older(db, "seq > 0", 25).await;
    bus.store().prune_messages().await.unwrap();
    stored(db).await
}

/// Returns the subjects that fail the check.
async fn reported(bus: &Bus) -> Vec<String> {
    let problems = bus.admin().overview().await.problems;
    let failing = problems.iter().filter(|problem| !problem.is_notice());
    failing
        .filter_map(|it| it.subject().map(str::to_owned))
        .collect()
}

on_every_database! {
    async fn a_job_without_a_handler_is_kept_and_reported_until_it_runs(db: TestDatabase) {
        let bus = open(&db).await;
        let running = bus.runtime().consumer(handlers![send_mail]).start().await.unwrap();
        for number in 1..=2 {
            publish(&bus, &SendMail).await;
            publish(&bus, &invoice("a", number)).await;
        }
        publish(&bus, &SendMail).await;
        assert_eq!(expire(&db, &bus, 5).await, 2);
        let cli = Cli::new(&db.url);
        cli.says("check", 3, "accept-unread shop.a.invoices.send").await;
        running.stop().await.unwrap();

        let running = bus.runtime().consumer(handlers![send_mail, send_invoice]).start().await.unwrap();
        let effects = async || numbers(&db.connection, "SELECT number FROM effects ORDER BY number").await;
        eventually("the kept jobs", DEADLINE, async || effects().await == [1, 2]).await;
        assert_eq!(reported(&bus).await, [""; 0]);
        bus.store().prune_messages().await.unwrap();
        assert_eq!(stored(&db).await, 0);
        running.stop().await.unwrap();
    }

    async fn an_accepted_subject_frees_its_events_and_is_not_reported_again(db: TestDatabase) {
        let bus = open(&db).await;
        let running = bus.runtime().start().await.unwrap();
        publish(&bus, &invoice("a", 1)).await;
        publish(&bus, &invoice("b", 2)).await;
        publish(&bus, &SendMail).await;
        assert_eq!(expire(&db, &bus, 3).await, 3);
        assert_eq!(reported(&bus).await.len(), 3);
        let cli = Cli::new(&db.url);
        cli.says("accept-unread shop..send --yes", 1, "no subject").await;
        assert_eq!(cli.json("accept-unread 'shop.*.invoices.send'", 1).await[0]["code"], "not-confirmed");
        cli.says("accept-unread 'shop.*.invoices.send' --yes", 0, "accepted").await;
        assert_eq!(stored(&db).await, 1);
        publish(&bus, &invoice("c", 3)).await;
        assert_eq!(expire(&db, &bus, 2).await, 1);
        assert_eq!(reported(&bus).await, ["shop.mails.send"]);
        running.stop().await.unwrap();
    }

    async fn events_that_need_no_queue_are_neither_kept_nor_reported(db: TestDatabase) {
        let bus = open(&db).await;
        let runtime = bus.runtime().consumer(handlers![forget_price].on_every_instance());
        let running = runtime.consumer(handlers![check_credit]).start().await.unwrap();
        publish(&bus, &PageViewed).await;
        publish(&bus, &PriceChanged).await;
        // Nothing reads the reply, or the announcement of the failure.
        publish(&bus, &CheckCredit(true)).await;
        publish(&bus, &CheckCredit(false)).await;
        await_count("the stored events", 6, async || stored(&db).await).await;
        make_older(&db, "seq > 0", 1).await;
        assert_eq!(reported(&bus).await, [""; 0]);
        assert_eq!(expire(&db, &bus, 6).await, 0);
        publish(&bus, &PriceChanged).await;
        assert_eq!(expire(&db, &bus, 1).await, 0);
        running.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unread_event_is_reported_after_a_minute_to_the_service_that_has_published_it() {
    outbox_tests::set_periods(|periods| periods.late = std::time::Duration::from_mins(30));
    let db = Database::Postgres.fresh().await;
    let shop = open(&db).await;
    let billing = Bus::new("billing", db.connection.clone());
    let relay = RelayOptions::default().keep_confirmed(std::time::Duration::from_mins(5));
    let relaying = billing.runtime().relay(relay).start().await.unwrap();
    let publishing = shop.runtime().without_relay().start().await.unwrap();
    publish(&shop, &SendMail).await;
    await_count("the stored event", 1, async || stored(&db).await).await;
    assert_eq!(reported(&shop).await, [""; 0]);
    assert_eq!(expire(&db, &billing, 1).await, 1);
    assert_eq!(reported(&shop).await, ["shop.mails.send"]);
    assert_eq!(reported(&billing).await, [""; 0]);
    let cli = Cli::new(&db.url);
    cli.says(
        "--service billing accept-unread 'shop.>' --yes",
        1,
        "service `shop`",
    )
    .await;

    // Nobody checks a publisher that has no runtime, so the other services report its events.
    publish(&Bus::new("script", db.connection.clone()), &invoice("a", 1)).await;
    assert_eq!(expire(&db, &billing, 2).await, 2);
    assert_eq!(reported(&billing).await, ["shop.a.invoices.send"]);
    publishing.stop().await.unwrap();
    relaying.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_starts_at_the_end_hides_no_unread_event() {
    let db = Database::Sqlite.fresh().await;
    let bus = open(&db).await;
    publish(&bus, &SendMail).await;
    Relay::new(bus.clone(), bus.broker())
        .dispatch_batch()
        .await
        .unwrap();
    let late = handlers![send_mail].start_at(StartAt::Now);
    let running = bus.runtime().consumer(late).start().await.unwrap();
    assert_eq!(expire(&db, &bus, 1).await, 1);
    assert_eq!(reported(&bus).await, ["shop.mails.send"]);
    running.stop().await.unwrap();
}
