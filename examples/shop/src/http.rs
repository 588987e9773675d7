//! An HTTP client, and the error of a request.

use std::time::Duration;

use anyhow::Context;
use axum::{
    body::{Body, Bytes, to_bytes},
    extract::Request,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use hyper_util::{
    client::legacy::{self, connect::HttpConnector},
    rt::TokioExecutor,
};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_BODY: usize = 1 << 20;

/// A client for plain HTTP. For HTTPS, use a crate such as `reqwest`.
#[derive(Clone, Debug)]
pub struct Client(legacy::Client<HttpConnector, Body>);

impl Default for Client {
    fn default() -> Self {
        Self(legacy::Client::builder(TokioExecutor::new()).build_http())
    }
}

impl Client {
    /// Sends a request, and reads the whole answer.
    pub async fn send(&self, request: Request) -> anyhow::Result<axum::http::Response<Bytes>> {
        let answer = timeout(TIMEOUT, async {
            let (head, body) = self.0.request(request).await?.into_parts();
            let body = to_bytes(Body::new(body), MAX_BODY).await?;
            Ok(axum::http::Response::from_parts(head, body))
        });
        answer.await.context("no answer in time")?
    }
}

/// An error of a request: logged, and answered with 500.
#[derive(Debug)]
pub struct Failure(anyhow::Error);

impl<E: Into<anyhow::Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        tracing::error!("a request failed: {:#}", self.0);
        StatusCode::INTERNAL_SERVER_ERROR.into_response()
    }
}
