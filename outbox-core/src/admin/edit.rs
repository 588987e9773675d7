//! Replaces the payload of a dead letter.

use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use uuid::Uuid;

use super::{error::AdminError, handle::Admin, summary::Stored};
use crate::{
    broker::{Broker, DeadLetterBroker, DeadLetterId},
    message::media_type,
    store::{AdminStore, HeldChange, OrderedStore},
    telemetry::one_line,
};

impl<S: AdminStore + OrderedStore, B: Broker> Admin<S, B> {
    /// Refuses an edit that cannot work. Returns warnings about fields that the new payload lacks or has with another type.
    pub(super) async fn check_edit(
        &self,
        old: &Stored,
        new: &[u8],
    ) -> Result<Vec<String>, AdminError> {
        if let Stored::Letter(number, _) = old
            && self.broker.blocks_its_key(*number).await?
        {
            return Err(AdminError::Refused(
                "later messages of its key wait for this dead letter, so its payload cannot be changed: release it first, \
                 or discard it and publish a corrected event"
                    .to_owned(),
            ));
        }
        if let Some(other) = old
            .content_type()
            .filter(|it| !media_type::is_same(it, media_type::JSON) && !it.starts_with("text/"))
        {
            return Ok(vec![format!(
                "The content type stays `{other}`. outbox cannot check that the new payload has this format."
            )]);
        }
        let Ok(old) = serde_json::from_slice::<Value>(old.payload()) else {
            return Ok(Vec::new());
        };
        let new = serde_json::from_slice::<Value>(new).map_err(|error| {
            let (line, column) = (error.line(), error.column());
            AdminError::Refused(format!(
                "the new payload is not JSON: see line {line}, column {column}"
            ))
        })?;
        let mut warnings = Vec::new();
        compare("$", &old, &new, &mut warnings);
        Ok(warnings)
    }

    /// Returns the dead letter's new id. If the broker fails in between, the old dead letter can stay beside the new one.
    pub(super) async fn edit(
        &self,
        old: Stored,
        payload: Bytes,
    ) -> Result<Option<DeadLetterId>, AdminError> {
        match old {
            Stored::Event(row) => {
                let edited = self
                    .store()
                    .change_held(row.id, &HeldChange::Edit(payload))
                    .await?;
                Ok(edited.then_some(DeadLetterId::Outbox(row.id)))
            }
            Stored::Letter(number, mut letter) => {
                // Another time makes it another dead letter.
                let [.., high, low] = *Uuid::new_v5(&Uuid::NAMESPACE_OID, &payload).as_bytes();
                let moved = u64::from(u16::from_be_bytes([high, low])) + 1;
                letter.origin.stored_at += Duration::from_micros(moved);
                letter.message.payload = payload;
                let edited = self.broker.dead_letter(&letter).await?;
                self.broker.discard(number).await?;
                Ok(Some(DeadLetterId::Consumer(edited)))
            }
        }
    }
}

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
