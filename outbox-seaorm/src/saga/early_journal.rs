//! Reads the journal that a build before release 0.1 has written. The saga's next message stores it in today's format.

use std::time::SystemTime;

use outbox_core::serde_time;
use serde::Deserialize;
use uuid::Uuid;

use super::journal::{Deadline, Journal, SagaEffect, SagaMessage};

#[derive(Deserialize)]
struct EarlyJournal {
    /// This list also has the deadlines that were handled.
    deadlines: Vec<Deadline>,
    messages: Vec<EarlyMessage>,
    omitted: u64,
}

#[derive(Deserialize)]
struct EarlyMessage {
    message_id: Uuid,
    event_type: String,
    consumer: String,
    #[serde(with = "serde_time")]
    at: SystemTime,
    step: SagaEffect,
}

pub(super) fn read(json: &[u8]) -> Result<Journal, serde_json::Error> {
    let early: EarlyJournal = serde_json::from_slice(json)?;
    let mut journal = Journal {
        deadlines: early.deadlines,
        omitted: early.omitted,
        ..Journal::default()
    };
    for message in early.messages {
        journal.take_deadline(message.message_id);
        journal.messages.push(SagaMessage {
            message_id: message.message_id,
            event_type: message.event_type,
            consumer: message.consumer,
            at: message.at,
            // `late` has meant a message after the end.
            effect: match message.step {
                SagaEffect::Late => SagaEffect::AfterEnd,
                effect => effect,
            },
            sent: Default::default(),
        });
    }
    Ok(journal)
}
