//! Reads from a request's headers whether its asker still waits, and builds the failure of a request that no handler gets.
//!
//! The code that cancels or discards a request lacks the request's Rust type, so it has only the message.

use std::time::SystemTime;

use uuid::Uuid;

use super::{
    dead::{DeadMessage, announcement_type},
    headers, percent,
    request::{ANSWERS, DEAD_SUBJECT, IN_REPLY_TO, REPLY_TO, ReturnAddress},
    row::{OutboxRecord, STATED_TENANT},
    taken_request::RequestFailure,
    wire,
    wire_message::WireMessage,
};

#[doc(hidden)]
impl WireMessage {
    /// Returns whether the message is a request of a caller or a saga.
    #[must_use]
    pub fn has_asker(&self) -> bool {
        wire::header(self, &format!("ce-{REPLY_TO}")).is_some_and(|asker| !asker.is_empty())
    }

    /// Returns whether the handler of a dead request answers it. Returns `None` if the consumer had no handler, or if an
    /// older release has stored the letter.
    #[must_use]
    pub fn is_answered_by_handler(&self) -> Option<bool> {
        self.headers.get(ANSWERS)?.parse().ok()
    }

    /// Returns whether the message is a dead or discarded request whose asker has got the failure.
    #[must_use]
    pub fn is_failed_request(&self) -> bool {
        self.has_asker()
            && self.headers.get(wire::ANNOUNCEMENT).is_some()
            && self.is_answered_by_handler() != Some(false)
    }

    /// Records in the headers that `announcement` tells of the message's end.
    pub fn mark_announced(&mut self, announcement: &OutboxRecord) {
        self.headers
            .replace(wire::ANNOUNCEMENT, announcement.id.to_string());
    }

    /// Builds the failure `cancelled`, which `service` sends to the asker of this request. `consumer` is empty if the request
    /// was not published. Returns `None` if no asker waits.
    #[must_use]
    pub fn failure_as_cancelled(&self, service: &str, consumer: &str) -> Option<OutboxRecord> {
        if !self.has_asker() || self.is_failed_request() {
            return None;
        }
        let request = wire::incoming(self, SystemTime::UNIX_EPOCH).ok()?;
        let failure = DeadMessage {
            reason: RequestFailure::CANCELLED.to_owned(),
            ..DeadMessage::of(&request, service, consumer)
        };
        let subject = match request.attribute(DEAD_SUBJECT) {
            Some(subject) => subject.to_owned(),
            // A subject gets the same suffix as a type.
            None => announcement_type(&request.subject),
        };
        let event_type = announcement_type(&request.event_type);
        let payload = serde_json::to_vec(&failure).ok()?;
        let mut record = OutboxRecord::new(Uuid::now_v7(), event_type, subject, payload);
        let address = ReturnAddress::of_request(&request).attribute();
        for (name, value) in [
            (wire::SOURCE, service),
            (wire::CORRELATION_ID, &request.correlation_id),
            (wire::CAUSATION_ID, &request.id.to_string()),
            (&format!("ce-{IN_REPLY_TO}"), &address),
        ] {
            headers::push_line(&mut record.headers, name, &percent::encode(value));
        }
        if let Some(tenant) = request.tenant() {
            headers::push_line(&mut record.headers, STATED_TENANT, &percent::encode(tenant));
        }
        // The asker's layers can need a header such as the tenant, and an operator's tool does not know which ones.
        for (name, value) in request.headers.iter() {
            if headers::check(name, value).is_ok() && !name.eq_ignore_ascii_case(wire::CONTENT_TYPE)
            {
                headers::push_line(&mut record.headers, name, value);
            }
        }
        record.key = request.key;
        Some(record.without_blocking_its_key())
    }
}
