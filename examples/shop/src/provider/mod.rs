//! A fake payment provider, in place of another company's API. It does not use outbox.

pub mod charge;

use std::{net::SocketAddr, time::Duration};

use anyhow::Context;
use axum::{
    Json, Router,
    extract::State,
    http::{HeaderMap, StatusCode},
    response::{IntoResponse, Response},
    routing::get,
};
use sea_orm::{
    ColumnTrait, DatabaseConnection, EntityTrait, ExprTrait, NotSet, QueryFilter, QuerySelect, Set,
    sea_query::{Expr, OnConflict},
};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    time::sleep,
};

use self::charge::{Column, Entity};
use crate::{database, http::Failure};

/// The time between a charge and its answer. A crash in this time loses the answer, but not the charge.
const LATENCY: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub struct Settings {
    /// The address of the HTTP server.
    #[arg(long, env)]
    listen: SocketAddr,
    /// The provider's own database.
    #[arg(long, env, hide_env_values = true)]
    database_url: String,
}

#[derive(Deserialize)]
struct NewCharge {
    reference: i64,
    card: String,
    cents: i64,
}

pub async fn run(settings: Settings) -> anyhow::Result<()> {
    let db = database::connect(&settings.database_url).await?;
    database::create_table(&db, Entity).await?;
    let app = Router::new()
        .route("/charges", get(count).post(create))
        .with_state(db);
    let listener = TcpListener::bind(settings.listen)
        .await
        .context(settings.listen)?;
    let mut terminate = signal(SignalKind::terminate())?;
    let stop = async move {
        terminate.recv().await;
    };
    Ok(axum::serve(listener, app)
        .with_graceful_shutdown(stop)
        .await?)
}

/// Charges a card once per idempotency key. The card `expired` is declined.
async fn create(
    State(db): State<DatabaseConnection>,
    headers: HeaderMap,
    Json(new): Json<NewCharge>,
) -> Result<Response, Failure> {
    let Some(key) = headers.get("idempotency-key") else {
        return Ok((StatusCode::BAD_REQUEST, "send an Idempotency-Key").into_response());
    };
    let charge = charge::ActiveModel {
        id: NotSet,
        idempotency_key: Set(key.to_str()?.to_owned()),
        reference: Set(new.reference),
        cents: Set(new.cents),
        approved: Set(new.card != "expired"),
        requests: Set(1),
    };
    let repeated = OnConflict::column(Column::IdempotencyKey)
        .value(
            Column::Requests,
            Expr::col((Entity, Column::Requests)).add(1),
        )
        .to_owned();
    let charge = Entity::insert(charge)
        .on_conflict(repeated)
        .exec_with_returning(&db)
        .await?;
    sleep(LATENCY).await;
    Ok(Json(charge).into_response())
}

/// How many approved charges there are, and how many requests asked for them.
async fn count(State(db): State<DatabaseConnection>) -> Result<Json<Value>, Failure> {
    let approved = Entity::find().filter(Column::Approved.eq(true));
    let requests: Vec<i32> = approved
        .select_only()
        .column(Column::Requests)
        .into_tuple()
        .all(&db)
        .await?;
    Ok(Json(
        json!({ "charges": requests.len(), "requests": requests.iter().sum::<i32>() }),
    ))
}
