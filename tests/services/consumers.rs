//! Two services with a consumer of the same name, and the rules for names.

use std::{assert_matches, collections::BTreeSet};

use outbox::{Context, HandlerError, error::RuntimeError, handler, handlers};
use outbox_tests::{Database, chain, eventually};
use sea_orm::DatabaseTransaction;

use super::support::{
    InvoiceSent, OrderPlaced, Pair, SOON, Service, Sharing, column, confirm, count, database,
    execute, remind, stop, test_sharing,
};

async fn each_service_gets_every_event(kind: Database, sharing: Sharing) {
    let pair = Pair::new(kind, sharing).await;
    let (shop, depot) = (&pair.shop, &pair.depot);
    let running = [
        shop.start(handlers![confirm]).await,
        depot.start(handlers![confirm]).await,
    ];
    shop.place(0..10).await;
    depot.place(10..20).await;
    shop.await_mails(0..20).await;
    depot.await_mails(0..20).await;
    stop(running).await;

    let mut keys = BTreeSet::new();
    let mut ids = BTreeSet::new();
    for service in [shop, depot] {
        let owner = format!("{}.mails", service.bus.service());
        let inbox = format!("outbox_inbox WHERE consumer = '{owner}'");
        assert_eq!(count(&service.db, &inbox).await, 20);
        let sql = format!("SELECT mail_key FROM mails WHERE owner = '{owner}'");
        let own: Vec<String> = column(&service.db, &sql).await;
        assert_eq!(own.len(), 20);
        ids.extend(own.iter().map(|key| key[owner.len()..].to_owned()));
        keys.extend(own);
    }
    assert_eq!(
        (ids.len(), keys.len()),
        (20, 40),
        "one message has two idempotency keys"
    );
}

test_sharing!(each_service_gets_every_event: postgres, mariadb, mysql, sqlite);

/// The id of a handler's event derives from the handled message, which both services get.
async fn each_service_publishes_its_own_ids(kind: Database, sharing: Sharing) {
    #[handler(consumer = "mails")]
    async fn bill(
        order: OrderPlaced,
        tx: &DatabaseTransaction,
        cx: Context,
    ) -> Result<(), HandlerError> {
        let number = order.number;
        let id = cx.publish(tx, &InvoiceSent { number }).await?;
        execute(
            tx,
            &format!("INSERT INTO mails VALUES ('', {number}, '{id}', 0)"),
        )
        .await;
        Ok(())
    }

    let pair = Pair::new(kind, sharing).await;
    let (shop, depot) = (&pair.shop, &pair.depot);
    let running = [
        shop.start(handlers![bill]).await,
        depot.start(handlers![bill]).await,
    ];
    shop.place(0..1).await;
    eventually("an invoice of each service", SOON, async || {
        let mut ids = BTreeSet::new();
        for service in [shop, depot] {
            ids.extend(column::<String>(&service.db, "SELECT mail_key FROM mails").await);
        }
        ids.len() == 2
    })
    .await;
    stop(running).await;
}

test_sharing!(each_service_publishes_its_own_ids: sqlite);

async fn a_service_gets_only_its_subjects(kind: Database, sharing: Sharing) {
    let pair = Pair::new(kind, sharing).await;
    let (shop, depot) = (&pair.shop, &pair.depot);
    let running = [
        shop.start(handlers![confirm]).await,
        depot.start(handlers![remind]).await,
    ];
    let invoices: Vec<_> = (100..120).map(|number| InvoiceSent { number }).collect();
    shop.publish(&invoices).await;
    depot.place(0..20).await;
    shop.await_mails(0..20).await;
    depot.await_mails(100..120).await;
    stop(running).await;
    for service in [shop, depot] {
        assert_eq!(count(&service.db, "outbox_attempt").await, 0);
        assert_eq!(count(&service.db, "outbox_queue_message").await, 0);
    }
}

test_sharing!(a_service_gets_only_its_subjects: sqlite);

async fn each_ordered_consumer_keeps_the_order(kind: Database, sharing: Sharing) {
    let pair = Pair::new(kind, sharing).await;
    let (shop, depot) = (&pair.shop, &pair.depot);
    let running = [
        shop.start(handlers![confirm].ordered()).await,
        depot.start(handlers![confirm].ordered()).await,
    ];
    shop.place(0..20).await;
    for service in [shop, depot] {
        service.await_mails(0..20).await;
        assert_eq!(service.mailed_by("mails").await, Vec::from_iter(0..20));
    }
    stop(running).await;
}

test_sharing!(each_ordered_consumer_keeps_the_order: sqlite);

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_is_named_at_run_time() {
    let db = database(Database::Sqlite).await;
    let shop = Service::new("shop", &db, None).await;
    let names = ["eu", "us"].map(|region| format!("mails-{region}"));
    let consumers = names.clone().map(|name| handlers![confirm].named(name));
    let running = shop.try_start(consumers).await.unwrap();
    shop.place(0..5).await;
    for name in &names {
        shop.await_mails_of(name, 0..5).await;
    }
    stop([running]).await;
    assert_eq!(count(&shop.db, "mails").await, 10);
    assert_eq!(count(&shop.db, "outbox_inbox").await, 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_name_is_refused() {
    let db = database(Database::Sqlite).await;
    let shop = Service::new("shop", &db, None).await;
    for name in ["", "a.b", "a b", "*", "ü", &"a".repeat(65)] {
        let rule = format!("name {name:?} is not allowed: use 1 to 64 ASCII letters");
        let error = shop.refusal(handlers![confirm].named(name)).await;
        assert_matches!(error, RuntimeError::Consumer(_));
        assert!(chain(&error).contains(&rule), "{}", chain(&error));

        let service = Service::new(name, &db, None).await;
        let error = chain(&service.refusal(handlers![confirm]).await);
        assert!(error.contains(&rule), "{error}");
        let tx = shop.bus.begin().await.unwrap();
        let published = service.bus.publish(&tx, &InvoiceSent { number: 1 }).await;
        let error = chain(&published.unwrap_err());
        assert!(error.contains(&rule), "{error}");
        tx.commit().await.unwrap();
    }
    for table in ["outbox_event", "outbox_process", "outbox_queue"] {
        assert_eq!(count(&shop.db, table).await, 0, "{table}");
    }
}
