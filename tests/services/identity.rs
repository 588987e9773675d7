//! One message is one message, and two messages are two.

use std::{assert_matches, collections::BTreeSet, time::Duration};

use outbox::{
    BatchContext, Consumer, Context, Dead, Envelope, HandlerError, IntegrationEvent, MayRepeat,
    PublishOptions, Schedule, State,
    admin::Component,
    admin::{Action, ConsumerReset, MessageFilter, Selection},
    error::PublishErrorKind,
    handler, handlers, with_tenant, without_tenant,
};
use outbox_core::store::RuntimeStore;
use outbox_tests::{Database, NatsServer, eventually};
use sea_orm::{DatabaseConnection, DatabaseTransaction, TransactionTrait};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::support::{
    InvoiceSent, OrderPlaced, Outside, Pair, SOON, Service, Sharing, column, confirm, count,
    database, execute, jetstream, mail, remind, stop, test_brokers,
};

const ID: Uuid = Uuid::from_u128(4711);

async fn publish_with(service: &Service, event: &impl IntegrationEvent, options: PublishOptions) {
    let tx = service.bus.begin().await.unwrap();
    service.bus.publish_with(&tx, event, options).await.unwrap();
    tx.commit().await.unwrap();
}

async fn cancel(service: &Service) -> Result<(), outbox::error::StoreError> {
    let tx = service.bus.begin().await.unwrap();
    let _ = service.bus.cancel(&tx, ID).await?;
    tx.commit().await
}

fn with_id() -> PublishOptions {
    PublishOptions::new().id(ID)
}

fn replay_all() -> Action {
    Action::Replay(Selection::Matching(MessageFilter::default()))
}

/// The call takes as long as that of a mail server.
#[handler(consumer = "mails")]
async fn call_outside(order: OrderPlaced, outside: State<Outside>) -> Result<(), HandlerError> {
    outside.call(order.number.to_string());
    tokio::time::sleep(Duration::from_millis(200)).await;
    Ok(())
}

async fn both_builds_of_a_move_make_one_call(kind: Database, sharing: Sharing) {
    let pair = Pair::new(kind, sharing).await;
    let shop = &pair.shop;
    let old = shop.start(handlers![call_outside]).await;
    let new = shop
        .start(handlers![call_outside].named("letters").moved_from("mails"))
        .await;
    shop.place(0..20).await;
    // Each of these two knows the other's consumer.
    let restarted = shop.start(handlers![call_outside]).await;
    stop([old]).await;
    shop.place(20..40).await;
    shop.await_drained("mails").await;
    shop.await_drained("letters").await;
    stop([restarted, new]).await;
    let calls = shop.outside.calls();
    assert_eq!((calls.len(), BTreeSet::from_iter(&calls).len()), (40, 40));
    assert_eq!(
        count(&shop.db, "outbox_attempt WHERE exclusive_until IS NOT NULL").await,
        0
    );
}
test_brokers!(both_builds_of_a_move_make_one_call: postgres, mariadb, mysql, sqlite);

/// Commits each parcel separately, and fails once before the third.
async fn ship_parcels(
    db: &DatabaseConnection,
    outside: &Outside,
    cx: &Context,
) -> Result<(), HandlerError> {
    for parcel in 0..3 {
        if parcel == 2 && outside.call("third parcel") == 0 {
            return Err(HandlerError::retry("the printer is jammed"));
        }
        if outside.call(format!("parcel {parcel}")) == 0 {
            let tx = db.begin().await?;
            cx.publish(&tx, &InvoiceSent { number: 7 }).await?;
            tx.commit().await?;
        }
    }
    Ok(())
}

#[handler(consumer = "parcels")]
async fn ship(
    _: OrderPlaced,
    db: State<DatabaseConnection>,
    outside: State<Outside>,
    cx: Context,
) -> Result<(), HandlerError> {
    ship_parcels(&db, &outside, &cx).await
}

#[handler(consumer = "parcels")]
async fn ship_beside(
    _: OrderPlaced,
    _tx: &DatabaseTransaction,
    db: MayRepeat<DatabaseConnection>,
    outside: State<Outside>,
    cx: Context,
) -> Result<(), HandlerError> {
    ship_parcels(&db, &outside, &cx).await
}

