//! The HTTP API.

use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::{get, post},
};
use metrics_exporter_prometheus::PrometheusHandle;
use outbox::{Bus, health::Health};
use sea_orm::{DatabaseConnection, EntityTrait};

use crate::orders;

pub fn router(
    db: DatabaseConnection,
    bus: Bus,
    health: Health,
    metrics: PrometheusHandle,
) -> Router {
    let (live, ready) = (health.clone(), health);
    let live = async move || status(live.report().live);
    let ready = async move || status(ready.report().ready);
    Router::new()
        .route("/orders", post(place_order).with_state(bus))
        .route("/orders/{id}", get(show_order).with_state(db))
        .route("/health/live", get(live))
        .route("/health/ready", get(ready))
        .route("/metrics", get(async move || metrics.render()))
}

fn status(good: bool) -> StatusCode {
    if good {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    }
}

async fn place_order(
    State(bus): State<Bus>,
    item: String,
) -> Result<(StatusCode, Json<i64>), Failure> {
    Ok((StatusCode::CREATED, Json(orders::place(&bus, item).await?)))
}

async fn show_order(
    State(db): State<DatabaseConnection>,
    Path(id): Path<i64>,
) -> Result<Response, Failure> {
    let order = orders::Entity::find_by_id(id).one(&db).await?;
    Ok(match order {
        Some(order) if order.shipped => "shipped".into_response(),
        Some(_) => "placed".into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    })
}

/// An error is logged, and answered with 500.
struct Failure(anyhow::Error);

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
