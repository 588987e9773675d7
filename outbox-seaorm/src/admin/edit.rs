//! Replaces the payload of a dead letter.

use outbox_core::{error::StoreError, internal::one_line, media_type};
use serde_json::Value;

use super::{error::AdminError, handle::Admin, plan::PlannedMessage, sql, summary::LoadedMessage};
use crate::{
    db::system_transaction::SystemTransaction,
    dead_letter::{replay::schedule, resolve},
};

impl Admin {
    /// Replaces the payload and starts the replay, in one transaction. Returns `false`, and changes nothing, if the
    /// dead letter has changed its state since the plan was made.
    pub(super) async fn edit(
        &self,
        message: &PlannedMessage,
        old: &LoadedMessage,
        payload: &[u8],
        entry: i64,
    ) -> Result<bool, StoreError> {
        let store = self.store();
        let Some(replay) = self.replay_statement(message, entry, None) else {
            return Ok(false);
        };
        let tx = SystemTransaction::begin(store, "edit a dead letter").await?;
        if tx.execute(replay).await? == 0 {
            tx.rollback().await;
            return Ok(false);
        }
        let statements = match old {
            LoadedMessage::Event(row) => sql::changes::edit(store, row.id, payload, entry),
            LoadedMessage::Letter(number, _) => resolve::edit(store, *number, payload, entry),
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
}

/// Refuses an edit that replaces a JSON payload with invalid JSON. Returns warnings about fields that the new payload
/// lacks or has with another type, or a warning that the payload's format cannot be checked.
pub(super) fn check_edit(old: &LoadedMessage, new: &[u8]) -> Result<Vec<String>, AdminError> {
    if let Some(other) = old.content_type().filter(|content_type| {
        !media_type::is_same(content_type, media_type::JSON) && !content_type.starts_with("text/")
    }) {
        return Ok(vec![format!(
            "The content type stays `{other}`. outbox cannot check that the new payload has this format."
        )]);
    }
    let Ok(old) = serde_json::from_slice::<Value>(old.payload()) else {
        return Ok(Vec::new());
    };
    let new = serde_json::from_slice::<Value>(new).map_err(|error| {
        let line = error.line();
        let column = error.column();
        AdminError::Refused(format!(
            "the new payload is not JSON: see line {line}, column {column}"
        ))
    })?;
    let mut warnings = Vec::new();
    compare("$", &old, &new, &mut warnings);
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
