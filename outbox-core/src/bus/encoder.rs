//! Encodes an event as a record for the outbox.
//!
//! The event is serialised once, and checked before it is written. So the publisher gets the error for an event that could
//! never be delivered, and can still roll its transaction back.

use std::{sync::Arc, time::SystemTime};

use bytes::Bytes;
use uuid::Uuid;

use super::{
    hooks::TestClock,
    options::{Due, PublishOptions},
    outgoing::{OutgoingEvent, PublishHook},
    provenance::Provenance,
    timer_name,
};
use crate::{
    error::{PublishError, PublishErrorKind},
    message::{
        codec::{Codec, CodecError, CodecFailure},
        dead::{AnnouncementNames, DeadMessage},
        envelope::TraceContext,
        event::IntegrationEvent,
        headers::{self, Headers},
        media_type, percent,
        request::{DEAD_SUBJECT, REPLY_TO},
        row::{
            DERIVED_ID, GIVEN_ID, MAX_KEY, MAX_TYPE, RequestTracking, STATED_TENANT,
            SUBJECT_FILTER, is_valid_key,
        },
        subject,
        taken_request::{RequestFailure, TakenRequest},
        unread::MAY_GO_UNREAD,
        wire,
    },
    store::OutboxRecord,
    telemetry, tenant,
};

/// The bytes that the size check reserves for the headers that the relay adds later: the `ce-` headers and
/// `Nats-Msg-Id`. The event's type and ordering key vary in length, and are counted separately.
const ADDED_HEADERS: usize = 340;
/// Percent-encoding turns one byte of an ordering key into at most three bytes of its header.
const MAX_KEY_EXPANSION: usize = 3;

/// The largest message by default, in bytes: NATS' default `max_payload` of 1 MiB for headers and payload, less 16 KiB
/// for headers that the relay and dead letters add.
const DEFAULT_MAX_MESSAGE_BYTES: usize = 1024 * 1024 - 16 * 1024;

/// The user's function that returns the current trace context.
pub(super) type TraceSource = Arc<dyn Fn() -> TraceContext + Send + Sync>;

/// The settings of a bus that apply to the encoding of each event.
pub(super) struct EncoderSettings {
    pub(super) service: String,
    /// The CloudEvents `source` of the events.
    pub(super) source: String,
    pub(super) max_message_bytes: usize,
    pub(super) verify_payloads: bool,
    pub(super) trace_source: Option<TraceSource>,
    /// The names of the headers that are copied from the handled message.
    pub(super) forwarded_headers: Vec<String>,
    pub(super) tenant_name: Arc<str>,
    pub(super) hooks: Vec<PublishHook>,
    pub(super) test_clock: Option<TestClock>,
}

impl EncoderSettings {
    pub(super) fn new(service: String) -> Self {
        Self {
            source: service.clone(),
            service,
            max_message_bytes: DEFAULT_MAX_MESSAGE_BYTES,
            verify_payloads: true,
            trace_source: None,
            forwarded_headers: Vec::new(),
            tenant_name: tenant::DEFAULT_NAME.into(),
            hooks: Vec::new(),
            test_clock: None,
        }
    }
}

/// An event after its codec has run. It has everything that depends on the event's Rust type.
struct EncodedEvent<'a> {
    event_type: &'a str,
    version: u16,
    subject: String,
    /// The subject with `*` for the values of the event's fields.
    subject_filter: &'a str,
    /// The index of the subject's token that has the tenant.
    tenant_token: Option<usize>,
    key: Option<String>,
    content_type: &'a str,
    payload: Bytes,
    /// The type of the reply, if the event is a request.
    reply_type: Option<&'static str>,
    may_go_unread: bool,
    /// The event tells of a failure, which its asker must learn.
    is_announcement: bool,
}

/// The encoder that turns the events of one bus into records.
pub(crate) struct EventEncoder {
    settings: EncoderSettings,
    /// The header line `ce-source`, which is equal for all events.
    source_line: String,
}

