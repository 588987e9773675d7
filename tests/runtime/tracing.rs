//! Spans by the conventions of OpenTelemetry, from a request to the last handler.

use opentelemetry::{
    KeyValue, Value,
    baggage::BaggageExt,
    trace::{SpanId, SpanKind, TracerProvider},
};
use opentelemetry_sdk::{
    propagation::BaggagePropagator,
    trace::{InMemorySpanExporter, SdkTracerProvider, SpanData},
};
use outbox::{HandlerError, handler, handlers};
use outbox_tests::{Database, eventually};
use tracing::{Dispatch, Instrument, subscriber::DefaultGuard};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::layer::SubscriberExt;

use crate::support::shop::{Act, DEADLINE, OrderPlaced, Running, Script, Shop, shipping};

/// The spans of this thread that pass a filter.
struct Spans {
    exporter: InMemorySpanExporter,
    _provider: SdkTracerProvider,
    _second: Dispatch,
    _guard: DefaultGuard,
}

impl Spans {
    fn collect(filter: &str) -> Self {
        let exporter = InMemorySpanExporter::default();
        let provider = SdkTracerProvider::builder()
            .with_simple_exporter(exporter.clone())
            .build();
        let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("test"));
        let filter = tracing_subscriber::EnvFilter::new(filter);
        Self {
            exporter,
            _provider: provider,
            // If there is one subscriber, `tracing` asks that of the thread that uses a span first, which can be another test's thread.
            _second: Dispatch::new(tracing_subscriber::registry()),
            _guard: tracing::subscriber::set_default(
                tracing_subscriber::registry().with(filter).with(layer),
            ),
        }
    }

    /// Waits until a span with this name has ended, and returns the first one.
    async fn first(&self, name: &str) -> SpanData {
        eventually(name, DEADLINE, async || {
            let spans = self.exporter.get_finished_spans().unwrap();
            let names: Vec<_> = spans.iter().map(|span| span.name.to_string()).collect();
            let found = spans.into_iter().find(|span| span.name == name);
            found.ok_or_else(|| format!("{names:?}"))
        })
        .await
    }
}

fn attribute(span: &SpanData, name: &str) -> Option<String> {
    let found = span
        .attributes
        .iter()
        .find(|pair| pair.key.as_str() == name)?;
    match &found.value {
        Value::String(text) => Some(text.to_string()),
        other => Some(other.to_string()),
    }
}

/// One trace leads from the request through the outbox, the broker and the handler to the event that the handler publishes.
#[tokio::test]
async fn one_trace_leads_from_the_request_to_the_last_event() {
    let spans = Spans::collect("info,sqlx=off,async_nats=off");

    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let (relay, consumer) = (
        shop.relay(),
        shop.consumer(&Script::always_ship(), shipping()),
    );
    let id = shop
        .order(1)
        .instrument(tracing::info_span!("request"))
        .await;
    shop.await_effects([1]).await;
    let request = &spans.first("request").await;
    let created = &spans.first("publish shop.orders.placed").await;
    let sent = &spans.first("send shop.orders.placed").await;
    let handled = &spans.first("handle shop.orders.placed").await;
    let follow_up = &spans.first("publish shop.orders.shipped").await;
    let parents: [(&SpanData, SpanId); 4] = [
        (created, request.span_context.span_id()),
        (sent, created.span_context.span_id()),
        (handled, created.span_context.span_id()),
        (follow_up, handled.span_context.span_id()),
    ];
    for (span, parent) in parents {
        assert_eq!(span.parent_span_id, parent, "{}", span.name);
        assert_eq!(
            span.span_context.trace_id(),
            request.span_context.trace_id()
        );
    }
    assert_eq!(
        [&created.span_kind, &sent.span_kind, &handled.span_kind],
        [&SpanKind::Producer, &SpanKind::Client, &SpanKind::Consumer]
    );
    assert_eq!(
        attribute(created, "messaging.message.id"),
        Some(id.to_string())
    );
    assert_eq!(attribute(handled, "error.type"), None);
    assert_eq!(attribute(sent, "messaging.system").as_deref(), Some("nats"));
    for (name, value) in [
        ("messaging.system.name", "nats"),
        ("messaging.operation.type", "process"),
        ("messaging.destination.name", "shop.orders.placed"),
        ("messaging.consumer.group.name", "shipping"),
        ("messaging.message.id", &id.to_string()),
    ] {
        assert_eq!(attribute(handled, name).as_deref(), Some(value), "{name}");
    }
    relay.stop().await;
    consumer.stop().await;
}

