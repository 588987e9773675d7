//! Whether other rows in the queue's table slow a consumer down.

use outbox::handlers;
use sea_orm::ConnectionTrait;

use super::growth::snapshot;
use crate::{
    Outcome, Plan,
    event::PLAIN,
    handling::{fill_log, in_database, insert},
    report::{Figure, Report},
    world::World,
};

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    let messages = plan.rows / 16;
    fill_log(world, messages, PLAIN).await?;
    let run = async || in_database(world, handlers![insert].concurrency(16), messages).await;
    let message = |consumer, rows| {
        format!(
            "INSERT INTO outbox_queue_message (queue, seq, message_id, subject, headers, payload, origin_stream, origin_seq, stored_at) \
             SELECT 'shop.{consumer}', n, gen_random_uuid(), 'bench', '', repeat('x', 200)::bytea, 'database', n, now() \
             FROM generate_series(1, {rows}) AS n"
        )
    };
    let absent = [
        "INSERT INTO outbox_queue (name, service, consumer, subjects, state, last_seq, delivered_seq, low_seq, low_due_at) \
         VALUES ('shop.absent', 'shop', 'absent', 'none', 'live', 1000000, 0, 1, 'epoch')",
        &message("absent", 1_000_000),
    ];
    let (mut alone, mut waiting, mut dead) = (vec![], vec![], vec![]);
    for _ in 0..plan.few_rounds() {
        alone.push(run().await?);
        for sql in absent {
            world.db.execute_unprepared(sql).await?;
        }
        // Otherwise the server is still busy with the new rows.
        for sql in ["VACUUM ANALYZE outbox_queue_message", "CHECKPOINT"] {
            world.db.execute_unprepared(sql).await?;
        }
        waiting.push(run().await?);
        for table in [
            "outbox_queue WHERE name",
            "outbox_queue_message WHERE queue",
        ] {
            let sql = format!("DELETE FROM {table} = 'shop.absent'");
            world.db.execute_unprepared(&sql).await?;
        }
        let old = snapshot(world).await?;
        for sql in [
            &message("insert", 300_000),
            "DELETE FROM outbox_queue_message WHERE queue = 'shop.insert'",
        ] {
            world.db.execute_unprepared(sql).await?;
        }
        world.db.execute_unprepared("CHECKPOINT").await?;
        dead.push(run().await?);
        old.rollback().await?;
        world
            .db
            .execute_unprepared("VACUUM outbox_queue_message")
            .await?;
    }
    let figure = |name: &str| Figure::new(world.name(), "crowded queue, 16 at once", name, "/s");
    let waiting = figure("beside a million messages of another consumer").of(waiting);
    report.add(waiting.against("a queue without these rows", &alone));
    let dead = figure("behind 300,000 deleted messages that an old snapshot sees").of(dead);
    report.add(dead.against("a queue without these rows", &alone));
    Ok(())
}