impl EventEncoder {
    pub(super) fn new(mut settings: EncoderSettings) -> Self {
        // CloudEvents does not allow an empty source.
        if settings.source.is_empty() {
            settings.source = "outbox".to_owned();
        }
        let mut source_line = String::new();
        headers::push_line(
            &mut source_line,
            wire::SOURCE,
            &percent::encode(&settings.source),
        );
        Self {
            settings,
            source_line,
        }
    }

    /// Creates an encoder for a handler that a unit test calls without a bus.
    pub(crate) fn for_tests() -> Self {
        Self::new(EncoderSettings::new("test".to_owned()))
    }

    pub(crate) fn source(&self) -> &str {
        &self.settings.source
    }

    pub(crate) const fn tenant_name(&self) -> &Arc<str> {
        &self.settings.tenant_name
    }

    /// Returns the system's time, or the time of a test's clock.
    pub(crate) fn now(&self) -> SystemTime {
        let test_clock = self.settings.test_clock.as_ref();
        test_clock.map_or_else(SystemTime::now, |now| now())
    }

    /// Serialises and checks `events`, each with the same `options`.
    pub(crate) fn records<'e, E: IntegrationEvent>(
        &self,
        events: impl IntoIterator<Item = &'e E>,
        options: &PublishOptions,
        provenance: &Provenance,
    ) -> Result<Vec<OutboxRecord>, PublishError> {
        if options.id.is_some() || options.name.is_some() {
            let message = format!(
                "several events `{}` cannot have one id or one name, because only one of them would count: remove the \
                 option, or call `publish_with` per event",
                E::TYPE
            );
            return Err(PublishError::new(PublishErrorKind::Options, message));
        }
        // The clock is read once, so that the events are due in their order.
        let mut options = options.clone();
        options.due = options.due.map(|due| Due::After(due.delay(self.now())));
        let encode = |event| self.record(event, options.clone(), provenance);
        events.into_iter().map(encode).collect()
    }

    /// Serialises and checks `event`.
    pub(crate) fn record<E: IntegrationEvent>(
        &self,
        event: &E,
        mut options: PublishOptions,
        provenance: &Provenance,
    ) -> Result<OutboxRecord, PublishError> {
        if let (Some(subject), Some(_)) = (E::DEAD_SUBJECT, E::REPLY_TYPE) {
            options = options.attribute(DEAD_SUBJECT, subject.to_owned());
        }
        let subject = event.subject()?.into_owned();
        let encode = match options.id {
            Some(_) => E::Codec::encode_repeatably,
            None => E::Codec::encode,
        };
        let payload = serialise(event, encode)?;
        if self.settings.verify_payloads {
            check_readable(event, &payload, encode)?;
        }
        let encoded = EncodedEvent {
            event_type: E::TYPE,
            version: E::VERSION,
            subject,
            subject_filter: E::SUBJECT,
            tenant_token: tenant::token_index(E::SUBJECT_TEMPLATE, self.tenant_name()),
            key: event.key().map(|key| key.into_owned()),
            content_type: <E::Codec as Codec<E>>::CONTENT_TYPE,
            payload,
            reply_type: E::REPLY_TYPE,
            may_go_unread: E::MAY_GO_UNREAD,
            is_announcement: false,
        };
        self.record_encoded(encoded, options, provenance)
    }

    /// Builds the announcement that has the payload `message`.
    pub(crate) fn announcement(
        &self,
        message: &DeadMessage,
        names: &AnnouncementNames,
        options: PublishOptions,
        provenance: &Provenance,
    ) -> Result<OutboxRecord, PublishError> {
        let payload = serde_json::to_vec(message)
            .map_err(|error| PublishError::new(PublishErrorKind::Payload, error.to_string()))?;
        let event = EncodedEvent {
            event_type: &names.event_type,
            version: 1,
            subject: names.subject.clone(),
            subject_filter: &names.filter,
            tenant_token: None,
            key: message.key.clone(),
            content_type: media_type::JSON,
            payload: payload.into(),
            reply_type: None,
            may_go_unread: true,
            is_announcement: true,
        };
        let record = self.record_encoded(event, options, provenance)?;
        Ok(record.without_blocking_its_key())
    }

    /// Builds the announcement that `request` has failed.
    pub(crate) fn failure(
        &self,
        request: &TakenRequest,
        failure: RequestFailure,
        provenance: &Provenance,
    ) -> Result<OutboxRecord, PublishError> {
        let options = PublishOptions::new().answering(request);
        let message = failure.describe(request);
        self.announcement(&message, &request.announcement, options, provenance)
    }

    /// Checks an event that is already serialised, and adds its headers.
    fn record_encoded(
        &self,
        event: EncodedEvent<'_>,
        mut options: PublishOptions,
        provenance: &Provenance,
    ) -> Result<OutboxRecord, PublishError> {
        subject::validate(&event.subject)?;
        check_type(&event)?;
        if let Some(key) = &event.key {
            check_key(event.event_type, key)?;
        }
        if let Some(name) = &options.name {
            timer_name::check(event.event_type, name)?;
        }
        let outgoing = self.outgoing(&event, &mut options, provenance)?;
        let tracking = track_request(&event, &mut options, provenance)?;
        check_tenant(&event, &outgoing, provenance)?;
        let derived = options
            .id
            .is_none()
            .then(|| provenance.next_id(&self.settings.service, event.event_type))
            .flatten();
        options
            .attributes
            .extend(derived.map(|_| (DERIVED_ID, "true".to_owned())));
        let id = options.id.or(derived).unwrap_or_else(Uuid::now_v7);
        let trace = options
            .trace
            .unwrap_or_else(|| self.current_trace(id, &event, provenance));
        let correlation_id = options.correlation_id.as_deref();
        let mut headers = self.header_lines(&outgoing, correlation_id, &trace, provenance)?;
        push_event_headers(&mut headers, &event);
        if options.id.is_some() && outgoing.tenant().is_some() {
            options.attributes.push((GIVEN_ID, "true".to_owned()));
        }
        if event.may_go_unread {
            options.attributes.push((MAY_GO_UNREAD, "true".to_owned()));
        }
        for (name, value) in &options.attributes {
            headers::push_line(&mut headers, &format!("ce-{name}"), &percent::encode(value));
        }
        let delay = options.due.map(|due| due.delay(self.now()));
        let delay = delay.filter(|delay| !delay.is_zero());
        if delay.is_none()
            && let Some(count) = provenance.next_hop_count()
        {
            headers::push_line(&mut headers, wire::HOP_COUNT, &count.to_string());
        }
        let record = OutboxRecord {
            id,
            event_type: event.event_type.to_owned(),
            version: event.version,
            subject: event.subject,
            key: event.key,
            headers,
            payload: event.payload,
            delay,
            name: options.name,
            tracking,
            has_given_id: options.id.is_some(),
        };
        self.check_size(&record)?;
        provenance.note_publish();
        Ok(record)
    }

    /// Returns the trace context for an event. The first of these that is not empty is used: the result of the function
    /// from `BusBuilder::trace_context`, the context of the span for this publish, the context of the handled message.
    fn current_trace(
        &self,
        id: Uuid,
        event: &EncodedEvent<'_>,
        provenance: &Provenance,
    ) -> TraceContext {
        if let Some(trace_source) = &self.settings.trace_source {
            let from_user = trace_source();
            if !from_user.is_empty() {
                return from_user;
            }
        }
        let from_span = telemetry::publishing(id, event.event_type, &event.subject);
        if !from_span.is_empty() {
            return from_span;
        }
        provenance
            .cause()
            .map(|cause| cause.trace.clone())
            .unwrap_or_default()
    }

    /// Collects the event's headers, and lets the hooks see the event.
    fn outgoing<'a>(
        &'a self,
        event: &'a EncodedEvent<'_>,
        options: &mut PublishOptions,
        provenance: &Provenance,
    ) -> Result<OutgoingEvent<'a>, PublishError> {
        let tenant_name = self.tenant_name();
        let mut own = Headers::from_iter(std::mem::take(&mut options.headers));
        if event.tenant_token.is_none()
            && own.find(tenant_name).is_none_or(str::is_empty)
            && let Some(tenant) = options
                .tenant
                .take()
                .or_else(|| provenance.tenant().as_deref().map(str::to_owned))
        {
            if tenant.is_empty() {
                let message = format!(
                    "event `{}` has an empty tenant: check the value for `with_tenant`",
                    event.event_type
                );
                return Err(PublishError::new(PublishErrorKind::Header, message));
            }
            own.remove(tenant_name);
            own.append(tenant_name.to_string(), tenant);
        }
        let mut headers = Headers::new();
        // The publisher's own header replaces a forwarded header of the same name.
        let forwarded = self.settings.forwarded_headers.iter();
        for name in forwarded.filter(|name| own.find(name).is_none()) {
            for value in provenance.header(name)? {
                headers.append(name.clone(), value.to_owned());
            }
        }
        for (name, value) in own {
            headers.append(name, value);
        }
        let mut outgoing = OutgoingEvent {
            event_type: event.event_type,
            subject: &event.subject,
            key: event.key.as_deref(),
            headers,
            tenant_name,
            tenant_token: event.tenant_token,
        };
        for hook in &self.settings.hooks {
            if event.is_announcement {
                outgoing.pass_without_veto(hook);
            } else {
                outgoing.pass(hook)?;
            }
        }
        Ok(outgoing)
    }

    /// Builds the column `headers`: the CloudEvents attributes, and the headers of `event`.
    fn header_lines(
        &self,
        event: &OutgoingEvent<'_>,
        correlation_id: Option<&str>,
        trace: &TraceContext,
        provenance: &Provenance,
    ) -> Result<String, PublishError> {
        let mut lines = String::with_capacity(self.source_line.len() + event.headers.size());
        lines.push_str(&self.source_line);
        let cause = provenance.cause();
        if let Some(correlation) =
            correlation_id.or(cause.map(|cause| cause.correlation_id.as_str()))
        {
            headers::push_line(
                &mut lines,
                wire::CORRELATION_ID,
                &percent::encode(correlation),
            );
        }
        if let Some(cause) = cause {
            headers::push_line(&mut lines, wire::CAUSATION_ID, &cause.id.to_string());
        }
        if let Some(parent) = &trace.traceparent {
            headers::push_line(&mut lines, wire::TRACEPARENT, &percent::encode(parent));
        }
        if let Some(state) = &trace.tracestate {
            headers::push_line(&mut lines, wire::TRACESTATE, &percent::encode(state));
        }
        if let Some(baggage) = &trace.baggage {
            headers::push_line(&mut lines, wire::BAGGAGE, &percent::encode(baggage));
        }
        if let Some(tenant) = event.tenant() {
            headers::push_line(&mut lines, STATED_TENANT, &percent::encode(tenant));
        }
        for (name, value) in event.headers.iter() {
            headers::check(name, value)?;
            headers::push_line(&mut lines, name, value);
        }
        Ok(lines)
    }

    /// Refuses a record whose message can exceed the limit, once the relay has added its headers.
    fn check_size(&self, record: &OutboxRecord) -> Result<(), PublishError> {
        let header_size = record.headers.len()
            + record.subject.len()
            + record.event_type.len()
            + MAX_KEY_EXPANSION * record.key.as_ref().map_or(0, String::len)
            + wire::w3c_trace_size(&record.headers)
            + ADDED_HEADERS;
        if header_size > headers::MAX_BYTES {
            let message = format!(
                "the headers of event `{}` take {header_size} bytes, over the limit of {} bytes; move the values into the event",
                record.event_type,
                headers::MAX_BYTES
            );
            return Err(PublishError::new(PublishErrorKind::TooLarge, message));
        }
        let size = record.payload.len() + header_size;
        if size > self.settings.max_message_bytes {
            return Err(PublishError::new(
                PublishErrorKind::TooLarge,
                format!(
                    "event `{}` takes {size} bytes with its headers, over the limit of {} bytes; store the body \
                     elsewhere and publish a reference to it",
                    record.event_type, self.settings.max_message_bytes
                ),
            ));
        }
        Ok(())
    }
}

