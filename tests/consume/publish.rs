//! Puts messages into the broker of a [`World`].

use async_nats::HeaderMap;
use outbox::{Bytes, IntegrationEvent, PublishOptions, relay::Relay};
use outbox_core::broker::{PublishingBroker, WireMessage};
use outbox_tests::Database;
use serde::Serialize;
use uuid::Uuid;

use super::world::World;

impl World {
    /// Makes the broker keep a subject for a consumer that has not started yet. [`World::open`] does so for the jobs of `worker`.
    pub(super) async fn declare(&self, consumer: &str, subject: &str) {
        let keeps_all = self.cell.broker.keeps_all_messages();
        let Some(source) = self.source.as_ref().filter(|_| !keeps_all) else {
            return;
        };
        Box::pin(source.declare(consumer, subject)).await;
        // The numbers of a new queue would begin at the time. From 0, the last number counts the messages that have arrived.
        let queue = format!("outbox_queue WHERE consumer = '{consumer}'");
        if self.count(&queue).await == 0 {
            let past = match self.cell.database {
                Database::Sqlite => "0",
                _ => "'1970-01-02 00:00:00'",
            };
            let sql = format!(
                "INSERT INTO outbox_queue (name, service, consumer, subjects, state, last_seq, delivered_seq, low_seq, low_due_at) \
                 VALUES ('shop.{consumer}', 'shop', '{consumer}', '', 'live', 0, 0, 1, {past})"
            );
            self.run(&sql).await;
        }
    }

    /// Stores events in the broker. An event's id depends only on its content, so an equal event is a copy.
    pub(super) async fn publish<E: IntegrationEvent + Serialize>(&self, events: &[E]) {
        if self.nats.is_some() || self.source.is_some() {
            // Not through a relay: a stream would drop the copies.
            for event in events {
                let is_stored = self.store(message(event)).await;
                assert!(is_stored, "no consumer is declared for {}", E::SUBJECT);
            }
            return;
        }
        let tx = self.bus.begin().await.unwrap();
        for event in events {
            let options = PublishOptions::new().id(id(event));
            self.bus.publish_with(&tx, event, options).await.unwrap();
        }
        tx.commit().await.unwrap();
        let relay = Relay::new(self.bus.clone(), self.bus.broker());
        while self.count("outbox_event").await > 0 {
            relay.dispatch_batch().await.unwrap();
        }
    }

    /// Stores a message as a program without outbox would.
    pub(super) async fn send(
        &self,
        subject: &str,
        headers: &[(&'static str, &str)],
        payload: impl Into<Bytes>,
    ) {
        let headers = headers
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let message = WireMessage {
            id: None,
            subject: subject.to_owned(),
            headers: headers.collect(),
            payload: payload.into(),
        };
        self.store(message).await;
    }

    /// Returns `false` if the broker refuses the message, because no consumer wants its subject.
    pub(super) async fn store(&self, message: WireMessage) -> bool {
        if let Some(source) = &self.source {
            return Box::pin(source.store(message)).await;
        }
        if let Some(nats) = &self.nats {
            let mut headers = HeaderMap::new();
            for (name, value) in message.headers.iter() {
                headers.insert(name, value);
            }
            let (subject, payload) = (message.subject, message.payload);
            let sent = nats
                .jetstream
                .publish_with_headers(subject, headers, payload);
            sent.await.unwrap().await.unwrap();
        } else {
            let publisher = self.bus.broker().publisher().await.unwrap();
            publisher.publish(message).await.unwrap();
        }
        true
    }
}

pub(super) fn id(event: &impl Serialize) -> Uuid {
    Uuid::new_v5(&Uuid::NAMESPACE_OID, &serde_json::to_vec(event).unwrap())
}

/// The CloudEvent of an event.
pub(super) fn message<E: IntegrationEvent + Serialize>(event: &E) -> WireMessage {
    let mut message = WireMessage {
        id: Some(id(event)),
        subject: E::SUBJECT.to_owned(),
        payload: serde_json::to_vec(event).unwrap().into(),
        ..WireMessage::default()
    };
    let headers = &mut message.headers;
    headers.append("ce-specversion", "1.0");
    headers.append("ce-source", "test");
    headers.append("ce-id", id(event).to_string());
    headers.append("ce-type", E::TYPE);
    headers.append("ce-eventversion", E::VERSION.to_string());
    if let Some(key) = serde_json::to_value(event).unwrap()["key"].as_str() {
        headers.append("ce-partitionkey", key.to_owned());
    }
    message
}
