//! Spans by the conventions of OpenTelemetry, from a request to the last handler.

use opentelemetry::{
    Value,
    trace::{SpanId, SpanKind, TracerProvider},
};
use opentelemetry_sdk::trace::{InMemorySpanExporter, SdkTracerProvider, SpanData};
use outbox_tests::{Database, eventually};
use tracing::Instrument;
use tracing_subscriber::layer::SubscriberExt;

use crate::support::shop::{DEADLINE, Script, Shop, shipping};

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
    let exporter = InMemorySpanExporter::default();
    let provider = SdkTracerProvider::builder()
        .with_simple_exporter(exporter.clone())
        .build();
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("test"));
    let filter = tracing_subscriber::EnvFilter::new("info,sqlx=off,async_nats=off");
    let subscriber = tracing_subscriber::registry().with(filter).with(layer);
    // If there is one subscriber, `tracing` asks that of the thread that uses a span first, which can be another test's thread.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let _guard = tracing::subscriber::set_default(subscriber);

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
    let spans = eventually("all spans", DEADLINE, async || {
        provider.force_flush().unwrap();
        let spans = exporter.get_finished_spans().unwrap();
        let names: Vec<_> = spans.iter().map(|span| span.name.to_string()).collect();
        match names.iter().any(|name| name == "send shop.orders.shipped") {
            true => Ok(spans),
            false => Err(format!("{names:?}")),
        }
    })
    .await;
    let find = |name: &str| {
        let found = spans.iter().find(|span| span.name == name);
        found.unwrap_or_else(|| panic!("no span {name} in {spans:#?}"))
    };
    let request = find("request");
    let created = find("publish shop.orders.placed");
    let sent = find("send shop.orders.placed");
    let handled = find("handle shop.orders.placed");
    let follow_up = find("publish shop.orders.shipped");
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
        (&created.span_kind, &handled.span_kind),
        (&SpanKind::Producer, &SpanKind::Consumer)
    );
    for (name, value) in [
        ("messaging.system", "outbox"),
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