/// Returns what the store must write with an event that is a request or an outcome. Adds the asker of a request to
/// `options`.
fn track_request(
    event: &EncodedEvent<'_>,
    options: &mut PublishOptions,
    provenance: &Provenance,
) -> Result<Option<RequestTracking>, PublishError> {
    if let Some(row) = options.closes {
        return Ok(Some(RequestTracking::Closes(row)));
    }
    let Some(reply_type) = event.reply_type else {
        return Ok(None);
    };
    let scope = provenance.saga();
    let is_step = scope
        .as_ref()
        .is_some_and(|scope| scope.is_step(event.event_type, reply_type));
    if is_step && options.name.is_some() {
        return Err(PublishError::new(
            PublishErrorKind::Name,
            format!(
                "request `{}` is the step of a saga, which would wait for ever if the request were replaced: remove the \
                 name. To send a request later, set a deadline, and publish the request in its handler",
                event.event_type
            ),
        ));
    }
    // Another build of the service can have a handler for the reply, so each request of a saga gets its address. The
    // exceptions would lose what the publisher has asked for: a stored reply, a repetition, or a cancellation.
    let is_plain = options.caller.is_none()
        && options.id.is_none()
        && options.name.is_none()
        && options.due.is_none();
    let asking = scope.filter(|_| is_step || is_plain);
    let saga = asking.map(|scope| Box::new(scope.address().clone()));
    let Some(asker) = saga
        .as_ref()
        .map(ToString::to_string)
        .or(options.caller.take())
    else {
        return Ok(None);
    };
    options.attributes.push((REPLY_TO, asker));
    Ok(Some(RequestTracking::Opens { saga, reply_type }))
}

