//! The client of the payment provider.

use axum::{
    body::Body,
    http::{Request, StatusCode},
};
use outbox::HandlerError;
use serde::Deserialize;
use serde_json::json;

use crate::{events::PaymentDue, http::Client};

#[derive(Clone, Debug)]
pub struct Provider {
    url: String,
    client: Client,
}

#[derive(Debug, Deserialize)]
pub struct Charge {
    pub id: i64,
    pub approved: bool,
}

impl Provider {
    #[must_use]
    pub fn new(url: String) -> Self {
        Self {
            url,
            client: Client::default(),
        }
    }

    /// Charges a card once per `key`. A repeated call gets the first answer.
    ///
    /// While the provider is down, the error is `unavailable`. The message then waits, and uses no attempt.
    pub async fn charge(&self, key: &str, due: &PaymentDue) -> Result<Charge, HandlerError> {
        let body = json!({ "reference": due.order_id, "card": due.card, "cents": due.cents });
        let request = Request::post(format!("{}/charges", self.url))
            .header("content-type", "application/json")
            .header("idempotency-key", key)
            .body(Body::from(body.to_string()))?;
        let answer = self
            .client
            .send(request)
            .await
            .map_err(HandlerError::unavailable)?;
        let status = answer.status();
        if status.is_success() {
            return Ok(serde_json::from_slice(answer.body())?);
        }
        let problem = format!("the payment provider answered {status}");
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            Err(HandlerError::unavailable(problem))
        } else {
            Err(HandlerError::reject(problem))
        }
    }
}
