//! These functions create the spans of publishing and handling.
//!
//! With the feature `opentelemetry`, the spans follow OpenTelemetry's conventions for messaging, and carry the trace
//! from the publisher to the handler.

use tracing::{Instrument, Span};
use uuid::Uuid;

use super::short;
use crate::{
    broker::{BrokerInfo, FailureKind, PublishFailure, WireMessage},
    message::envelope::{Envelope, TraceContext},
};

/// The value of `messaging.system` for the outbox itself, and for the broker in the database.
pub(crate) const OUTBOX: &str = "outbox";

/// Returns a broker's `messaging.system`. See <https://opentelemetry.io/docs/specs/semconv/messaging/messaging-spans/>.
pub(crate) fn messaging_system(broker: &BrokerInfo) -> &'static str {
    let kind = broker.kind.to_ascii_lowercase();
    ["nats", "kafka", "rabbitmq"]
        .into_iter()
        .find(|system| kind.starts_with(system))
        .unwrap_or(OUTBOX)
}

/// Creates the span of a handler's attempt. The handler's own log lines belong to this span.
pub(crate) fn handling<T>(
    system: &'static str,
    consumer: &str,
    envelope: &Envelope<T>,
    attempt: u32,
    deliveries: u64,
) -> Span {
    let span = tracing::info_span!(
        "handle", %consumer, message_id = %envelope.id, event_type = envelope.event_type,
        subject = short(&envelope.subject), attempt, deliveries,
        tenant = envelope.tenant().map(short), key = envelope.key.as_deref().map(short),
        correlation_id = short(&envelope.correlation_id),
        traceparent = envelope.trace.traceparent.as_deref().map(short),
        otel.kind = CONSUMER
    );
    #[cfg(feature = "opentelemetry")]
    otel::received(&span, system, consumer, envelope);
    #[cfg(not(feature = "opentelemetry"))]
    let _ = system;
    span
}

/// Creates the span in which several messages are handled together.
#[cfg_attr(
    not(feature = "opentelemetry"),
    allow(clippy::needless_pass_by_value, reason = "the feature consumes it")
)]
pub(crate) fn handling_together<'e, T: 'e>(
    system: &'static str,
    consumer: &str,
    event_type: &str,
    tenant: Option<&str>,
    envelopes: impl ExactSizeIterator<Item = &'e Envelope<T>>,
) -> Span {
    let span = tracing::info_span!(
        "handle", %consumer, event_type, tenant = tenant.map(short), messages = envelopes.len(), otel.kind = CONSUMER
    );
    #[cfg(feature = "opentelemetry")]
    otel::received_together(&span, system, consumer, event_type, envelopes);
    #[cfg(not(feature = "opentelemetry"))]
    let _ = system;
    span
}

/// Creates the span of one message among several that share a transaction. The span continues the trace of that
/// message.
pub(crate) fn handling_part<T>(
    system: &'static str,
    consumer: &str,
    envelope: &Envelope<T>,
) -> Span {
    #[cfg(feature = "opentelemetry")]
    return handling(system, consumer, envelope, 1, 1);
    #[cfg(not(feature = "opentelemetry"))]
    {
        let _ = (system, consumer, envelope);
        Span::none()
    }
}

/// Runs a handler's `work` in its span.
///
/// A filter such as `warn,my_service=info` disables outbox's span and keeps the handler's own spans. These spans then
/// continue the message's `trace` directly, so that the trace is not cut.
pub(crate) fn in_span<F: Future>(
    work: F,
    span: Span,
    trace: &TraceContext,
) -> impl Future<Output = F::Output> + use<F> {
    #[cfg(feature = "opentelemetry")]
    let work = otel::in_trace_if_disabled(work, &span, trace);
    #[cfg(not(feature = "opentelemetry"))]
    let _ = trace;
    work.instrument(span)
}

/// Returns the trace context for an event that is published now. The context is empty without the feature
/// `opentelemetry`, and if no exported span is open.
pub(crate) fn publishing(id: Uuid, event_type: &str, subject: &str) -> TraceContext {
    #[cfg(feature = "opentelemetry")]
    return otel::publishing(id, event_type, subject);
    #[cfg(not(feature = "opentelemetry"))]
    {
        let _ = (id, event_type, subject);
        TraceContext::default()
    }
}

