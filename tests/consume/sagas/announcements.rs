//! A consumer announces each death of a message once, in the transaction of the dead letter.

use std::time::Duration;

use outbox::{
    Backoff, Bus, Bytes, Consumer, Context, Dead, DeadDetails, Envelope, HandlerError,
    IntegrationEvent, PublishOptions, State,
    admin::{Action, MessageFilter},
    handler, handlers,
    middleware::{self, Delivery, Next},
    testing::Test,
};
use outbox_tests::{Database, Log, Operate, TestDatabase, chain, eventually, on_every_database};
use sea_orm::ConnectionTrait;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tracing_subscriber::filter::LevelFilter;

use super::tally::{Desk, publish};
use crate::{
    consume::{cell::Cell, child, jobs::support::on_each_broker, world::World},
    support::shop::{DEADLINE, numbers},
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.mails.{tenant}.send", key = fate)]
struct SendMail {
    tenant: String,
    fate: String,
    text: String,
}

fn mail(fate: &str) -> SendMail {
    SendMail {
        tenant: "acme".to_owned(),
        fate: fate.to_owned(),
        text: "a secret".to_owned(),
    }
}

#[handler(consumer = "mails", max_attempts = 2, max_crashes = 1, backoff = Backoff::fixed(Duration::from_millis(50)), timeout = Duration::from_secs(2))]
async fn send(mail: SendMail) -> Result<(), HandlerError> {
    match mail.fate.as_str() {
        "sent" => Ok(()),
        "rejected" => Err(HandlerError::reject("no such mailbox")),
        "failing" => Err(HandlerError::retry("the server refuses")),
        "waiting" => Err(HandlerError::unavailable_for(
            "not yet",
            Duration::from_mins(30),
        )),
        "crashing" => std::process::abort(),
        _ => std::future::pending().await,
    }
}

fn mails() -> Consumer {
    handlers![send].announce_dead_letters()
}

type Heard = UnboundedSender<Envelope<Dead<SendMail>>>;

#[handler(consumer = "support")]
async fn hear(dead: Envelope<Dead<SendMail>>, heard: State<Heard>) -> Result<(), HandlerError> {
    Ok(heard.send(dead)?)
}

#[handler(consumer = "support")]
async fn fail_too(_: Dead<SendMail>, _: Context) -> Result<(), HandlerError> {
    Err(HandlerError::reject("nobody is in the office"))
}

on_each_broker!(another_service_hears_of_each_death_once);

async fn another_service_hears_of_each_death_once(cell: Cell) {
    let world = World::open(cell).await;
    let (heard, mut announcements) = unbounded_channel::<Envelope<Dead<SendMail>>>();
    let support = Bus::new("support", world.db.connection.clone())
        .runtime()
        .without_relay();
    let support = world
        .start_as_it_is(support.state(heard).consumer(handlers![hear]))
        .await;
    let bus = world.real_clock_bus();
    let shop = world.start_as_it_is(bus.runtime().consumer(mails())).await;
    let admin = bus.admin().broker(world.broker());
    let mut next = async || {
        tokio::time::timeout(DEADLINE, announcements.recv())
            .await
            .unwrap()
            .unwrap()
    };

    publish(&bus, &mail("sent")).await;
    for (fate, reason) in [
        ("rejected", "rejected"),
        ("failing", "out-of-attempts"),
        ("hanging", "out-of-attempts"),
        ("waiting", "operator"),
    ] {
        let tx = bus.begin().await.unwrap();
        let id = bus
            .publish_with(
                &tx,
                &mail(fate),
                PublishOptions::new().correlation_id("order-7"),
            )
            .await
            .unwrap();
        tx.commit().await.unwrap();
        if fate == "waiting" {
            let give_up = async || {
                admin
                    .act(Action::DeadLetterNow(
                        outbox::admin::MessageRef::from(id).into(),
                    ))
                    .await
                    .unwrap()
            };
            eventually("the operator's action", DEADLINE, give_up).await;
        }
        let dead = next().await;
        assert_eq!(dead.subject, "shop.mails.acme.send.dead");
        assert_eq!(
            (dead.key.as_deref(), &*dead.correlation_id),
            (Some(fate), "order-7")
        );
        assert_eq!(dead.causation_id, Some(id.to_string()));
        let dead = dead.payload;
        assert_eq!(
            (dead.id, &*dead.event_type, &*dead.reason),
            (id, "shop.mails.send", reason)
        );
        assert_eq!((&*dead.service, &*dead.consumer), ("shop", "mails"));
        assert_eq!((&dead.error, dead.event().unwrap()), (&None, None));
    }

    let letter = world.dead_letters().await.remove(0);
    let plan = admin.plan(Action::Replay(letter.id.into())).await.unwrap();
    assert!(
        plan.needs_confirmation() && plan.warnings()[0].contains("has announced 1 dead letter"),
        "{plan:?}"
    );
    admin.apply(&plan, "ann", "").await.unwrap();
    let again = next().await;
    assert_eq!(Some(again.payload.id), letter.message_id);
    assert_eq!(world.dead_letters().await[0].announcement, Some(again.id));
    let plan = admin.plan(Action::Erase(letter.id.into())).await.unwrap();
    assert!(
        plan.warnings()[0].contains("cannot reach an announcement"),
        "{plan:?}"
    );

    eventually("all work is done", DEADLINE, async || {
        world.count("outbox_event").await == 0 && world.is_settled().await
    })
    .await;
    shop.stop().await.unwrap();
    support.stop().await.unwrap();
    assert!(announcements.try_recv().is_err());
}

outbox_tests::test_on!(a_message_that_crashes_its_process_is_announced: postgres, mariadb, mysql, sqlite);

async fn a_message_that_crashes_its_process_is_announced(database: Database) {
    let cell = Cell::of(crate::consume::cell::Mode::Plain, database);
    let consumer = || mails().ack_wait(Duration::from_secs(1));
    child::serve_if_spawned(cell, [consumer()]).await;
    let world = World::open(cell).await;
    let (heard, mut announcements) = unbounded_channel::<Envelope<Dead<SendMail>>>();
    let bus = world.real_clock_bus();
    let support = world
        .start_as_it_is(bus.runtime().state(heard).consumer(handlers![hear]))
        .await;
    publish(&bus, &mail("crashing")).await;
    let mut process = child::spawn(&world);
    let dead = eventually("the announcement", DEADLINE, async || {
        if process.has_exited() {
            process = child::spawn(&world);
        }
        announcements.try_recv()
    })
    .await;
    assert_eq!(dead.payload.reason, "crashed");
    support.stop().await.unwrap();
}

on_every_database! {
    async fn the_letter_and_its_announcement_commit_together(db: TestDatabase) {
        let bus = Bus::new("shop", db.connection.clone());
        bus.migrate().await.unwrap();
        let count = async |table| numbers(&db.connection, &format!("SELECT COUNT(*) AS number FROM {table}")).await[0];
        let rename = async |change| {
            // SQLite's ALTER TABLE does not notice that another connection has changed the schema. A query does.
            let sql = format!("SELECT COUNT(*) FROM outbox_migration; ALTER TABLE outbox_event RENAME COLUMN {change}");
            db.connection.execute_unprepared(&sql).await.unwrap();
        };
        let (open_gate, gate) = tokio::sync::watch::channel(false);
        let wait_at_gate = middleware::from_fn(move |delivery: Delivery, next: Next| {
            let mut gate = gate.clone();
            async move {
                gate.wait_for(|is_open| *is_open).await?;
                next.run(delivery).await
            }
        });
        let running = bus.runtime().without_relay().consumer(mails()).layer(wait_at_gate).start().await.unwrap();
        publish(&bus, &mail("rejected")).await;
        outbox::relay::Relay::new(&bus, bus.broker()).dispatch_batch().await.unwrap();
        rename("headers TO other").await;
        open_gate.send_replace(true);
        eventually("a failure to store the letter", DEADLINE, async || {
            outbox_tests::sentences(&running.health().report()).iter().any(|problem| problem.contains("outbox"))
        })
        .await;
        assert_eq!(count("outbox_dead_letter").await, 0);

        rename("other TO headers").await;
        eventually("the letter", DEADLINE, async || count("outbox_dead_letter").await == 1).await;
        running.stop().await.unwrap();
        assert_eq!(count("outbox_event").await, 1);
    }

    async fn a_message_that_dies_again_beside_its_letter_is_not_announced_again(db: TestDatabase) {
        let desk = Desk::open(&db, [mails()]).await;
        let options = PublishOptions::new().id(uuid::Uuid::now_v7());
        for _copy in 0..2 {
            let tx = desk.test.bus().begin().await.unwrap();
            desk.test.bus().publish_with(&tx, &mail("rejected"), options.clone()).await.unwrap();
            tx.commit().await.unwrap();
            desk.test.settle().await.unwrap();
        }
        desk.assert_dead(&["no such mailbox"]).await;
        assert_eq!(desk.test.published::<Dead<SendMail>>().await.unwrap().len(), 1);
        desk.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_announcement_and_a_missing_handler_are_not_announced() {
    let db = Database::Sqlite.fresh().await;
    let desk = Desk::open(&db, [mails(), handlers![fail_too].announce_dead_letters()]).await;
    desk.send(&mail("rejected")).await;
    desk.assert_dead(&["no such mailbox", "nobody is in the office"])
        .await;
    assert_eq!(desk.test.bus().store().published().await.unwrap().len(), 2);

    let desk = desk
        .deploy([
            mails().subjects(["shop.mails.other.>"]),
            handlers![fail_too],
        ])
        .await;
    desk.send(&mail("rejected")).await;
    desk.test.settle().await.unwrap();
    let letters = desk
        .test
        .bus()
        .admin()
        .dead_letters(&MessageFilter::for_consumer("mails"))
        .await
        .unwrap();
    assert_eq!(
        (&*letters[1].reason, letters[1].announcement),
        ("subject-excluded", None)
    );
    assert_eq!(
        desk.test.published::<Dead<SendMail>>().await.unwrap().len(),
        1
    );
    desk.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn details_are_announced_on_request_if_they_fit() {
    let db = Database::Sqlite.fresh().await;
    let test = Test::with_bus(db.connection.clone(), |bus| bus.max_message_bytes(4000))
        .await
        .unwrap();
    let with = |details| [handlers![send].announce_dead_letters_with(details)];
    let desk = Desk::start(test, with(DeadDetails::ErrorAndPayload)).await;
    desk.send(&mail("rejected")).await;
    desk.send(&SendMail {
        text: "x".repeat(3000),
        ..mail("rejected")
    })
    .await;
    let desk = desk.deploy(with(DeadDetails::Error)).await;
    desk.send(&mail("rejected")).await;

    let announced = desk.test.published::<Dead<SendMail>>().await.unwrap();
    let events = Vec::from_iter(announced.iter().map(|dead| dead.event().unwrap()));
    assert_eq!(events, [Some(mail("rejected")), None, None]);
    assert!(
        announced
            .iter()
            .all(|dead| dead.error.as_ref().unwrap().contains("no such mailbox"))
    );
    assert!(!format!("{announced:?}").contains("secret"));
    desk.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_announcement_that_cannot_be_built_does_not_prevent_the_letter() {
    let db = Database::Sqlite.fresh().await;
    let desk = Desk::open(&db, [mails()]).await;
    let too_long = "k".repeat(300);
    let headers = [
        ("ce-specversion", "1.0"),
        ("ce-id", "1"),
        ("ce-source", "legacy"),
        ("ce-type", SendMail::TYPE),
        ("ce-partitionkey", &too_long),
    ];
    let headers = headers
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let payload = serde_json::to_vec(&mail("rejected")).unwrap();
    desk.test
        .send("shop.mails.acme.send", headers.collect(), payload)
        .await
        .unwrap();
    desk.test.settle().await.unwrap();
    desk.assert_dead(&["no such mailbox"]).await;
    assert_eq!(
        desk.test.dead_letters().await.unwrap()[0].announcement,
        None
    );
    desk.stop().await;
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.faxes.send", dead_subject = "shop.failures.faxes")]
struct SendFax {}

#[handler(consumer = "faxes")]
async fn fax(_: SendFax) -> Result<(), HandlerError> {
    Err(HandlerError::reject("no line"))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_can_name_the_subject_of_its_announcements() {
    let db = Database::Sqlite.fresh().await;
    let desk = Desk::open(&db, [handlers![fax].announce_dead_letters()]).await;
    desk.send(&SendFax {}).await;
    let messages = desk.test.bus().store().published().await.unwrap();
    assert_eq!(
        [&*messages[1].subject, Dead::<SendFax>::SUBJECT],
        ["shop.failures.faxes"; 2]
    );
    assert_eq!(
        desk.test.published::<Dead<SendFax>>().await.unwrap().len(),
        1
    );
    desk.stop().await;
}

#[cfg(feature = "all")]
#[test]
fn a_contract_has_the_announcements() {
    use outbox::contracts::{Contract, misfits};

    let support = Contract::new("support", "1")
        .handles::<Dead<SendMail>>("support")
        .document();
    let shop = Contract::new("shop", "1")
        .publishes::<Dead<SendMail>>()
        .document();
    assert!(
        misfits(&shop, &support).is_empty(),
        "{:?}",
        misfits(&shop, &support)
    );
    assert!(
        shop.to_string().contains("shop.mails.{tenant}.send.dead"),
        "{shop}"
    );
}

#[handler(consumer = "raw", subject = "shop.>")]
async fn raw(_: Bytes) -> Result<(), HandlerError> {
    Ok(())
}

#[tokio::test]
async fn announcements_that_cannot_happen_are_reported_at_the_start() {
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    for (consumer, advice) in [
        (
            handlers![raw].announce_dead_letters(),
            "only the dead letters of events can be announced",
        ),
        (
            handlers![fax].announce_dead_letters().on_every_instance(),
            "sets `announce_dead_letters`",
        ),
    ] {
        let error = chain(&bus.runtime().consumer(consumer).start().await.unwrap_err());
        assert!(error.contains(advice), "{error}");
    }
    let (log, _guard) = Log::of_this_thread(LevelFilter::WARN);
    let warnings = || {
        log.lines()
            .iter()
            .filter(|line| line.contains("add `.announce_dead_letters()`"))
            .count()
    };
    for (consumer, expected) in [(mails(), 0), (handlers![send], 1)] {
        let runtime = bus
            .runtime()
            .consumer(consumer)
            .consumer(handlers![fail_too]);
        runtime.start().await.unwrap().stop().await.unwrap();
        assert_eq!(warnings(), expected);
    }
}
