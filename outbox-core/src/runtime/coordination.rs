//! This module checks that the consumers of a runtime agree about sagas, replies and announcements.

use std::collections::HashMap;

use crate::{
    bus::SagaEvents,
    consumer::{BuiltConsumer, ConsumerError},
    handler::{HandlerInfo, StartsSaga},
    message::subject::{intersection, overlaps},
    store::SagaRows,
};

/// Returns the events that `handlers` take for sagas that have started.
pub(super) fn saga_events<'a>(handlers: impl Iterator<Item = &'a HandlerInfo>) -> SagaEvents {
    let mut events = SagaEvents::default();
    for handler in handlers {
        let saga = handler
            .saga()
            .filter(|saga| saga.starts != StartsSaga::Always);
        if let Some((saga, event_type)) = saga.zip(handler.route.event_type) {
            events.0.entry(saga.name).or_default().insert(event_type);
        }
    }
    events
}

/// A handler in one consumer.
struct PlacedHandler<'a> {
    consumer: &'a str,
    info: &'a HandlerInfo,
    /// The subjects on which the handler gets messages in this consumer.
    subjects: Vec<String>,
}

/// Refuses two handlers in different consumers that get the same message, if only one of them can have an effect.
pub(super) fn check_rivals(consumers: &[&BuiltConsumer]) -> Result<(), ConsumerError> {
    let mut earlier: Vec<PlacedHandler<'_>> = Vec::new();
    for BuiltConsumer { settings, .. } in consumers {
        let placed = Vec::from_iter(settings.handlers.values().map(|handler| {
            let own = handler.info.subject;
            let subjects = settings
                .subjects
                .iter()
                .filter(|subject| overlaps(subject, own));
            PlacedHandler {
                consumer: &settings.name,
                info: &handler.info,
                subjects: subjects.map(|subject| intersection(subject, own)).collect(),
            }
        }));
        for handler in &placed {
            if let Some(why) = earlier.iter().find_map(|other| rivalry(handler, other)) {
                return Err(ConsumerError::new(&settings.name, why));
            }
        }
        earlier.extend(placed);
    }
    Ok(())
}

/// Returns why two handlers cannot be in one runtime, or `None` if they can.
fn rivalry(one: &PlacedHandler<'_>, other: &PlacedHandler<'_>) -> Option<String> {
    let event_type = one.info.route.event_type?;
    let is_shared = |subject: &String| {
        other
            .subjects
            .iter()
            .any(|theirs| overlaps(subject, theirs))
    };
    if other.info.route.event_type != Some(event_type) || !one.subjects.iter().any(is_shared) {
        return None;
    }
    let both = format!(
        "handler `{}`, and handler `{}` of consumer `{}`,",
        one.info.name, other.info.name, other.consumer
    );
    if one.info.replies() && other.info.replies() {
        return Some(format!(
            "{both} both reply to `{event_type}`, and a request has one outcome: let one of them return `()`"
        ));
    }
    // With a function for the key, one message can be for two sagas of one name.
    let saga_by_key = |info: &HandlerInfo| {
        let saga = info.saga().filter(|_| info.saga_key_function().is_none());
        saga.map(|saga| saga.name)
    };
    let saga = saga_by_key(one.info)?;
    (saga_by_key(other.info) == Some(saga) && one.info.name != other.info.name).then(|| {
        format!(
            "{both} both take `{event_type}` for the saga `{saga}`, which sees each message once: join the two functions"
        )
    })
}

/// Refuses two state types with one saga name, because each would read the other's rows.
pub(super) fn check_saga_names(consumers: &[&BuiltConsumer]) -> Result<(), ConsumerError> {
    let mut types = HashMap::new();
    for BuiltConsumer { settings, .. } in consumers {
        for saga in settings
            .handlers
            .values()
            .filter_map(|handler| handler.info.saga())
        {
            let own = (saga.state_type)();
            let first = *types.entry(saga.name).or_insert(own);
            if first != own {
                let why = format!(
                    "the sagas `{first}` and `{own}` both have the name `{}`: change `#[saga(name = ..)]` of the new one",
                    saga.name
                );
                return Err(ConsumerError::new(&settings.name, why));
            }
        }
    }
    Ok(())
}

/// Warns if a handler takes `Dead<E>`, and the runtime handles `E` without announcing its dead letters. That is not
/// refused, because another service can announce them.
pub(super) fn warn_of_missing_announcements(consumers: &[&BuiltConsumer]) {
    let handlers = || {
        consumers.iter().flat_map(|built| {
            let handlers = built.settings.handlers.values();
            handlers.map(|handler| (&built.settings.name, handler))
        })
    };
    for (consumer, silent) in handlers() {
        let Some(event) = silent.info.announced_event else {
            continue;
        };
        let dead_type = event.event_type();
        let is_awaited =
            handlers().any(|(_, other)| other.info.route.event_type == Some(&dead_type));
        let is_announced = handlers().any(|(_, other)| {
            other.info.route.event_type == silent.info.route.event_type
                && other.announcement.is_some()
        });
        if is_awaited && !is_announced {
            tracing::warn!(
                "a handler takes `{dead_type}`, and consumer `{consumer}` does not announce its dead letters: add \
                 `.announce_dead_letters()` to it, unless another consumer announces them"
            );
        }
    }
}

/// Returns the rows of `outbox_saga` that these consumers write.
pub(super) fn saga_rows(consumers: &[&BuiltConsumer]) -> SagaRows {
    let mut rows = SagaRows::default();
    for BuiltConsumer { settings, .. } in consumers {
        for handler in settings.handlers.values() {
            let saga = handler.info.saga();
            rows.sagas
                .extend(saga.map(|saga| (saga.name, saga.can_read)));
            rows.has_requests |= handler.info.stores_replies();
        }
        if !settings.sagas.is_empty() {
            rows.consumers.push(settings.name.to_string());
        }
    }
    rows
}