/// Adds a header with the media type, unless the type is JSON. If the subject contains values of the event's fields,
/// also adds a header with the subject's filter, such as `shop.*.orders.placed`.
fn push_event_headers(lines: &mut String, event: &EncodedEvent<'_>) {
    if event.content_type != media_type::JSON {
        headers::push_line(
            lines,
            wire::DATA_CONTENT_TYPE,
            &percent::encode(event.content_type),
        );
    }
    if event.subject != event.subject_filter {
        headers::push_line(lines, SUBJECT_FILTER, event.subject_filter);
    }
}

/// Refuses an event of another tenant than the caller's, because its handlers would run as that tenant.
fn check_tenant(
    event: &EncodedEvent<'_>,
    outgoing: &OutgoingEvent<'_>,
    provenance: &Provenance,
) -> Result<(), PublishError> {
    if event.is_announcement || !tenant::differ(outgoing.tenant(), provenance.tenant().as_deref()) {
        return Ok(());
    }
    let message = format!(
        "the `{}` of event `{}` names another tenant than the caller works for. Correct it. If the event is meant for that \
         tenant, publish it inside `with_tenant(..)` for that tenant, or inside `without_tenant(..)`",
        outgoing.tenant_name, event.event_type
    );
    Err(PublishError::new(PublishErrorKind::Tenant, message))
}

