//! A small shop: it takes orders, and three consumers ship them, bill them and make them searchable.

#![allow(missing_docs, reason = "an example, not a library")]

pub mod billing;
pub mod entities;
pub mod events;
pub mod http;
pub mod orders;
pub mod payments;
pub mod search;
pub mod shipping;

use anyhow::anyhow;
use outbox::{Broker, Runtime, handlers};
use sea_orm::{Database, DatabaseConnection};

/// Connects to the database. The error does not contain the URL.
pub async fn connect(url: &str) -> anyhow::Result<DatabaseConnection> {
    Database::connect(url).await.map_err(|error| {
        // SeaORM quotes a malformed URL, with its password.
        let quoted = format!("'{url}'");
        anyhow!(error.to_string().replace(&quoted, "in DATABASE_URL"))
    })
}

/// Adds the shop's consumers to a runtime. The tests run the same ones.
pub fn with_consumers<B: Broker>(runtime: Runtime<B>) -> Runtime<B> {
    runtime
        .consumer(handlers![shipping::create_shipment])
        .consumer(handlers![billing::charge_customer])
        .consumer(handlers![search::index_order, search::index_shipment])
}
