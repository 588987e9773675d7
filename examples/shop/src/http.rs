//! The HTTP API.

use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::get,
};
use outbox::{Bus, health::Health};
use sea_orm::{
    ColumnTrait, DatabaseConnection, EntityTrait, PaginatorTrait, QueryFilter, QuerySelect,
};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::{
    entities::{order, payment, search_entry, shipment},
    orders::{NewOrder, place_order},
};

#[derive(Clone)]
struct App {
    db: DatabaseConnection,
    bus: Bus,
    health: Health,
}

pub fn router(db: DatabaseConnection, bus: Bus, health: Health) -> Router {
    Router::new()
        .route("/orders", get(show_totals).post(create_order))
        .route("/orders/{id}", get(show_order))
        .route("/health/live", get(live))
        .route("/health/ready", get(ready))
        .with_state(App { db, bus, health })
}

async fn create_order(
    State(app): State<App>,
    Json(order): Json<NewOrder>,
) -> Result<(StatusCode, Json<Value>), Failure> {
    let id = place_order(&app.bus, order).await?;
    Ok((StatusCode::CREATED, Json(json!({ "id": id }))))
}

/// An order, with what the consumers have done for it.
async fn show_order(State(app): State<App>, Path(id): Path<Uuid>) -> Result<Json<Value>, Failure> {
    let shipments = shipment::Entity::find().filter(shipment::Column::OrderId.eq(id));
    let payments = payment::Entity::find().filter(payment::Column::OrderId.eq(id));
    Ok(Json(json!({
        "order": order::Entity::find_by_id(id).one(&app.db).await?,
        "shipments": shipments.all(&app.db).await?,
        "payments": payments.all(&app.db).await?,
        "search": search_entry::Entity::find_by_id(id).one(&app.db).await?,
    })))
}

/// Each order is shipped and paid once if all numbers are equal.
async fn show_totals(State(app): State<App>) -> Result<Json<Value>, Failure> {
    let shipped = shipment::Entity::find()
        .select_only()
        .column(shipment::Column::OrderId);
    let paid = payment::Entity::find()
        .select_only()
        .column(payment::Column::OrderId);
    Ok(Json(json!({
        "orders": order::Entity::find().count(&app.db).await?,
        "shipped": shipped.distinct().count(&app.db).await?,
        "shipments": shipment::Entity::find().count(&app.db).await?,
        "paid": paid.distinct().count(&app.db).await?,
        "payments": payment::Entity::find().count(&app.db).await?,
    })))
}

/// For a liveness probe: if this fails, restart the process.
async fn live(State(app): State<App>) -> StatusCode {
    status(app.health.report().live)
}

/// For a readiness probe: if this fails, send no requests. The shop stays ready while the broker is away.
async fn ready(State(app): State<App>) -> (StatusCode, Json<Value>) {
    let report = app.health.report();
    let waiting = report.backlog.map(|backlog| backlog.pending);
    let problems: Vec<_> = report.problems.iter().map(ToString::to_string).collect();
    let body = json!({ "problems": problems, "waiting_events": waiting });
    (status(report.ready), Json(body))
}

fn status(good: bool) -> StatusCode {
    if good {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    }
}

/// An error of a request: logged, and answered with 500.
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
