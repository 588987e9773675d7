//! The hook sees each event, and the tenant reaches the end of a chain.

use std::{assert_matches, collections::BTreeSet, sync::Arc, time::Duration};

use outbox::{
    BoxError, Context, HandlerError, IntegrationEvent, PublishOptions, ReplyError, Schedule,
    admin::{Action, HeaderEdit, MessageFilter},
    error::PublishErrorKind,
    handler, handlers, replies,
    saga::{NewSaga, Saga, SagaState},
    with_tenant,
};
use outbox_tests::{Operate, eventually};
use parking_lot::Mutex;
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};

use super::support::{Run, consumer_with_tx, note};
use crate::{
    consume::{cell::Cell, world::World},
    support::shop::DEADLINE,
};

on_both_brokers!(all:
    the_hook_refuses_an_event_or_adds_its_header,
    a_schedule_has_headers,
    an_operator_gives_a_dead_letter_its_tenant,
    a_key_is_cancelled_only_for_the_named_tenants,
    an_empty_tenant_is_refused,
);
on_both_brokers!(databases:
    no_header_changes_the_tenant_of_a_subject,
    an_asker_learns_of_a_failure_despite_the_hook,
);
on_both_brokers!(databases: the_hook_and_the_tenant_follow_each_way_of_publishing);

async fn the_hook_refuses_an_event_or_adds_its_header(cell: Cell) {
    let world = World::with_notes(cell, |bus| {
        bus.tenant_name("org").before_publish(|event| {
            let user = event.header("user").ok_or("nobody is signed in")?;
            let organisation = format!("org of {user}");
            event.set_header("org", organisation);
            Ok(())
        })
    })
    .await;
    let run = Run::note("'{tenant}'");
    let tx = world.bus.begin().await.unwrap();
    for error in [
        world.bus.publish(&tx, &run).await.unwrap_err(),
        world.bus.publish_all(&tx, [&run]).await.unwrap_err(),
        world.bus.statements(&run).unwrap_err(),
    ] {
        assert_eq!(error.kind(), PublishErrorKind::Refused);
        assert!(error.to_string().contains("nobody is signed in"), "{error}");
    }
    tx.commit().await.unwrap();
    assert_eq!(world.count("outbox_event").await, 0);

    let running = world.serve([consumer_with_tx(cell)]).await;
    world
        .commit(&run, PublishOptions::new().header("user", "ann"))
        .await
        .unwrap();
    world.expect_notes(&["org of ann"]).await;
    running.stop().await.unwrap();
}

async fn an_empty_tenant_is_refused(cell: Cell) {
    let world = World::with_notes(cell, |bus| bus).await;
    let run = Run::note("'{tenant}'");
    let refused = Box::pin(with_tenant("", || {
        world.commit(&run, PublishOptions::new())
    }))
    .await;
    assert!(refused.unwrap_err().to_string().contains("empty tenant"));

    // An empty header does not take the event from its caller's tenant.
    let running = world.serve([consumer_with_tx(cell)]).await;
    world
        .commit_as("a", &run, PublishOptions::new().header("tenant", ""))
        .await;
    world.expect_notes(&["a"]).await;
    running.stop().await.unwrap();
}

async fn no_header_changes_the_tenant_of_a_subject(cell: Cell) {
    #[derive(Serialize, Deserialize, IntegrationEvent)]
    #[event(subject = "shop.{tenant}.closed")]
    struct Closed {
        tenant: String,
    }

    #[handler(consumer = "closings")]
    async fn close(_: Closed) -> Result<(), HandlerError> {
        Err(HandlerError::reject("it stays open"))
    }

    let world = World::with_notes(cell, |bus| bus).await;
    let running = world.serve([handlers![close]]).await;
    let tenant = "a".to_owned();
    world
        .commit(&Closed { tenant }, PublishOptions::new())
        .await
        .unwrap();
    let letter = world.until_dead().await;
    let mut edit = HeaderEdit::default();
    edit.headers
        .push(("tenant".to_owned(), Some("b".to_owned())));
    let refused = world
        .admin()
        .act(Action::EditHeaders(letter.id.into(), edit))
        .await;
    assert!(
        refused
            .unwrap_err()
            .to_string()
            .contains("a field of its subject")
    );
    running.stop().await.unwrap();
}

async fn an_asker_learns_of_a_failure_despite_the_hook(cell: Cell) {
    #[handler(consumer = "bookings")]
    async fn refuse(_: Book) -> Result<Booked, HandlerError> {
        Err(HandlerError::reject("no seat is free"))
    }

    let world = World::with_notes(cell, |bus| {
        bus.before_publish(|event| {
            if event.subject() == Book::SUBJECT {
                return Ok(());
            }
            event.set_header("stamp", "two\nlines");
            Err("only requests may leave".into())
        })
    })
    .await;
    let running = world.serve([handlers![refuse], replies![Book]]).await;
    let tx = world.bus.begin().await.unwrap();
    let pending = world.bus.request(&tx, &Book { number: 7 }).await.unwrap();
    tx.commit().await.unwrap();
    let outcome = pending.wait(DEADLINE).await.map(drop);
    assert_matches!(outcome, Err(ReplyError::DeadLetter(_)));
    running.stop().await.unwrap();
}

