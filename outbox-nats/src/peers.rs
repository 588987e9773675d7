//! Carries the questions and answers with which a service's processes find out whether they have one database.
//!
//! No stream stores these subjects. An answer does not go to the question's reply subject, so that a process needs no
//! permission outside its service's subjects, and cannot be made to publish elsewhere.

use std::{future::ready, sync::Arc, time::Duration};

use async_nats::{StatusCode, Subscriber};
use futures_util::{StreamExt, stream::BoxStream};
use outbox_core::broker::{BrokerError, PeerAnswer, Peers, async_trait};
use uuid::Uuid;

use crate::{api::Api, connection::NatsConnection, namespace::Namespace};

const DENIAL_POLL: Duration = Duration::from_millis(20);

pub(crate) struct NatsPeers {
    pub(crate) api: Api,
    pub(crate) namespace: Namespace,
    pub(crate) service: String,
}

/// Returns the start of all subjects of a service's processes.
pub(crate) fn prefix(namespace: &Namespace, service: &str) -> String {
    format!("$OUTBOX.{}", namespace.name(service))
}

impl NatsPeers {
    /// Leaf nodes pass messages between JetStream domains, in which one name is two services.
    fn subject(&self, last: &str) -> String {
        let domain = self.api.domain();
        format!(
            "{}.{}.{last}",
            prefix(&self.namespace, &self.service),
            domain.as_deref().unwrap_or("_")
        )
    }
}

async fn subscribe(
    connection: &NatsConnection,
    subject: String,
) -> Result<Subscriber, BrokerError> {
    let subscribed = connection.nats.subscribe(subject).await;
    subscribed.map_err(|error| {
        BrokerError::unavailable("the connection to NATS has ended").with_source(error)
    })
}

#[async_trait]
impl Peers for NatsPeers {
    async fn ask(&self, value: Uuid) -> Result<BoxStream<'static, PeerAnswer>, BrokerError> {
        let unreachable = BrokerError::unavailable("NATS cannot be reached");
        let connection = match self.api.client.first_attempt().await {
            Ok(connection) => connection,
            Err(error) => return Err(unreachable.with_source(BrokerError::from(&*error))),
        };
        // Behind a broken link, no process would seem to listen.
        if let Err(error) = self.api.account().await
            && !error.is_denied()
        {
            return Err(unreachable.with_source(error.while_doing("use JetStream")));
        }
        let question = self.subject("ask");
        let reply = self.subject(&value.simple().to_string());
        let answers = subscribe(&connection, reply.clone()).await?;
        let sending = connection.publish(
            question.as_str().into(),
            Some(reply.clone()),
            value.to_string().into(),
            self.api.timeout,
        );
        sending
            .await
            .map_err(|error| unreachable.with_source(error))?;
        let denied = async move {
            while connection
                .denial(&question)
                .or_else(|| connection.denial(&reply))
                .is_none()
            {
                tokio::time::sleep(DENIAL_POLL).await;
            }
        };
        let answers = answers
            .take_while(|message| ready(message.status != Some(StatusCode::NO_RESPONDERS)))
            .filter_map(|message| ready(serde_json::from_slice(&message.payload).ok()));
        Ok(answers.take_until(denied).boxed())
    }

    async fn questions(&self) -> Result<BoxStream<'static, Uuid>, BrokerError> {
        let client = self.api.client.clone();
        let connection: Arc<NatsConnection> = client.connected().await?;
        let questions = subscribe(&connection, self.subject("ask")).await?;
        let values =
            questions.filter_map(|message| ready(Uuid::try_parse_ascii(&message.payload).ok()));
        let number = connection.number;
        Ok(values
            .take_until(async move { client.lost(number).await })
            .boxed())
    }

    async fn answer(&self, value: Uuid, answer: &PeerAnswer) {
        if let Some(connection) = self.api.client.current()
            && let Ok(payload) = serde_json::to_vec(answer)
        {
            let reply = self.subject(&value.simple().to_string());
            let _ = connection
                .publish(reply.into(), None, payload.into(), self.api.timeout)
                .await;
        }
    }
}
