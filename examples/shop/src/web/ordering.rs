//! The client of ordering's API.

use anyhow::ensure;
use axum::{
    body::Body,
    extract::{Request, State},
    http::StatusCode,
    response::Response,
};
use serde::Deserialize;

use crate::{
    events::Status,
    http::{Client, Failure},
};

#[derive(Clone)]
pub(super) struct Ordering {
    url: String,
    client: Client,
}

#[derive(Deserialize)]
struct Order {
    status: Status,
}

impl Ordering {
    pub(super) fn new(url: String) -> Self {
        Self {
            url,
            client: Client::default(),
        }
    }

    /// The current status of an order, or `None` if there is no such order.
    pub(super) async fn status(&self, id: i64) -> anyhow::Result<Option<Status>> {
        let request = Request::get(format!("{}/orders/{id}", self.url)).body(Body::empty())?;
        let answer = self.client.send(request).await?;
        if answer.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        ensure!(
            answer.status().is_success(),
            "ordering answered {}",
            answer.status()
        );
        Ok(Some(serde_json::from_slice::<Order>(answer.body())?.status))
    }
}

/// Passes a request of the page on to ordering.
pub(super) async fn forward(
    State(ordering): State<Ordering>,
    mut request: Request,
) -> Result<Response, Failure> {
    *request.uri_mut() = format!("{}{}", ordering.url, request.uri().path()).parse()?;
    Ok(ordering.client.send(request).await?.map(Body::from))
}