#[tokio::test]
async fn a_failed_span_has_the_type_of_its_error() {
    let spans = Spans::collect("info,sqlx=off,async_nats=off");
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let script = Script::new(|_, _| Act::Reject);
    let running = Running::start(shop.bus.runtime().state(script).consumer(shipping()));
    shop.order(1).await;
    let handled = spans.first("handle shop.orders.placed").await;
    assert_eq!(attribute(&handled, "error.type").as_deref(), Some("dead"));
    running.stop().await;
}

#[handler(consumer = "packing")]
async fn pack(order: outbox::Envelope<OrderPlaced>) -> Result<(), HandlerError> {
    // The relay has repeated the trace context for other programs. That copy is no header of the publisher.
    assert_eq!(order.headers.get("traceparent"), None);
    drop(tracing::info_span!("pack"));
    Ok(())
}

#[tokio::test]
async fn a_filter_without_the_spans_of_outbox_does_not_cut_the_trace() {
    let spans = Spans::collect("warn,integration=info");
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let running = Running::start(shop.bus.runtime().consumer(handlers![pack]));
    shop.order(1)
        .instrument(tracing::info_span!("request"))
        .await;
    let request = spans.first("request").await.span_context;
    let packed = spans.first("pack").await;
    assert_eq!(packed.span_context.trace_id(), request.trace_id());
    assert_eq!(packed.parent_span_id, request.span_id());
    running.stop().await;
}

#[tokio::test]
async fn the_destination_of_a_batch_is_its_subject() {
    #[derive(serde::Serialize, serde::Deserialize, outbox::IntegrationEvent)]
    #[event(subject = "shop.{depot}.counted", type = "counted")]
    struct Counted {
        depot: String,
    }

    #[handler(consumer = "counts")]
    async fn count(_: Vec<Counted>) -> Result<(), HandlerError> {
        Ok(())
    }

    let spans = Spans::collect("info,sqlx=off,async_nats=off");
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let tx = shop.bus.begin().await.unwrap();
    let events = ["north"; 2].map(|depot| Counted {
        depot: depot.to_owned(),
    });
    shop.bus.publish_all(&tx, &events).await.unwrap();
    tx.commit().await.unwrap();
    let consumer = handlers![count]
        .batch_size(2)
        .linger(std::time::Duration::from_secs(5));
    let running = Running::start(shop.bus.runtime().consumer(consumer));
    let handled = spans.first("handle counted").await;
    assert_eq!(
        attribute(&handled, "messaging.batch.message_count").as_deref(),
        Some("2")
    );
    assert_eq!(
        attribute(&handled, "messaging.destination.name").as_deref(),
        Some("shop.north.counted")
    );
    running.stop().await;
}

#[tokio::test]
async fn baggage_reaches_the_handler_and_its_events() {
    let _spans = Spans::collect("info,sqlx=off,async_nats=off");
    opentelemetry::global::set_text_map_propagator(BaggagePropagator::new());
    let shop = Shop::open(Database::Sqlite.fresh().await).await;
    let running = [
        shop.relay(),
        shop.consumer(&Script::always_ship(), shipping()),
    ];
    let request = tracing::info_span!("request");
    let baggage = opentelemetry::Context::new().with_baggage([KeyValue::new("plan", "gold plus")]);
    request.set_parent(baggage).unwrap();
    shop.order(1).instrument(request).await;
    shop.await_messages(2).await;
    for message in shop.stream().await {
        assert_eq!(
            message.header("baggage"),
            Some("plan=gold%20plus"),
            "{}",
            message.subject
        );
    }
    for running in running {
        running.stop().await;
    }
}

/// For outbox, a layer or a recorder of another version is the same as none.
#[tokio::test]
async fn a_missing_layer_and_a_missing_recorder_are_reported_once() {
    let (log, _guard) =
        outbox_tests::Log::of_this_thread(tracing::level_filters::LevelFilter::INFO);
    let db = Database::Sqlite.fresh().await;
    let bus = outbox::Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let running = bus.runtime().start().await.unwrap();
    let tx = bus.begin().await.unwrap();
    let events = [1, 2].map(|number| crate::support::shop::OrderShipped { number });
    bus.publish_all(&tx, &events).await.unwrap();
    tx.commit().await.unwrap();
    let count = |text| {
        log.all_lines()
            .iter()
            .filter(|line| line.contains(text))
            .count()
    };
    eventually("the warning", DEADLINE, async || {
        count("no recorder of metrics") > 0
    })
    .await;
    running.stop().await.unwrap();
    assert_eq!(count("no recorder of metrics"), 1);
    assert_eq!(count("no layer of tracing-opentelemetry"), 1);
}
