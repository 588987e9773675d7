//! Defines the options of one published event.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use uuid::Uuid;

use crate::message::{
    envelope::TraceContext,
    request::{IN_REPLY_TO, ReturnAddress},
    taken_request::TakenRequest,
};

/// Options of one published event.
///
/// ```
/// use std::time::Duration;
/// # extern crate outbox_core as outbox;
/// use outbox::PublishOptions;
///
/// let options = PublishOptions::new()
///     .header("user", "ann")
///     .delay(Duration::from_secs(60));
/// # let _ = options;
/// ```
#[derive(Clone, Default)]
#[must_use = "options do nothing until they are passed to `publish_with`"]
pub struct PublishOptions {
    pub(crate) id: Option<Uuid>,
    pub(crate) due: Option<Due>,
    pub(crate) name: Option<String>,
    pub(crate) headers: Vec<(String, String)>,
    /// CloudEvents extensions of outbox itself, with names that lack the prefix `ce-`.
    pub(crate) attributes: Vec<(&'static str, String)>,
    pub(crate) correlation_id: Option<String>,
    pub(crate) trace: Option<TraceContext>,
    /// The service whose caller sends the event as a request.
    pub(crate) caller: Option<String>,
    /// The row of the request that the event answers, if a saga has recorded the request.
    pub(crate) closes: Option<Uuid>,
    /// The tenant of the request that the event answers.
    pub(crate) tenant: Option<String>,
}

/// When a delayed event is published.
#[derive(Debug, Clone, Copy)]
pub enum Due {
    /// This long after its row is written.
    After(Duration),
    /// At this time.
    At(SystemTime),
}

impl Due {
    /// Returns the time from `now` until the event is due.
    #[must_use]
    pub fn delay(self, now: SystemTime) -> Duration {
        match self {
            Self::After(delay) => delay,
            Self::At(time) => time.duration_since(now).unwrap_or_default(),
        }
    }
}

impl PublishOptions {
    /// Creates the default options.
    pub const fn new() -> Self {
        Self {
            id: None,
            due: None,
            name: None,
            headers: Vec::new(),
            attributes: Vec::new(),
            correlation_id: None,
            trace: None,
            caller: None,
            closes: None,
            tenant: None,
        }
    }

    /// The message's id. Default: a new UUIDv7.
    ///
    /// An equal event with the same id is a copy, and has no second effect. Payloads are compared as bytes, so the keys of
    /// JSON maps are sorted. A `HashSet` has another order each time: use `BTreeSet`.
    pub const fn id(mut self, id: Uuid) -> Self {
        self.id = Some(id);
        self
    }

    /// Publishes the event this long after its row is written. The delay is measured by the database's clock.
    ///
    /// The event takes its position in the order of its ordering key when it becomes due. So it is published after the
    /// events of that key that were written during the delay.
    pub const fn delay(mut self, delay: Duration) -> Self {
        self.due = Some(Due::After(delay));
        self
    }

    /// Publishes the event at `time`, or at once if that time has passed. This replaces a [`delay`](Self::delay).
    ///
    /// `publish` converts the time into a delay by this host's clock, or by the clock of a test. So the event is never
    /// early by that clock, even if the database's clock differs.
    pub fn at(mut self, time: impl Into<SystemTime>) -> Self {
        self.due = Some(Due::At(time.into()));
        self
    }

    /// Names a delayed event, so that [`Bus::cancel`](struct.Bus.html#method.cancel) finds it. If a delayed event with
    /// the same name is still waiting, the new event replaces it. Without a delay, the new event cancels the waiting
    /// event and is published at once.
    ///
    /// All types of events in a service share one set of names. A name has 1 to 255 bytes without control characters,
    /// and does not begin with `schedule:`. Operators see the name, but consumers do not. All tenants share the names, so
    /// `publish` fails if another tenant's event has the name.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Adds a header. Names that begin with `Nats-`, `outbox-`, `ce-`, `ce_` or `cloudEvents_` are reserved, in upper or
    /// lower case.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// Sets the correlation id, which all messages with the same original cause share. In a handler, the default is the
    /// correlation id of the handled message. Elsewhere, the default is the event's own id.
    pub fn correlation_id(mut self, id: impl Into<String>) -> Self {
        self.correlation_id = Some(id.into());
        self
    }

    /// The trace context. Default: see [`BusBuilder::trace_context`](struct.BusBuilder.html#method.trace_context).
    pub fn trace(mut self, trace: TraceContext) -> Self {
        self.trace = Some(trace);
        self
    }

    /// Adds one of outbox's own CloudEvents extensions. `name` has only lower-case letters.
    #[doc(hidden)]
    pub fn attribute(mut self, name: &'static str, value: String) -> Self {
        self.attributes.push((name, value));
        self
    }

    /// Marks a request as that of a caller in `service`. The service stores the outcome.
    #[doc(hidden)]
    pub fn asked_by(mut self, service: &str) -> Self {
        self.caller = Some(service.to_owned());
        self
    }

    /// Marks the event as the outcome of a request.
    pub(crate) fn in_reply_to(self, address: &ReturnAddress) -> Self {
        self.attribute(IN_REPLY_TO, address.attribute())
    }

    /// Marks the event as the outcome of a request that an earlier call of a handler can have taken.
    pub(crate) fn answering(mut self, request: &TakenRequest) -> Self {
        self.closes = request.row;
        self.tenant.clone_from(&request.tenant);
        self.in_reply_to(&request.address)
            .correlation_id(&request.correlation_id)
    }
}

impl fmt::Debug for PublishOptions {
    /// Shows no header values: they can be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.headers.iter().map(|(name, _)| name).collect();
        f.debug_struct("PublishOptions")
            .field("id", &self.id)
            .field("due", &self.due)
            .field("headers", &names)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_printed_has_no_header_values() {
        let options = PublishOptions::new()
            .header("token", "hunter2")
            .correlation_id("ann");
        let text = format!("{options:?}");
        assert!(text.contains("token"), "{text}");
        assert!(!text.contains("hunter2") && !text.contains("ann"), "{text}");
    }
}