fn check_type(event: &EncodedEvent<'_>) -> Result<(), PublishError> {
    let length = event.event_type.len();
    if !(1..=MAX_TYPE).contains(&length) {
        return Err(PublishError::new(
            PublishErrorKind::Payload,
            format!(
                "the type name of an event must have 1 to {MAX_TYPE} bytes, that of subject `{}` has {length}",
                event.subject_filter
            ),
        ));
    }
    Ok(())
}

/// The function of a codec that writes the payload.
type Encode<E> = fn(&E) -> Result<Vec<u8>, CodecError>;

/// Refuses a payload that its own type cannot decode, or decodes as another value.
fn check_readable<E: IntegrationEvent>(
    event: &E,
    payload: &[u8],
    encode: Encode<E>,
) -> Result<(), PublishError> {
    let refuse = |why: String| {
        PublishError::new(
            PublishErrorKind::Payload,
            format!("event `{}` {why}", E::TYPE),
        )
    };
    let decoded = wire::decode_payload::<E>(E::VERSION, payload);
    let is_compared = <E::Codec as Codec<E>>::IS_COMPARABLE && !E::LOSSY;
    let read = decoded
        .as_ref()
        .ok()
        .filter(|_| is_compared)
        .and_then(|decoded| encode(decoded).ok());
    if let Some(loss) = E::Codec::find_loss(event, payload, read.as_deref()) {
        let accept = match E::Codec::find_loss(event, payload, None) {
            Some(_) => "",
            None => ". If that is intended, add `lossy = true` to `#[event(..)]`",
        };
        return Err(refuse(format!(
            "would not reach its handlers as it is: {loss}{accept}"
        )));
    }
    decoded.map(drop).map_err(|error| {
        let field = E::Codec::locate_error(event, Some(payload)).map_or_default(|field| format!("{field}; "));
        refuse(format!("would not read back from its own payload, so no consumer could handle it: {field}{error}"))
    })
}

