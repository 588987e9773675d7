//! The cost of `.ordered()`.

use outbox::{Consumer, handlers};

use crate::{
    Outcome, Plan,
    event::Shape,
    handling::{fill, fill_log, in_database, in_jetstream, insert},
    report::{Figure, Report},
    world::World,
};

const AT_ONCE: u32 = 16;

fn consumer() -> Consumer {
    handlers![insert].concurrency(AT_ONCE)
}

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    for keys in [1000, 10, 1] {
        // One key at a time is slow.
        let rows = plan.rows / if keys == 1 { 100 } else { 32 };
        let shape = Shape { size: 256, keys };
        let scenario = format!("ordered consumer, {AT_ONCE} at once");
        let figure = |broker: &str| {
            Figure::new(
                world.name(),
                &scenario,
                &format!("{broker}, ordering keys: {keys}"),
                "/s",
            )
        };
        let (mut ordered, mut plain) = (vec![], vec![]);
        // A new ordered consumer would get the messages of the broker in the database first.
        world.empty("outbox_stream_message").await?;
        fill(world, rows, shape).await?;
        for _ in 0..plan.few_rounds() {
            ordered.push(in_jetstream(world, consumer().ordered(), rows).await?);
            plain.push(in_jetstream(world, consumer(), rows).await?);
        }
        report.add(figure("JetStream").of(ordered).against("unordered", &plain));
        let (mut ordered, mut plain) = (vec![], vec![]);
        fill_log(world, rows, shape).await?;
        for _ in 0..plan.few_rounds() {
            ordered.push(in_database(world, consumer().ordered(), rows).await?);
            plain.push(in_database(world, consumer(), rows).await?);
        }
        let figure = figure("broker in the database").of(ordered);
        report.add(figure.against("unordered", &plain));
    }
    Ok(())
}
