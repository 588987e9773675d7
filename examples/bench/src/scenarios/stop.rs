//! How soon a process under load stops.

use std::time::{Duration, Instant};

use outbox::handlers;

use crate::{
    Outcome, Plan,
    event::PLAIN,
    handling::{Handled, insert_batches},
    report::{Figure, Report},
    world::World,
};

const POLL: Duration = Duration::from_millis(50);

/// From the stop signal to the end, with relay and consumer in the middle of their work.
pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    let mut times = Vec::new();
    for _ in 0..plan.few_rounds() {
        world.fill(plan.rows / 2, PLAIN).await?;
        let runtime = world.bus.runtime().broker(world.broker.clone());
        let running = runtime
            .state(Handled::default())
            .consumer(handlers![insert_batches])
            .start()
            .await?;
        while world.stored().await? < plan.rows as u64 / 50 {
            tokio::time::sleep(POLL).await;
        }
        let began = Instant::now();
        running.stop().await?;
        times.push(began.elapsed().as_secs_f64() * 1000.0);
    }
    let figure = Figure::new(
        world.name(),
        "stop under load",
        "from the signal to the end",
        "ms",
    );
    report.add(figure.of(times));
    Ok(())
}