fn check_key(event_type: &str, key: &str) -> Result<(), PublishError> {
    if !is_valid_key(key) {
        return Err(PublishError::new(
            PublishErrorKind::Key,
            format!(
                "the ordering key of event `{event_type}` is not allowed: it must have 1 to {MAX_KEY} bytes and no \
                 control characters, and has {} bytes; return `None` for no key",
                key.len()
            ),
        ));
    }
    Ok(())
}

fn serialise<E: IntegrationEvent>(event: &E, encode: Encode<E>) -> Result<Bytes, PublishError> {
    let payload = encode(event).map_err(|error| {
        let reason = match error.0 {
            CodecFailure::Text(reason) => format!(": {reason}"),
            // The error of a `Serialize` implementation can quote values of the event, which must stay out of logs.
            CodecFailure::Json(_) => {
                E::Codec::locate_error(event, None).map_or_default(|field| format!(": {field}"))
            }
        };
        PublishError::new(
            PublishErrorKind::Payload,
            format!("event `{}` cannot be serialised{reason}", E::TYPE),
        )
    })?;
    Ok(payload.into())
}

#[cfg(test)]
mod tests {
    use std::{borrow::Cow, fmt};

    use serde::{Deserialize, Serialize, de::DeserializeOwned};

    use super::*;
    use crate::{error::numbers_are_buffered_as_maps, message::envelope::Envelope};

    #[derive(Serialize, Deserialize)]
    struct Event {
        key: Option<String>,
        ratio: f64,
        nested: Option<Box<Self>>,
    }

    impl IntegrationEvent for Event {
        type Codec = crate::message::codec::Json;

        const TYPE: &'static str = "test.event";
        const VERSION: u16 = 1;
        const SUBJECT: &'static str = "test.event";

