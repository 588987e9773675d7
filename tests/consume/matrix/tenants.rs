//! An event in Protobuf, with a field in its subject.

use outbox::{BoxError, Context, Envelope, IntegrationEvent, codec::Prost, handler, handlers};
use sea_orm::{ConnectionTrait, DatabaseTransaction};

use crate::consume::{
    cell::{Cell, Mode, matrix},
    world::World,
};

matrix!(a_handler_gets_the_subjects_of_all_tenants);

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

async fn a_handler_gets_the_subjects_of_all_tenants(cell: Cell) {
    let world = World::open(cell).await;
    let runtime = world.bus.runtime().consumer(match cell.mode {
        Mode::Plain => handlers![save],
        Mode::Ordered => handlers![save].ordered(),
        Mode::Shared => handlers![save].messages_per_transaction(8),
        Mode::Batch => handlers![save_in_batches],
        Mode::WithoutTransaction => handlers![save_without_transaction],
    });
    let running = world.start_as_it_is(runtime).await;
    let events = Vec::from_iter((0..12).map(|number| Placed {
        tenant: format!("tenant-{}", number % 5),
        number,
    }));
    let tx = world.bus.begin().await.unwrap();
    world.bus.publish_all(&tx, &events).await.unwrap();
    tx.commit().await.unwrap();
    world.until_effects(12).await;
    world.settle(&running).await;
    running.stop().await.unwrap();
    let mut effects = world.effects().await;
    effects.sort_unstable();
    assert_eq!(effects, Vec::from_iter(0..12));
}
