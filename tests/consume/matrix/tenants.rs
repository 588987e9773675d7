//! An event in Protobuf with a field in its subject, and consumers of some values of that field.

use outbox::{
    BoxError, Bus, Context, Envelope, IntegrationEvent, Json, Running, State,
    admin::{Action, SubjectRemoval},
    codec::Prost,
    handler, handlers,
};
use outbox_tests::{Database, chain};
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction};

use crate::consume::{
    cell::{Broker, Cell, Library, Mode, matrix},
    world::World,
};

matrix!(sea_orm:
    a_handler_gets_the_subjects_of_all_tenants,
    a_consumer_gets_only_its_subjects,
    a_narrowed_consumer_handles_no_other_subject,
);

#[derive(prost::Message, IntegrationEvent)]
#[event(subject = "shop.{tenant}.orders.placed", key = tenant, codec = Prost)]
struct Placed {
    #[prost(string, tag = "1")]
    tenant: String,
    #[prost(int64, tag = "2")]
    number: i64,
}

#[handler(consumer = "worker")]
async fn save(message: Envelope<Placed>, tx: &DatabaseTransaction) -> Result<(), BoxError> {
    let Placed { tenant, number } = message.payload;
    assert_eq!(message.subject, format!("shop.{tenant}.orders.placed"));
    assert_eq!(message.event_type, "shop.orders.placed");
    assert!(message.headers.is_empty(), "{:?}", message.headers);
    let insert = format!("INSERT INTO effects (number) VALUES ({number})");
    tx.execute_unprepared(&insert).await?;
    Ok(())
}

#[handler(consumer = "worker")]
async fn save_in_batches(
    messages: Vec<Envelope<Placed>>,
    tx: &DatabaseTransaction,
) -> Result<(), BoxError> {
    for message in messages {
        save(message, tx).await?;
    }
    Ok(())
}

#[handler(consumer = "worker")]
async fn save_without_transaction(message: Envelope<Placed>, cx: Context) -> Result<(), BoxError> {
    save(message, cx.begin().await?).await
}

/// Starts a relay, and a consumer of these tenants. Without a tenant, the consumer has no filter.
async fn start(world: &World, tenants: &[i64]) -> Running {
    let consumer = match world.cell.mode {
        Mode::Plain => handlers![save],
        Mode::Ordered => handlers![save].ordered(),
        Mode::Shared => handlers![save].messages_per_transaction(8),
        Mode::Batch => handlers![save_in_batches],
        Mode::WithoutTransaction => handlers![save_without_transaction],
    };
    let consumer = tenants.iter().fold(consumer, |consumer, tenant| {
        consumer.subjects([format!("shop.tenant-{tenant}.>")])
    });
    world
        .start_as_it_is(world.bus.runtime().consumer(consumer))
        .await
}

/// The last digit of a number is its tenant.
async fn publish(world: &World, numbers: &[i64]) {
    let events = Vec::from_iter(numbers.iter().map(|&number| Placed {
        tenant: format!("tenant-{}", number % 10),
        number,
    }));
    let tx = world.bus.begin().await.unwrap();
    world.bus.publish_all(&tx, &events).await.unwrap();
    tx.commit().await.unwrap();
}

async fn finish(world: &World, running: Running, expected: &[i64]) {
    world.until_effects(expected.len() as i64).await;
    world.settle(&running).await;
    running.stop().await.unwrap();
    let mut effects = world.effects().await;
    effects.sort_unstable();
    assert_eq!(effects, expected);
}

async fn a_handler_gets_the_subjects_of_all_tenants(cell: Cell) {
    let world = World::open(cell).await;
    let (running, numbers) = (start(&world, &[]).await, Vec::from_iter(0..12));
    publish(&world, &numbers).await;
    finish(&world, running, &numbers).await;
}

