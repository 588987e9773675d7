//! A consumer of two streams. The other brokers have one queue or topic with both subjects.

use outbox::{IntegrationEvent, JetStream};
use outbox_tests::create_stream;

use crate::consume::{
    cell::{Cell, Mode, matrix},
    job_service::{Job, Redo, of_one_key, redos},
    world::World,
};

matrix!(events_of_two_streams_have_one_effect);

async fn events_of_two_streams_have_one_effect(cell: Cell) {
    let mut world = World::open(cell).await;
    if let Some(nats) = &mut world.nats {
        nats.jetstream.delete_stream("SHOP").await.unwrap();
        create_stream(&nats.jetstream, "JOBS", &[Job::SUBJECT]).await;
        create_stream(&nats.jetstream, "REDOS", &[Redo::SUBJECT]).await;
        nats.broker = JetStream::connect(nats.server.nats().url()).await.unwrap();
    }
    world.declare("worker", Redo::SUBJECT).await;
    // The last two events are copies.
    for number in [1, 3, 5, 1] {
        world.publish(&redos([number])).await;
        world.publish(&of_one_key([number + 1])).await;
    }
    let running = world.start_consumer(cell.larger_consumer()).await;
    world.until_effects(6).await;
    world.finish(running, 1..=6, &[]).await;
    let effects = world.effects().await;
    assert!(
        cell.mode != Mode::Ordered || effects.is_sorted(),
        "{effects:?}"
    );
}
