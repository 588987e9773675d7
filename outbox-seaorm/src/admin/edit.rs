//! Replaces the payload or the headers of a dead letter.

use outbox_core::{Headers, internal::one_line, media_type, wire};
use serde_json::Value;

use super::{
    error::AdminError, handle::Admin, matcher::tenant_of, plan::PlannedMessage, sql,
    summary::LoadedMessage,
};
use crate::{
    db::system_transaction::SystemTransaction,
    dead_letter::{replay::schedule, resolve},
    queue::message,
};

impl Admin {
    /// Replaces the payload and starts the replay, in one transaction. Returns `false`, and changes nothing, if the
    /// dead letter has changed its state since the plan was made.
    pub(super) async fn edit(
        &self,
        message: &PlannedMessage,
        old: &LoadedMessage,
        payload: Option<&[u8]>,
        changes: &[(String, Option<String>)],
        entry: i64,
    ) -> Result<bool, AdminError> {
        let store = self.store();
        let payload = payload.unwrap_or(old.payload());
        let headers = self.edited_headers(old, changes).await?;
        let Some(replay) = self.replay_statement(message, entry, None) else {
            return Ok(false);
        };
        let tx = SystemTransaction::begin(store, "edit a dead letter").await?;
        if tx.execute(replay).await? == 0 {
            tx.rollback().await;
            return Ok(false);
        }
        let statements = match old {
            LoadedMessage::Event(row) => {
                // The row of a dead event can have lines that are no headers, which only a change of the headers removes.
                let lines = if changes.is_empty() {
                    row.row.headers.clone()
                } else {
                    message::lines(&headers)
                };
                sql::changes::edit(store, row.id, payload, &lines, entry)
            }
            LoadedMessage::Letter(number, _) => {
                resolve::edit(store, *number, payload, &headers, entry)
            }
        };
        for statement in statements {
            tx.execute(statement).await?;
        }
        tx.commit().await?;
        if let Some(consumer) = &message.consumer {
            schedule::notify(store, consumer);
        }
        Ok(true)
    }

    /// Returns the headers of `old` after `changes`. Refuses a reserved name, and an invalid value.
    pub(super) async fn edited_headers(
        &self,
        old: &LoadedMessage,
        changes: &[(String, Option<String>)],
    ) -> Result<Headers, AdminError> {
        let mut headers = match old {
            LoadedMessage::Event(held) => message::headers(&held.row.headers),
            LoadedMessage::Letter(_, letter) => letter.message.headers.clone(),
        };
        for (name, value) in changes {
            let set = headers.set_checked(name, value.as_deref());
            set.map_err(|error| AdminError::Refused(error.to_string()))?;
            let consumers = self.latest_descriptions().await?;
            let tenant_name = consumers
                .values()
                .next()
                .map_or(&**self.bus.0.tenant_name(), |consumer| {
                    consumer.tenant_name()
                });
            if name.eq_ignore_ascii_case(tenant_name) {
                let summary = old.summary();
                let consumer = summary.consumer.as_deref();
                let subject = &summary.subject;
                if tenant_of(
                    &consumers,
                    consumer,
                    summary.event_type.as_deref().unwrap_or_default(),
                    subject,
                    &Headers::new(),
                )
                .is_some()
                {
                    let text = "the tenant of this message is a field of its subject, which no header changes";
                    return Err(AdminError::Refused(text.to_owned()));
                }
                wire::state_tenant(
                    &mut headers,
                    value.as_deref().filter(|tenant| !tenant.is_empty()),
                );
            }
        }
        Ok(headers)
    }
}

/// Refuses an edit that replaces a JSON payload with invalid JSON. Returns warnings about fields that the new payload
/// lacks or has with another type, or a warning that the payload's format cannot be checked.
pub(super) fn check_edit(old: &LoadedMessage, new: &[u8]) -> Result<Vec<String>, AdminError> {
    if new.trim_ascii().is_empty() {
        return Err(AdminError::Refused("the new payload is empty".to_owned()));
    }
    if let Some(other) = old.content_type().filter(|content_type| {
        !media_type::is_same(content_type, media_type::JSON) && !content_type.starts_with("text/")
    }) {
        return Ok(vec![format!(
            "The content type stays `{other}`. outbox cannot check that the new payload has this format."
        )]);
    }
    let is_declared = old
        .content_type()
        .is_some_and(|it| media_type::is_same(&it, media_type::JSON));
    let old = serde_json::from_slice::<Value>(old.payload()).ok();
    if old.is_none() && !is_declared {
        return Ok(Vec::new());
    }
    if str::from_utf8(new).is_err() {
        return Err(AdminError::Refused(
            "the new payload is not saved as UTF-8".to_owned(),
        ));
    }
    let new = serde_json::from_slice::<Value>(new).map_err(|error| {
        let line = error.line();
        let column = error.column();
        AdminError::Refused(format!(
            "the new payload is not JSON: see line {line}, column {column}"
        ))
    })?;
    let mut warnings = Vec::new();
    if let Some(old) = old {
        compare("$", &old, &new, &mut warnings);
    }
    Ok(warnings)
}

/// Adds a warning for each field below `path` that `new` lacks, or that has another JSON type in `new`.
fn compare(path: &str, old: &Value, new: &Value, warnings: &mut Vec<String>) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            for (name, old) in old {
                let path = format!("{path}.{}", one_line(name, 80));
                match new.get(name) {
                    Some(new) => compare(&path, old, new, warnings),
                    None => warnings.push(format!("The new payload has no `{path}`.")),
                }
            }
        }
        _ if kind(old) != kind(new) => {
            warnings.push(format!(
                "`{path}` was {}, and is {} now.",
                kind(old),
                kind(new)
            ));
        }
        _ => {}
    }
}

const fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "an array",
        Value::Object(_) => "an object",
    }
}