async fn a_schedule_has_headers(cell: Cell) {
    let mut world = World::with_notes(cell, |bus| bus).await;
    world.bus = world.real_clock_bus();
    let schedule = Schedule::cron("often", "* * * * * *").header("tenant", "acme");
    let runtime = world.runtime_of([consumer_with_tx(cell)]);
    let running = world
        .start_as_it_is(runtime.schedule(schedule, Run::note("'{tenant}'")))
        .await;
    eventually("two periods", DEADLINE, async || {
        world.count("notes").await >= 2
    })
    .await;
    running.stop().await.unwrap();
    assert_eq!(world.count("notes WHERE note <> 'acme'").await, 0);
}

async fn an_operator_gives_a_dead_letter_its_tenant(cell: Cell) {
    let world = World::with_notes(cell, |bus| bus).await;
    let running = world
        .serve([consumer_with_tx(cell).options(|it| it.max_attempts(1))])
        .await;
    let run = Run::note("NULLIF('{tenant}', 'nobody')");
    world.commit(&run, PublishOptions::new()).await.unwrap();
    let letter = world.until_dead().await;
    let edit = |name: &str, value: &str| {
        let mut edit = HeaderEdit::default();
        edit.headers.push((name.to_owned(), Some(value.to_owned())));
        Action::EditHeaders(letter.id.into(), edit)
    };
    let admin = world.admin();
    for (name, value) in [("ce-id", "other"), ("tenant", "a\r\nce-id: other")] {
        admin.act(edit(name, value)).await.unwrap_err();
    }
    assert!(admin.act(edit("tenant", "acme")).await.unwrap());
    world.expect_notes(&["acme"]).await;
    running.stop().await.unwrap();
}

async fn a_key_is_cancelled_only_for_the_named_tenants(cell: Cell) {
    let world = World::with_notes(cell, |bus| bus).await;
    world
        .serve([consumer_with_tx(cell)])
        .await
        .stop()
        .await
        .unwrap();
    for tenant in ["a", "b", "c"] {
        for key in [7, 8] {
            let run = Run {
                key,
                ..Run::note(&format!("'{{tenant}} {key}'"))
            };
            world.commit_as(tenant, &run, PublishOptions::new()).await;
        }
    }
    let admin = world.admin();
    let cancel =
        async |filter: &MessageFilter| admin.act(Action::Cancel(filter.clone().into())).await;
    let mut filter = MessageFilter::default();
    filter.key = Some("7".to_owned());
    let refusal = cancel(&filter).await.unwrap_err().to_string();
    assert!(
        refusal.contains("3 tenants") && refusal.contains("--all-tenants"),
        "{refusal}"
    );
    filter.tenant = Some("a".to_owned());
    assert!(cancel(&filter).await.unwrap());
    (filter.key, filter.tenant, filter.all_tenants) = (Some("8".to_owned()), None, true);
    assert!(cancel(&filter).await.unwrap());

    let running = world.serve([consumer_with_tx(cell)]).await;
    world
        .until("an empty outbox", async || {
            world.count("outbox_event").await == 0
        })
        .await;
    world.settle(&running).await;
    world.expect_notes(&["b 7", "c 7"]).await;
    running.stop().await.unwrap();
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.trips.book", key = number, reply = Booked)]
struct Book {
    number: i64,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.trips.booked")]
struct Booked {}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.trips.paid", key = number)]
struct Paid {
    number: i64,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.trips.overdue")]
struct Overdue {}

#[derive(Serialize, Deserialize, SagaState)]
#[saga(name = "trip")]
struct Trip {}

#[handler(consumer = "bookings")]
async fn book(request: Book, tx: &DatabaseTransaction, cx: Context) -> Result<Booked, BoxError> {
    cx.publish(
        tx,
        &Paid {
            number: request.number,
        },
    )
    .await?;
    Ok(Booked {})
}

#[handler(consumer = "trips")]
async fn travel(_: Paid, trip: NewSaga<Trip>) -> Result<(), BoxError> {
    trip.start(Trip {})
        .set_deadline(Duration::from_secs(60), Overdue {});
    Ok(())
}

#[handler(consumer = "trips")]
async fn give_up(
    _: Overdue,
    mut trip: Saga<Trip>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), BoxError> {
    trip.complete();
    cx.publish(tx, &Run::note("'{tenant}'")).await?;
    note(
        tx,
        format!("stamp {}", cx.headers().get("stamp").unwrap_or_default()),
    )
    .await
}

async fn the_hook_and_the_tenant_follow_each_way_of_publishing(cell: Cell) {
    let seen = Arc::new(Mutex::new(BTreeSet::new()));
    let of_hook = Arc::clone(&seen);
    let world = World::with_notes(cell, |bus| {
        bus.before_publish(move |event| {
            of_hook.lock().insert(format!(
                "{} {}",
                event.subject(),
                event.tenant().unwrap_or_default()
            ));
            event.set_header("stamp", "seen");
            Ok(())
        })
    })
    .await;
    let consumers = [
        handlers![book],
        handlers![travel, give_up],
        replies![Book],
        consumer_with_tx(cell),
    ];
    let running = world.serve(consumers).await;
    let tx = world.bus.begin().await.unwrap();
    let request = Book { number: 7 };
    let _ = with_tenant("a", || world.bus.request(&tx, &request))
        .await
        .unwrap();
    tx.commit().await.unwrap();
    world.expect_notes(&["a", "stamp seen"]).await;
    running.stop().await.unwrap();
    let expected = [
        "statements.run",
        "trips.book",
        "trips.booked",
        "trips.overdue",
        "trips.paid",
    ];
    assert_eq!(
        *seen.lock(),
        BTreeSet::from(expected.map(|subject| format!("shop.{subject} a")))
    );
}
