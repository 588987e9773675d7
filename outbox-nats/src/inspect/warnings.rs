//! Finds the settings of a stream that endanger events.

use outbox_core::broker::{BrokerError, BrokerErrorKind};
use serde_json::Value;

use crate::api::JsonSettings;

/// Fails for a stream that never confirms a published message, because the relay cannot work with such a stream.
pub(crate) fn check_confirms(name: &str, settings: &JsonSettings) -> Result<(), BrokerError> {
    if is_set(settings, "no_ack") {
        return Err(configuration(format!(
            "stream `{name}` has `no_ack` set, so it never confirms a published message; set `no_ack` to false"
        )));
    }
    Ok(())
}

fn is_set(settings: &JsonSettings, field: &str) -> bool {
    settings.get(field).and_then(Value::as_bool) == Some(true)
}

/// A setting by which a stream can lose events that are not handled yet.
pub(crate) struct LossySetting {
    pub(crate) field: &'static str,
    pub(crate) text: String,
}

/// Describes each way in which a stream with these settings can lose events that are not handled yet.
pub(crate) fn losses(name: &str, settings: &JsonSettings) -> Vec<LossySetting> {
    let text = |field: &str| {
        settings
            .get(field)
            .and_then(Value::as_str)
            .unwrap_or_default()
    };
    let number = |field: &str| {
        settings
            .get(field)
            .and_then(Value::as_i64)
            .unwrap_or_default()
    };
    let mut losses = Vec::new();
    let mut add = |field, text| losses.push(LossySetting { field, text });
    let limited = ["max_msgs", "max_bytes"]
        .into_iter()
        .find(|field| number(field) > 0);
    if let (Some(limit), "old") = (limited, text("discard")) {
        add(
            "discard",
            format!(
                "stream `{name}` drops its oldest messages, handled or not, when `{limit}` is reached; with `discard: new` \
             further events would wait in the outbox instead"
            ),
        );
    }
    // Unlike the other limits, `max_msgs_per_subject` drops old messages even with `discard: new`.
    let refuses = text("discard") == "new" && is_set(settings, "discard_new_per_subject");
    if number("max_msgs_per_subject") > 0 && !refuses {
        add(
            "max_msgs_per_subject",
            format!(
                "stream `{name}` drops the oldest message of a subject, handled or not, when `max_msgs_per_subject` is \
             reached; with `discard: new` and `discard_new_per_subject` further events would wait in the outbox instead"
            ),
        );
    }
    if text("storage") == "memory" {
        add(
            "storage",
            format!(
                "stream `{name}` is kept in memory: a restart of the server loses its messages"
            ),
        );
    }
    if text("retention") == "interest" {
        add(
            "retention",
            format!(
                "stream `{name}` keeps a message only for consumers that exist when it is published"
            ),
        );
    }
    losses
}

/// Describes the [`losses`], and the settings that only the relay's kept events make up for.
pub(crate) fn warnings(name: &str, settings: &JsonSettings) -> Vec<String> {
    let mut warnings = Vec::from_iter(
        losses(name, settings)
            .into_iter()
            .map(|setting| setting.text),
    );
    // `AsyncPersistMode` in the server's `stream.go`.
    if settings
        .get("persist_mode")
        .is_some_and(|mode| mode == "async")
    {
        warnings.push(format!(
            "stream `{name}` has `persist_mode: async`, so a crash of the server can lose confirmed messages. A relay repairs \
             that within its `keep_confirmed`, and other publishers do not"
        ));
    }
    warnings
}

fn configuration(message: String) -> BrokerError {
    BrokerError::new(BrokerErrorKind::Configuration, message)
}