async fn a_consumer_gets_only_its_subjects(cell: Cell) {
    let world = World::open(cell).await;
    // RabbitMQ refuses an event that no queue wants.
    world.declare("elsewhere", "shop.tenant-3.>").await;
    let old = start(&world, &[1, 2]).await;
    publish(&world, &[3, 1, 13, 2]).await;
    world.until_effects(2).await;

    // A deploy adds a tenant. The old process must leave its messages to the new one.
    let new = start(&world, &[1, 2, 4]).await;
    publish(&world, &[23, 4, 11, 14, 24]).await;
    world.until_effects(3).await;
    old.stop().await.unwrap();
    finish(&world, new, &[1, 2, 4, 11, 14, 24]).await;
    assert_eq!(world.count("outbox_inbox").await, 6);
    assert_eq!(world.count("outbox_dead_letter").await, 0);
}

async fn a_narrowed_consumer_handles_no_other_subject(cell: Cell) {
    let world = World::open(cell).await;
    let wide = start(&world, &[]).await;
    publish(&world, &[1, 2]).await;
    finish(&world, wide, &[1, 2]).await;

    let narrow = start(&world, &[1]).await;
    publish(&world, &[11, 12, 21]).await;
    let letter = world.until_dead().await;
    assert!(
        letter
            .error
            .contains("leave out `shop.tenant-2.orders.placed`"),
        "{letter:?}"
    );
    assert_eq!(letter.reason, "subject-excluded");
    let removal = SubjectRemoval::new(letter.consumer.clone().unwrap(), "shop.*.orders.placed");
    world
        .admin()
        .run(Action::RemoveSubject(removal), "ann", "")
        .await
        .unwrap();
    world.release_keys().await;
    publish(&world, &[31]).await;
    finish(&world, narrow, &[1, 2, 11, 21, 31]).await;
    assert_eq!(
        world.consumers().await[0].subjects,
        ["shop.tenant-1.orders.placed"]
    );

    let wider = start(&world, &[1, 2]).await;
    if !cell.broker.keeps_all_messages() {
        // The tenant has had events, and RabbitMQ has kept none since the removal. outbox cannot tell whether any are missing.
        let acknowledge = Action::AcknowledgeLoss("worker".to_owned());
        world.admin().run(acknowledge, "ann", "").await.unwrap();
    }
    world.replay(&letter).await;
    finish(&world, wider, &[1, 2, 11, 12, 21, 31]).await;
}

#[handler(consumer = "cache")]
async fn remember(placed: Placed, db: State<DatabaseConnection>) -> Result<(), BoxError> {
    let insert = format!("INSERT INTO effects (number) VALUES ({})", placed.number);
    db.execute_unprepared(&insert).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_instance_gets_only_its_subjects() {
    for broker in [Broker::Database, Broker::JetStream] {
        let world = World::open(Cell {
            library: Library::SeaOrm,
            broker,
            mode: Mode::Plain,
            database: Database::Postgres,
        })
        .await;
        let cache = handlers![remember]
            .on_every_instance()
            .subjects(["shop.tenant-1.>"]);
        let runtime = world.bus.runtime().state(world.db.connection.clone());
        let running = world.start_as_it_is(runtime.consumer(cache)).await;
        publish(&world, &[2, 1, 12, 11]).await;
        world.until_effects(2).await;
        running.stop().await.unwrap();
        assert_eq!(world.effects().await, [1, 11]);
    }
}

#[handler(consumer = "worker", subject = "scans.*.*")]
async fn scan(_: Json<i64>) -> Result<(), BoxError> {
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn filters_that_cannot_work_are_refused() {
    let db = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    for (filters, why) in [
        (&[][..], "would get no message"),
        (&["shop.a.>"], "add a filter for `scans.*.*`"),
        (&["scans.>", "shop..>"], "is not a filter"),
        (&["scans.>", "shop. a.>"], "is not a filter"),
        (&["scans.>", "shop.a>"], "is not a filter"),
        (&[">", "shop.a"], "`shop.a` in `subjects` matches none"),
        (
            &["shop.>", "scans.a.*", "scans.*.b"],
            "neither includes the other",
        ),
    ] {
        let consumer = handlers![save, scan].subjects(filters.iter().copied());
        let error = chain(&bus.runtime().consumer(consumer).start().await.unwrap_err());
        assert!(error.contains("`worker`") && error.contains(why), "{error}");
    }
}