async fn an_event_outside_the_inbox_transaction_gets_a_new_id(kind: Database, sharing: Sharing) {
    for consumer in [handlers![ship], handlers![ship_beside]] {
        let pair = Pair::new(kind, sharing).await;
        let shop = &pair.shop;
        let running = shop
            .try_run(
                shop.runtime([consumer, handlers![remind]])
                    .state(shop.db.clone()),
            )
            .await
            .unwrap();
        shop.place(0..1).await;
        shop.await_drained("parcels").await;
        shop.await_drained("mails").await;
        stop([running]).await;
        assert_eq!(shop.mailed_by("mails").await, [7, 7, 7]);
    }
}
test_brokers!(an_event_outside_the_inbox_transaction_gets_a_new_id: postgres, mysql);

/// Publishes the number of its run, in a nested transaction, and one event that is equal in each run.
#[handler(consumer = "billing")]
async fn bill(
    _: OrderPlaced,
    tx: &DatabaseTransaction,
    outside: State<Outside>,
    cx: Context,
) -> Result<(), HandlerError> {
    let nested = tx.begin().await?;
    cx.publish(
        &nested,
        &InvoiceSent {
            number: outside.call("bill") as i64,
        },
    )
    .await?;
    nested.commit().await?;
    cx.publish(tx, &InvoiceSent { number: 100 }).await?;
    Ok(())
}

async fn reset(shop: &Service, consumer: &str, meanwhile: &str) {
    let component = || Component::Consumer(consumer.to_owned());
    shop.operate(Action::Pause(component())).await;
    shop.operate(Action::Reset(ConsumerReset::new(consumer)))
        .await;
    execute(&shop.db, meanwhile).await;
    shop.operate(Action::Resume(component())).await;
}

async fn a_second_run_with_another_payload_has_its_own_reason(kind: Database, sharing: Sharing) {
    let pair = Pair::new(kind, sharing).await;
    let shop = &pair.shop;
    let consumers = || [handlers![bill], handlers![remind]];
    let running = shop.try_start(consumers()).await.unwrap();
    shop.place(0..1).await;
    shop.await_mails([0, 100]).await;
    stop([running]).await;
    reset(shop, "billing", "DELETE FROM closed").await;

    let running = shop.try_start(consumers()).await.unwrap();
    shop.await_letters(&["second-run"]).await;
    let errors: Vec<String> = column(&shop.db, "SELECT error FROM outbox_dead_letter").await;
    assert!(
        errors[0].contains("If you replay") && errors[0].contains("If you discard"),
        "{errors:?}"
    );
    shop.operate(replay_all()).await;
    shop.await_mails([0, 1, 100]).await;
    shop.await_letters(&[]).await;
    stop([running]).await;
}
test_brokers!(a_second_run_with_another_payload_has_its_own_reason: postgres, mysql, sqlite);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.ticks.sent")]
struct Tick;

