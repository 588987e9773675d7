//! Stock knows the products. It reserves the pieces of an order, and releases them if the order is not paid.

pub mod handlers;
pub mod product;
pub mod reservation;

use axum::{Json, Router, extract::State, routing::get};
use sea_orm::{DatabaseConnection, EntityTrait, QueryOrder};

use crate::{
    http::Failure,
    service::{Service, Settings},
};

pub async fn run(settings: Settings) -> anyhow::Result<()> {
    let service = Service::connect("stock", settings).await?;
    product::create_catalog(&service.db).await?;
    let running = service
        .runtime()
        .consumer(handlers::consumer())
        .start()
        .await?;
    let routes = Router::new()
        .route("/products", get(list))
        .with_state(service.db.clone());
    service.serve(running, routes).await
}

async fn list(State(db): State<DatabaseConnection>) -> Result<Json<Vec<product::Model>>, Failure> {
    let products = product::Entity::find().order_by_asc(product::Column::Name);
    Ok(Json(products.all(&db).await?))
}
