//! The cost of traces: the same work with and without spans for OpenTelemetry.

use opentelemetry::trace::TracerProvider;
use opentelemetry_sdk::{testing::trace::NoopSpanExporter, trace::SdkTracerProvider};
use outbox::handlers;
use tracing_subscriber::{EnvFilter, Layer, layer::SubscriberExt, reload, util::SubscriberInitExt};

use super::publish::{self, How};
use crate::{
    Outcome, Plan,
    event::PLAIN,
    handling,
    report::{Figure, Report},
    world::World,
};

/// Filters of `tracing`.
const FILTERS: [&str; 2] = ["off", "info,sqlx=off,async_nats=off"];

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    let provider = SdkTracerProvider::builder()
        .with_batch_exporter(NoopSpanExporter::new())
        .build();
    let (filter, switch) = reload::Layer::new(EnvFilter::new("off"));
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("bench"));
    tracing_subscriber::registry()
        .with(layer.with_filter(filter))
        .try_init()?;

    let messages = plan.rows / 24;
    handling::fill(world, messages, PLAIN).await?;
    let (mut times, mut rates) = ([vec![], vec![]], [vec![], vec![]]);
    for _ in 0..plan.rounds {
        for (index, filter) in FILTERS.iter().enumerate() {
            switch.reload(EnvFilter::new(filter))?;
            times[index].extend(publish::round(world, 8, &[How::Begin]).await?);
            let consumer = handlers![handling::insert].concurrency(16);
            rates[index].push(handling::in_jetstream(world, consumer, messages).await?);
        }
    }
    switch.reload(EnvFilter::new("off"))?;
    for (what, unit, [off, on]) in [
        ("order and publish, 8 writers", "µs", times),
        ("handler with one `INSERT`, 16 at once", "/s", rates),
    ] {
        let figure =
            |name: &str| Figure::new(world.name(), "traces", &format!("{what}, {name}"), unit);
        report.add(figure("without traces").of(off.clone()));
        report.add(figure("with traces").of(on).against("without", &off));
    }
    Ok(())
}
