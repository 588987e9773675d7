//! A service whose tenants share one PostgreSQL database, with row-level security.
//!
//! ```text
//! createuser --pwprompt shop && createdb --owner shop shop
//! DATABASE_URL=postgres://shop:PASSWORD@localhost/shop cargo run -p outbox-example-tenants
//!
//! curl -X POST -H 'x-tenant: acme' localhost:3000/orders/7
//! curl -H 'x-tenant: acme' localhost:3000/invoices     # [7]
//! curl -H 'x-tenant: globex' localhost:3000/invoices   # []
//! ```

mod service;
mod tenant;

use outbox::BoxError;
use sea_orm::Database;
use tokio::net::TcpListener;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let url = std::env::var("DATABASE_URL").map_err(|_| "set DATABASE_URL")?;
    let (routes, running) = service::start(Database::connect(url).await?).await?;
    let listener = TcpListener::bind("127.0.0.1:3000").await?;
    println!("listening on {}", listener.local_addr()?);
    axum::serve(listener, routes).await?;
    running.stop().await?;
    Ok(())
}
