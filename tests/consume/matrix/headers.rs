//! Forwarded headers follow a chain of events, and never reach the chain of another tenant.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use outbox::{
    BatchContext, BoxError, Bus, Context, Envelope, InTransaction, IntegrationEvent,
    PublishOptions, State, handler, handlers,
};
use outbox_tests::{Database, chain};
use sea_orm::{DatabaseTransaction, DbErr};
use serde::{Deserialize, Serialize};

use crate::consume::{
    cell::{Cell, Mode, matrix},
    world::World,
};

matrix!(sea_orm: a_forwarded_header_follows_its_chain);

const HOPS: usize = 6;
/// The header `user` of each chain. Unlike the tenant, it is forwarded only because the bus names it.
const USERS: [&str; 4] = ["ann", "bob", "eve", "joe"];

#[derive(Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.chain.passed", key = number)]
struct Hop {
    number: usize,
    /// The header that the message must have.
    tenant: Option<String>,
}

type Seen = Arc<Mutex<Vec<Envelope<Hop>>>>;

/// Has no `Context`.
async fn repository(bus: &Bus, tx: &impl InTransaction, hop: &Hop) -> Result<(), DbErr> {
    tokio::task::yield_now().await;
    bus.publish(tx, hop).await?;
    Ok(())
}

/// Publishes each hop in another way.
#[handler(consumer = "worker")]
async fn pass(
    message: Envelope<Hop>,
    tx: &DatabaseTransaction,
    bus: State<Bus>,
    seen: State<Seen>,
    cx: Context,
) -> Result<(), BoxError> {
    let (mut next, options) = (message.payload.clone(), PublishOptions::new());
    next.number += 1;
    match next.number {
        1 => drop(cx.for_message(&message).publish(tx, &next).await?),
        2 => repository(&bus, tx, &next).await?,
        3 => drop(bus.publish_all(tx, [&next]).await?),
        4 => {
            let later = options.delay(Duration::from_mins(1));
            cx.publish_with(tx, &next, later).await?;
        }
        5 => {
            next.tenant = Some("explicit".to_owned());
            let other = options.header("TENANT", "explicit");
            outbox::without_tenant(async || cx.publish_with(tx, &next, other).await).await?;
        }
        _ => {}
    }
    seen.lock().unwrap().push(message);
    Ok(())
}

#[handler(consumer = "worker")]
async fn pass_in_batches(
    messages: Vec<Envelope<Hop>>,
    tx: &DatabaseTransaction,
    bus: State<Bus>,
    seen: State<Seen>,
    cx: BatchContext,
) -> Result<(), BoxError> {
    for message in messages {
        let cx = cx.for_message(&message);
        pass(message, tx, bus.clone(), seen.clone(), cx).await?;
    }
    Ok(())
}

#[handler(consumer = "worker")]
async fn pass_without_transaction(
    message: Envelope<Hop>,
    bus: State<Bus>,
    seen: State<Seen>,
    cx: Context,
) -> Result<(), BoxError> {
    pass(message, cx.begin().await?, bus, seen, cx.clone()).await
}

async fn a_forwarded_header_follows_its_chain(cell: Cell) {
    let mut world = World::open(cell).await;
    let builder = Bus::builder("shop", world.bus.store().clone());
    world.bus = builder
        .forward_header("tenant")
        .forward_header("user")
        .build();
    let (bus, seen) = (&world.bus, Seen::default());
    let tenants = [Some("a"), None, Some("b"), Some("a")];
    let tx = bus.begin().await.unwrap();
    let mut roots = Vec::new();
    for (tenant, user) in tenants.into_iter().zip(USERS) {
        let mut options = PublishOptions::new()
            .header("local", "not forwarded")
            .header("user", user);
        if let Some(tenant) = tenant {
            options = options.header("Tenant", tenant);
        }
        let tenant = tenant.map(str::to_owned);
        let id = bus.publish_with(&tx, &Hop { number: 0, tenant }, options);
        roots.push(id.await.unwrap().to_string());
    }
    tx.commit().await.unwrap();
    let consumer = match cell.mode {
        Mode::Plain => handlers![pass],
        Mode::Ordered => handlers![pass].ordered(),
        Mode::Shared => handlers![pass].messages_per_transaction(8),
        Mode::Batch => handlers![pass_in_batches],
        Mode::WithoutTransaction => handlers![pass_without_transaction],
    };
    let runtime = bus.runtime().consumer(consumer);
    let runtime = runtime.state(bus.clone()).state(Arc::clone(&seen));
    let running = world.start_as_it_is(runtime).await;
    let handled = async || world.count("outbox_inbox").await == (HOPS * tenants.len()) as i64;
    world.until("the ends of the chains", handled).await;
    running.stop().await.unwrap();
    for message in seen.lock().unwrap().iter() {
        let Hop { number, tenant } = &message.payload;
        let name = match number {
            0 => continue,
            5 => "TENANT",
            _ => "tenant",
        };
        let chain = roots
            .iter()
            .position(|root| *root == message.correlation_id);
        let mut expected = Vec::from_iter(tenant.as_deref().map(|tenant| (name, tenant)));
        expected.push((
            "user",
            USERS[chain.expect("the id of a chain's first event")],
        ));
        let mut headers = Vec::from_iter(message.headers.iter());
        headers.sort_unstable();
        assert_eq!(headers, expected, "{number}");
    }
}

#[tokio::test]
async fn a_reserved_header_is_not_forwarded() {
    let db = Database::Sqlite.fresh().await;
    for name in ["CE-id", "Nats-Msg-Id", "outbox-x", "Content-Type", "a b"] {
        let bus = Bus::builder("shop", db.connection.clone()).forward_header(name);
        let error = chain(&bus.build().migrate().await.unwrap_err());
        assert!(
            error.contains("forward_header") && error.contains(name),
            "{error}"
        );
    }
}