#[handler(consumer = "ticks")]
async fn tick(_: Tick, outside: State<Outside>, cx: Context) -> Result<(), HandlerError> {
    outside.call(cx.idempotency_key());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_has_other_ids_in_each_database() {
    let server = NatsServer::start().await;
    let mut ids = Vec::new();
    for tenant in ["acme", "globex"] {
        let db = database(Database::Postgres).await;
        let shop = Service::new("shop", &db, Some(&jetstream(&server, Some(tenant)).await)).await;
        let runtime = shop
            .runtime([handlers![tick]])
            .schedule(Schedule::cron("yearly", "0 0 1 1 *"), Tick);
        let running = shop.try_run(runtime).await.unwrap();
        let timer = async || {
            column::<Uuid>(&shop.db, "SELECT message_id FROM outbox_held")
                .await
                .pop()
                .ok_or("none")
        };
        ids.push(eventually("the timer", SOON, timer).await);
        stop([running]).await;
    }
    assert_ne!(ids[0], ids[1]);
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.payments.due", key = cents)]
struct PaymentDue {
    cents: i64,
}

/// Rejects each payment while the table `closed` has a row.
async fn pay(
    db: &impl sea_orm::ConnectionTrait,
    outside: &Outside,
    cx: &Context,
) -> Result<(), HandlerError> {
    outside.call(format!(
        "{} {}",
        cx.tenant().unwrap_or_default(),
        cx.idempotency_key()
    ));
    match count(db, "closed").await {
        0 => Ok(()),
        _ => Err(HandlerError::reject("the bank is closed")),
    }
}

#[handler(consumer = "payments")]
async fn pay_in_tx(
    _: PaymentDue,
    tx: &DatabaseTransaction,
    outside: State<Outside>,
    cx: Context,
) -> Result<(), HandlerError> {
    pay(tx, &outside, &cx).await
}

#[handler(consumer = "payments")]
async fn pay_combined(
    _: PaymentDue,
    tx: &outbox::AnyTransaction,
    outside: State<Outside>,
    cx: Context,
) -> Result<(), HandlerError> {
    pay(tx, &outside, &cx).await
}

#[handler(consumer = "payments")]
async fn pay_without_tx(
    _: PaymentDue,
    db: State<DatabaseConnection>,
    outside: State<Outside>,
    cx: Context,
) -> Result<(), HandlerError> {
    pay(&*db, &outside, &cx).await
}

#[handler(consumer = "payments")]
async fn pay_batch(
    payments: Vec<Envelope<PaymentDue>>,
    tx: &DatabaseTransaction,
    outside: State<Outside>,
    cx: BatchContext,
) -> Result<(), HandlerError> {
    for payment in &payments {
        pay(tx, &outside, &cx.for_message(payment)).await?;
    }
    Ok(())
}

fn each_mode() -> [Consumer; 6] {
    [
        handlers![pay_in_tx],
        handlers![pay_combined],
        handlers![pay_without_tx],
        handlers![pay_batch],
        handlers![pay_in_tx]
            .ordered()
            .on_dead_event(outbox::DeadKeyPolicy::Skip),
        handlers![pay_in_tx].messages_per_transaction(8),
    ]
}

async fn start_paying(
    kind: Database,
    sharing: Sharing,
    consumer: Consumer,
) -> (Pair, outbox::Running) {
    let pair = Pair::new(kind, sharing).await;
    let shop = &pair.shop;
    let running = shop
        .try_run(shop.runtime([consumer]).state(shop.db.clone()))
        .await
        .unwrap();
    (pair, running)
}

async fn a_copy_of_a_dead_message_waits_for_its_replay(kind: Database, sharing: Sharing) {
    for consumer in each_mode() {
        let (pair, running) = start_paying(kind, sharing, consumer).await;
        let shop = &pair.shop;
        execute(&shop.db, "INSERT INTO closed VALUES (1)").await;
        publish_with(shop, &PaymentDue { cents: 1 }, with_id()).await;
        shop.await_letters(&["rejected"]).await;
        execute(&shop.db, "DELETE FROM closed").await;

        pair.forget_duplicates().await;
        publish_with(shop, &PaymentDue { cents: 1 }, with_id()).await;
        shop.publish(&[PaymentDue { cents: 2 }]).await;
        shop.outside.await_calls(2).await;
        shop.await_drained("payments").await;
        assert_eq!(shop.outside.calls().len(), 2);

        shop.operate(replay_all()).await;
        shop.await_letters(&[]).await;
        stop([running]).await;
        let calls = shop.outside.calls();
        assert_eq!((calls.len(), &calls[0]), (3, &calls[2]));
    }
}
test_brokers!(a_copy_of_a_dead_message_waits_for_its_replay: postgres, mariadb, mysql, sqlite);

async fn a_dead_message_keeps_its_id_from_another_tenant(kind: Database, sharing: Sharing) {
    for consumer in each_mode() {
        let (pair, running) = start_paying(kind, sharing, consumer).await;
        let shop = &pair.shop;
        let publish = async |tenant| {
            with_tenant(tenant, || {
                publish_with(shop, &PaymentDue { cents: 1 }, with_id())
            })
            .await
        };
        execute(&shop.db, "INSERT INTO closed VALUES (1)").await;
        publish("acme").await;
        shop.await_letters(&["rejected"]).await;
        shop.await_drained("payments").await;
        execute(&shop.db, "DELETE FROM closed").await;
        publish("globex").await;
        shop.await_letters(&["rejected", "reused-id"]).await;
        assert_eq!(shop.outside.calls().len(), 1);

        let mut of_globex = MessageFilter::default();
        of_globex.tenant = Some("globex".to_owned());
        shop.operate(Action::Replay(Selection::Matching(of_globex)))
            .await;
        shop.await_letters(&["rejected"]).await;
        stop([running]).await;
        let calls = shop.outside.calls();
        assert_ne!(
            calls[0].strip_prefix("acme ").unwrap(),
            calls[1].strip_prefix("globex ").unwrap()
        );
    }
}
test_brokers!(a_dead_message_keeps_its_id_from_another_tenant: postgres, mariadb, mysql, sqlite);

async fn a_discarded_message_keeps_its_id_from_another_tenant(kind: Database, sharing: Sharing) {
    for consumer in [handlers![pay_in_tx], handlers![pay_without_tx]] {
        let (pair, running) = start_paying(kind, sharing, consumer).await;
        let shop = &pair.shop;
        let publish = async |tenant| {
            with_tenant(tenant, || {
                publish_with(shop, &PaymentDue { cents: 1 }, with_id())
            })
            .await
        };
        execute(&shop.db, "INSERT INTO closed VALUES (1)").await;
        publish("acme").await;
        shop.await_letters(&["rejected"]).await;
        shop.await_drained("payments").await;
        shop.operate(Action::Discard(MessageFilter::default().into()))
            .await;
        execute(&shop.db, "DELETE FROM closed").await;
        publish("globex").await;
        shop.await_letters(&["reused-id"]).await;
        assert_eq!(shop.outside.calls().len(), 1);
        shop.operate(replay_all()).await;
        shop.outside.await_calls(2).await;
        stop([running]).await;
        let calls = shop.outside.calls();
        assert_ne!(
            calls[0].strip_prefix("acme "),
            calls[1].strip_prefix("globex ")
        );
    }
}
test_brokers!(a_discarded_message_keeps_its_id_from_another_tenant: postgres, mysql, sqlite);

#[handler(consumer = "alarms")]
async fn alarm(_: Dead<OrderPlaced>, outside: State<Outside>) -> Result<(), HandlerError> {
    outside.call("alarm");
    Ok(())
}

async fn a_message_that_dies_during_a_move_is_announced_once(kind: Database, sharing: Sharing) {
    let pair = Pair::new(kind, sharing).await;
    let shop = &pair.shop;
    let mails = || handlers![confirm].announce_dead_letters();
    let old = shop.try_start([mails(), handlers![alarm]]).await.unwrap();
    let new = shop
        .start(mails().named("letters").moved_from("mails"))
        .await;
    execute(&shop.db, "INSERT INTO closed VALUES (1)").await;
    shop.place(0..5).await;
    shop.await_letters(&["rejected"; 10]).await;
    shop.await_drained("alarms").await;
    assert_eq!(shop.outside.calls().len(), 5);

    // The old consumer gets this message only after the cause has gone.
    stop([old]).await;
    shop.place(5..6).await;
    shop.await_letters(&["rejected"; 11]).await;
    execute(&shop.db, "DELETE FROM closed").await;
    let old = shop.try_start([mails(), handlers![alarm]]).await.unwrap();
    shop.await_letters(&["rejected"; 12]).await;
    shop.await_drained("alarms").await;
    stop([old, new]).await;
    assert_eq!(
        (shop.outside.calls().len(), count(&shop.db, "mails").await),
        (6, 0)
    );
}
test_brokers!(a_message_that_dies_during_a_move_is_announced_once: postgres, mysql, sqlite);

#[handler(consumer = "mails")]
async fn confirm_unless_listed(
    order: OrderPlaced,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    if count(tx, &format!("bugs WHERE number = {}", order.number)).await > 0 {
        return Err(HandlerError::reject("a bug"));
    }
    mail(order.number, tx, &cx).await
}

async fn a_reset_runs_a_dead_message_in_its_place(kind: Database, sharing: Sharing) {
    let pair = Pair::new(kind, sharing).await;
    let shop = &pair.shop;
    execute(&shop.db, "CREATE TABLE bugs (number BIGINT)").await;
    execute(&shop.db, "INSERT INTO bugs VALUES (2)").await;
    let consumer = || handlers![confirm_unless_listed].ordered();
    let running = shop.start(consumer()).await;
    shop.place(1..4).await;
    shop.await_letters(&["rejected"]).await;
    stop([running]).await;

    execute(&shop.db, "DELETE FROM bugs").await;
    reset(shop, "mails", "DELETE FROM mails").await;
    let running = shop.start(consumer()).await;
    shop.await_drained("mails").await;
    shop.operate(replay_all()).await;
    shop.await_mails(1..4).await;
    shop.await_letters(&[]).await;
    stop([running]).await;
    assert_eq!(shop.mailed_by("mails").await, [1, 2, 3]);
}
test_brokers!(a_reset_runs_a_dead_message_in_its_place: postgres, mysql, sqlite);

async fn a_cancellation_without_a_tenant_ends_one_message_at_most(
    kind: Database,
    sharing: Sharing,
) {
    let pair = Pair::new(kind, sharing).await;
    let shop = &pair.shop;
    let publish = async |options: PublishOptions| {
        for tenant in ["acme", "globex"] {
            with_tenant(tenant, || {
                publish_with(shop, &PaymentDue { cents: 1 }, options.clone())
            })
            .await;
        }
    };
    publish(with_id()).await;
    cancel(shop).await.unwrap();
    let running = shop.start(handlers![pay_in_tx]).await;
    shop.await_drained("payments").await;
    stop([running]).await;
    assert_eq!(shop.outside.calls().len(), 1);

    publish(with_id().delay(Duration::from_hours(1))).await;
    let error = outbox_tests::chain(&cancel(shop).await.unwrap_err());
    assert!(error.contains("with_tenant"), "{error}");
    with_tenant("acme", || cancel(shop)).await.unwrap();
    assert_eq!(count(&shop.db, "outbox_held").await, 1);
}
test_brokers!(a_cancellation_without_a_tenant_ends_one_message_at_most: postgres, mysql, sqlite);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{tenant}.reports.due")]
struct ReportDue {
    tenant: String,
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_of_another_tenant_is_refused() {
    let db = database(Database::Postgres).await;
    let bus = &Service::new("shop", &db, None).await.bus;
    let tx = &bus.begin().await.unwrap();
    let report = |tenant: &str| ReportDue {
        tenant: tenant.to_owned(),
    };
    with_tenant("acme", async || {
        let by_field = bus.publish(tx, &report("globex")).await;
        let by_header = bus
            .publish_with(tx, &Tick, PublishOptions::new().header("tenant", "globex"))
            .await;
        for refused in [
            by_field,
            by_header,
            bus.statements(&report("globex")).map(|_| ID),
        ] {
            assert_matches!(refused, Err(error) if error.kind() == PublishErrorKind::Tenant);
        }
        bus.publish(tx, &report("acme")).await.unwrap();
        without_tenant(async || bus.publish(tx, &report("globex")).await)
            .await
            .unwrap();
        with_tenant("globex", async || bus.publish(tx, &report("globex")).await)
            .await
            .unwrap();
    })
    .await;
}

async fn a_mark_outlasts_the_delay_of_its_message(kind: Database, sharing: Sharing) {
    const DAY: Duration = Duration::from_hours(24);
    let clock = outbox::store::ManualClock::new(std::time::SystemTime::now());
    let pair = Pair::new(kind, sharing).await.with_clock(&clock);
    let Pair { shop, depot, .. } = &pair;
    publish_with(depot, &PaymentDue { cents: 1 }, with_id().delay(10 * DAY)).await;
    cancel(shop).await.unwrap();
    // This mark has no message, and shows that the pruning works.
    let tx = shop.bus.begin().await.unwrap();
    let _ = shop.bus.cancel(&tx, Uuid::max()).await.unwrap();
    tx.commit().await.unwrap();

    clock.advance(8 * DAY);
    let broker = shop
        .nats
        .clone()
        .map_or_else(|| shop.bus.broker(), outbox::Broker::new);
    shop.bus.store().prune_jobs(&broker, 7 * DAY).await.unwrap();
    assert_eq!(count(&shop.db, "outbox_job").await, 1);
    let running = shop.start(handlers![pay_in_tx]).await;
    clock.advance(2 * DAY + Duration::from_secs(60));
    eventually("the job", SOON, async || {
        count(&shop.db, "outbox_inbox").await == 1
    })
    .await;
    stop([running]).await;
    assert_eq!(shop.outside.calls(), [""; 0]);
}
test_brokers!(a_mark_outlasts_the_delay_of_its_message: postgres, mysql, sqlite);

async fn the_job_of_the_later_commit_stays(kind: Database, sharing: Sharing) {
    let pair = Pair::new(kind, sharing).await;
    let shop = &pair.shop;
    let replace = async |number| {
        let tx = shop.bus.begin().await.unwrap();
        let _ = shop.bus.cancel(&tx, ID).await.unwrap();
        shop.bus
            .publish_with(&tx, &InvoiceSent { number }, with_id())
            .await
            .unwrap();
        tx
    };
    let commits = Outside::default();
    let first = replace(1).await;
    // The second transaction commits as early as it can.
    let second = async {
        replace(2).await.commit().await.unwrap();
        commits.call("2");
    };
    let is_waiting = match kind {
        Database::Postgres => {
            "pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
        }
        _ => {
            "information_schema.processlist WHERE db = DATABASE() AND info LIKE '%INSERT INTO%outbox\\_timer%' AND id <> CONNECTION_ID()"
        }
    };
    let commit_first = async {
        let has_tried =
            async || !commits.calls().is_empty() || count(&shop.db, is_waiting).await > 0;
        eventually("the second transaction", SOON, has_tried).await;
        commits.call("1");
        first.commit().await.unwrap();
    };
    tokio::join!(second, commit_first);

    let running = shop.start(handlers![remind]).await;
    shop.await_drained("mails").await;
    stop([running]).await;
    assert_eq!(
        shop.mailed_by("mails").await,
        [commits.calls()[1].parse::<i64>().unwrap()]
    );
}
test_brokers!(the_job_of_the_later_commit_stays: postgres, mariadb, mysql);