        fn key(&self) -> Option<Cow<'_, str>> {
            self.key.as_deref().map(Cow::Borrowed)
        }
    }

    fn event() -> Event {
        Event {
            key: None,
            ratio: 1.0,
            nested: None,
        }
    }

    fn encoder() -> EventEncoder {
        EventEncoder::new(EncoderSettings {
            max_message_bytes: 10_000,
            ..EncoderSettings::new("svc".to_owned())
        })
    }

    fn kind_of(event: &Event, options: PublishOptions) -> PublishErrorKind {
        encoder()
            .record(event, options, &Provenance::none())
            .unwrap_err()
            .kind()
    }

    #[test]
    fn what_cannot_travel_is_refused() {
        assert_eq!(
            kind_of(
                &Event {
                    ratio: f64::NAN,
                    ..event()
                },
                PublishOptions::new()
            ),
            PublishErrorKind::Payload
        );
        assert_eq!(
            kind_of(
                &Event {
                    key: Some(String::new()),
                    ..event()
                },
                PublishOptions::new()
            ),
            PublishErrorKind::Key
        );
        assert_eq!(
            kind_of(
                &Event {
                    key: Some("k".repeat(256)),
                    ..event()
                },
                PublishOptions::new()
            ),
            PublishErrorKind::Key
        );
        assert_eq!(
            kind_of(&event(), PublishOptions::new().header("Nats-TTL", "1")),
            PublishErrorKind::Header
        );
        assert_eq!(
            kind_of(
                &event(),
                PublishOptions::new().header("a", "x".repeat(20_000))
            ),
            PublishErrorKind::TooLarge
        );
    }

    /// An event of any shape.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(transparent)]
    struct Of<T>(T);

    impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> IntegrationEvent for Of<T> {
        type Codec = crate::message::codec::Json;

        const TYPE: &'static str = "test.shape";
        const VERSION: u16 = 1;
        const SUBJECT: &'static str = "test.shape";
    }

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    struct Numbers {
        signed: i64,
        unsigned: u64,
        float: f64,
        huge: Option<u128>,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Flattened {
        #[serde(flatten)]
        numbers: Numbers,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        Numbers(Numbers),
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Numbers(Numbers),
    }

    /// serde reads flattened and tagged types through a buffer, which has no 128-bit integers. If any crate switches on
    /// `arbitrary_precision` of `serde_json`, that buffer can carry no number at all. `publish` must refuse such
    /// events.
    #[test]
    fn numbers_arrive_exactly_or_are_refused() {
        fn exact<T>(event: T) -> bool
        where
            T: Serialize + DeserializeOwned + fmt::Debug + PartialEq + Send + Sync + 'static,
        {
            let event = Of(event);
            match encoder().record(&event, PublishOptions::new(), &Provenance::none()) {
                Ok(record) => {
                    let read: Of<T> = wire::decode_payload(1, &record.payload).unwrap();
                    assert_eq!(read, event);
                    true
                }
                Err(error) => {
                    assert_eq!(error.kind(), PublishErrorKind::Payload, "{event:?}");
                    false
                }
            }
        }
        for (signed, unsigned, float) in [
            (i64::MIN, u64::MAX, f64::MIN_POSITIVE),
            (i64::MAX, (1 << 53) + 1, f64::MAX),
            (-(1 << 53) - 1, 0, 0.1 + 0.2),
        ] {
            let mut numbers = Numbers {
                signed,
                unsigned,
                float,
                huge: None,
            };
            assert!(exact(numbers.clone()));
            let buffered = [
                exact(Flattened {
                    numbers: numbers.clone(),
                }),
                exact(Tagged::Numbers(numbers.clone())),
                exact(Untagged::Numbers(numbers.clone())),
            ];
            assert_eq!(buffered, [!numbers_are_buffered_as_maps(); 3]);
            numbers.huge = Some(u128::MAX);
            assert!(exact(numbers.clone()));
            exact(Flattened {
                numbers: numbers.clone(),
            });
            exact(Tagged::Numbers(numbers.clone()));
            exact(Untagged::Numbers(numbers));
        }
    }

    #[test]
    fn what_no_consumer_could_read_is_refused() {
        let deep = |levels: usize| {
            (1..levels).fold(event(), |inner, _| Event {
                nested: Some(Box::new(inner)),
                ..event()
            })
        };
        assert!(
            encoder()
                .record(&deep(127), PublishOptions::new(), &Provenance::none())
                .is_ok()
        );
        assert_eq!(
            kind_of(&deep(128), PublishOptions::new()),
            PublishErrorKind::Payload
        );
    }

    #[test]
    fn provenance_is_carried_over_and_can_be_overridden() {
        let message = Envelope {
            correlation_id: "root".into(),
            trace: TraceContext::new(Some("00-a-b-01".into()), None),
            ..Envelope::for_tests(Bytes::new())
        };
        let cause = message.id;
        let provenance = Provenance::new(vec![Arc::new(message)], None);
        let record = encoder()
            .record(&event(), PublishOptions::new(), &provenance)
            .unwrap();
        assert_eq!(
            record.headers,
            format!(
                "ce-source: svc\nce-correlationid: root\nce-causationid: {cause}\nce-traceparent: 00-a-b-01\n"
            )
        );
        let record = encoder()
            .record(
                &event(),
                PublishOptions::new().correlation_id("mine"),
                &provenance,
            )
            .unwrap();
        assert!(record.headers.contains("ce-correlationid: mine\n"));
    }
}