/// Marks a span as failed. `error_type` must have few values, because collectors group by it.
pub(crate) fn failed(
    span: &Span,
    error_type: &'static str,
    error: &(dyn std::error::Error + 'static),
) {
    #[cfg(feature = "opentelemetry")]
    otel::failed(span, error_type, error);
    #[cfg(not(feature = "opentelemetry"))]
    {
        let _ = (span, error_type, error);
    }
}

/// Marks the span of [`sending`] as failed.
pub(crate) fn send_failed(span: &Span, failure: &PublishFailure) {
    let error_type = match failure.kind() {
        FailureKind::Disconnected => "disconnected",
        FailureKind::Unavailable => "unavailable",
        FailureKind::NoStream | FailureKind::Unroutable => "no-destination",
        FailureKind::TimedOut => "timeout",
        FailureKind::Rejected => "rejected",
    };
    failed(span, error_type, failure);
}

/// Creates the span in which the relay sends a message.
pub(crate) fn sending(system: &'static str, message: &WireMessage) -> Span {
    #[cfg(feature = "opentelemetry")]
    return otel::sending(system, message);
    #[cfg(not(feature = "opentelemetry"))]
    {
        let _ = (system, message);
        Span::none()
    }
}

/// The value of the field `otel.kind`. Only OpenTelemetry reads that field, so it is not recorded without the feature.
#[cfg(feature = "opentelemetry")]
const CONSUMER: &str = "consumer";
#[cfg(not(feature = "opentelemetry"))]
const CONSUMER: tracing::field::Empty = tracing::field::Empty;

#[cfg(feature = "opentelemetry")]
mod otel {
    use std::{
        collections::{BTreeSet, HashMap},
        str::FromStr,
        sync::Once,
    };

    use futures_util::future::Either;

    use opentelemetry::{
        Context,
        context::{FutureExt, WithContext},
        global,
        trace::{SpanContext, SpanId, Status, TraceContextExt, TraceFlags, TraceId, TraceState},
    };
    use tracing::Span;
    use tracing_opentelemetry::{OpenTelemetrySpanExt, SetParentError};
    use uuid::Uuid;

    use crate::{
        broker::WireMessage,
        message::{
            envelope::{Envelope, TraceContext},
            wire,
        },
    };
    use crate::{telemetry::Chain, text::one_line};

    const BAGGAGE: &str = "baggage";

    /// Sets the span's name and attributes by OpenTelemetry's conventions for messaging.
    ///
    /// The name has the event's type, and not the subject. Collectors turn span names into labels, and a subject such
    /// as `shop.{tenant}.orders` has too many values for a label.
    fn describe(
        span: &Span,
        system: &'static str,
        operation: &'static str,
        kind: &'static str,
        event_type: &str,
        destination: Option<&str>,
    ) {
        if span.is_disabled() {
            return;
        }
        span.set_attribute("messaging.system.name", system);
        // The conventions have this name up to version 1.44, and backends recognise a messaging span by it.
        span.set_attribute("messaging.system", system);
        span.set_attribute("messaging.operation.name", operation);
        span.set_attribute("messaging.operation.type", kind);
        if let Some(destination) = destination {
            span.set_attribute("messaging.destination.name", destination.to_owned());
        }
        let name = format!("{operation} {event_type}");
        let context = span.context();
        context.span().update_name(name);
        if !context.has_active_span() {
            warn_without_layer(span);
        }
    }

    /// Warns once if the application has no layer that outbox can use. Cargo accepts two versions of
    /// `tracing-opentelemetry` in one program, and each version finds only its own layer.
    fn warn_without_layer(span: &Span) {
        static WARNING: Once = Once::new();
        if !WARNING.is_completed()
            && matches!(
                span.set_parent(Context::new()),
                Err(SetParentError::LayerNotFound)
            )
        {
            WARNING.call_once(|| {
                tracing::warn!(
                    "outbox's feature `opentelemetry` is enabled, and the subscriber has no layer of \
                     tracing-opentelemetry 0.34, so the traces of publishers and handlers are not linked. If you have \
                     installed a layer, `cargo tree --duplicates` shows its other version"
                );
            });
        }
    }

    pub(super) fn in_trace_if_disabled<F>(
        work: F,
        span: &Span,
        trace: &TraceContext,
    ) -> Either<WithContext<F>, F> {
        match span.is_disabled().then(|| parse(trace)).flatten() {
            Some(parent) => Either::Left(
                work.with_context(with_baggage(trace).with_remote_span_context(parent)),
            ),
            None => Either::Right(work),
        }
    }

    pub(super) fn failed(
        span: &Span,
        error_type: &'static str,
        error: &(dyn std::error::Error + 'static),
    ) {
        span.set_attribute("error.type", error_type);
        span.set_status(Status::error(one_line(&Chain(error).to_string(), 1000)));
    }

    pub(super) fn received<T>(
        span: &Span,
        system: &'static str,
        consumer: &str,
        envelope: &Envelope<T>,
    ) {
        if span.is_disabled() {
            return;
        }
        if let Some(context) = parse(&envelope.trace) {
            // Setting the parent fails only if the span is not exported.
            let _ =
                span.set_parent(with_baggage(&envelope.trace).with_remote_span_context(context));
        }
        // A message that is not a CloudEvent has no type.
        let name = match envelope.event_type.as_str() {
            "" => consumer,
            event_type => event_type,
        };
        describe(
            span,
            system,
            "handle",
            "process",
            name,
            Some(&envelope.subject),
        );
        span.set_attribute("messaging.message.id", envelope.id.to_string());
        span.set_attribute("messaging.consumer.group.name", consumer.to_owned());
    }

    pub(super) fn received_together<'e, T: 'e>(
        span: &Span,
        system: &'static str,
        consumer: &str,
        event_type: &str,
        envelopes: impl ExactSizeIterator<Item = &'e Envelope<T>>,
    ) {
        if span.is_disabled() {
            return;
        }
        let count = i64::try_from(envelopes.len()).unwrap_or(i64::MAX);
        let mut subjects = BTreeSet::new();
        for envelope in envelopes {
            subjects.insert(envelope.subject.as_str());
            if let Some(context) = parse(&envelope.trace) {
                span.add_link(context);
            }
        }
        // The conventions name a destination only if all messages have it.
        let destination = subjects.first().copied().filter(|_| subjects.len() == 1);
        describe(span, system, "handle", "process", event_type, destination);
        span.set_attribute("messaging.batch.message_count", count);
        span.set_attribute("messaging.consumer.group.name", consumer.to_owned());
    }

    pub(super) fn publishing(id: Uuid, event_type: &str, subject: &str) -> TraceContext {
        let span = tracing::info_span!("publish", event_type, otel.kind = "producer");
        describe(
            &span,
            super::OUTBOX,
            "publish",
            "create",
            event_type,
            Some(subject),
        );
        let context = span.context();
        if context.span().span_context().is_valid() {
            span.set_attribute("messaging.message.id", id.to_string());
            return format(&context);
        }
        // The application's `tracing` filter can disable outbox's spans and keep the service's spans. The event then
        // carries the context of the service's current span.
        format(&Span::current().context())
    }

    pub(super) fn sending(system: &'static str, message: &WireMessage) -> Span {
        let header = |name| message.headers.get(name).map(str::to_owned);
        let trace = TraceContext::new(header(wire::TRACEPARENT), header(wire::TRACESTATE));
        let Some(context) = parse(&trace) else {
            return Span::none();
        };
        // The message carries the context of the span `publish`. The conventions then make the span that sends a client.
        let span = tracing::info_span!(parent: None, "send", otel.kind = "client");
        if span.is_disabled() {
            return span;
        }
        let _ = span.set_parent(Context::new().with_remote_span_context(context));
        let event_type = message.headers.get("ce-type").unwrap_or_default();
        describe(
            &span,
            system,
            "send",
            "send",
            event_type,
            Some(&message.subject),
        );
        if let Some(id) = message.id {
            span.set_attribute("messaging.message.id", id.to_string());
        }
        span
    }

    /// Formats a span's context as the headers of <https://www.w3.org/TR/trace-context/>.
    fn format(whole: &Context) -> TraceContext {
        let span = whole.span();
        let context = span.span_context();
        if !context.is_valid() {
            return TraceContext::default();
        }
        let parent = format!(
            "00-{}-{}-{:02x}",
            context.trace_id(),
            context.span_id(),
            context.trace_flags()
        );
        let state = context.trace_state().header();
        let mut trace =
            TraceContext::new(Some(parent), Some(state).filter(|state| !state.is_empty()));
        // The application's propagator decides whether baggage leaves the process. A layer can have attached it without a span.
        let mut headers = HashMap::new();
        global::get_text_map_propagator(|propagator| {
            propagator.inject_context(whole, &mut headers);
            propagator.inject_context(&Context::current(), &mut headers);
        });
        trace.baggage = headers.remove(BAGGAGE);
        trace
    }

    fn with_baggage(trace: &TraceContext) -> Context {
        let Some(baggage) = &trace.baggage else {
            return Context::new();
        };
        let headers = HashMap::from([(BAGGAGE.to_owned(), baggage.clone())]);
        global::get_text_map_propagator(|propagator| {
            propagator.extract_with_context(&Context::new(), &headers)
        })
    }

    fn parse(trace: &TraceContext) -> Option<SpanContext> {
        let mut parts = trace.traceparent.as_deref()?.split('-');
        let _version = parts.next()?;
        let id = parts.next()?;
        let span = parts.next()?;
        let flags = parts.next()?;
        let context = SpanContext::new(
            TraceId::from_hex(id).ok()?,
            SpanId::from_hex(span).ok()?,
            TraceFlags::new(u8::from_str_radix(flags, 16).ok()?),
            true,
            trace
                .tracestate
                .as_deref()
                .and_then(|state| TraceState::from_str(state).ok())
                .unwrap_or_default(),
        );
        context.is_valid().then_some(context)
    }
}
