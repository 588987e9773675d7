//! Orders and their invoices. No statement names a tenant: the policies of the tables do that.

use axum::{
    Router,
    extract::{Path, State},
    http::StatusCode,
    middleware::from_fn,
    routing::{get, post},
};
use outbox::{BoxError, Bus, HandlerError, IntegrationEvent, Running, handler, handlers};
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction, raw_sql};
use serde::{Deserialize, Serialize};

use super::tenant;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed")]
struct OrderPlaced {
    number: i64,
}

#[handler(consumer = "billing")]
async fn bill(order: OrderPlaced, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    let number = order.number;
    let insert = raw_sql!(Postgres, "INSERT INTO invoices (number) VALUES ({number})");
    tx.execute_raw(insert).await?;
    Ok(())
}

async fn place_order(bus: &Bus, number: i64) -> Result<(), BoxError> {
    let tx = bus.begin().await?;
    let insert = raw_sql!(Postgres, "INSERT INTO orders (number) VALUES ({number})");
    tx.execute_raw(insert).await?;
    bus.publish(&tx, &OrderPlaced { number }).await?;
    Ok(tx.commit().await?)
}

async fn list_invoices(bus: &Bus) -> Result<String, BoxError> {
    let tx = bus.begin().await?;
    let select = raw_sql!(Postgres, "SELECT number FROM invoices ORDER BY number");
    let rows = tx.query_all_raw(select).await?;
    let numbers = rows.iter().map(|row| row.try_get_by_index::<i64>(0));
    Ok(format!("{:?}\n", numbers.collect::<Result<Vec<_>, _>>()?))
}

fn respond<T>(result: Result<T, BoxError>) -> Result<T, (StatusCode, String)> {
    result.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

async fn create_tables(db: &DatabaseConnection) -> Result<(), BoxError> {
    // After its first transaction, a connection has an empty text as the setting.
    let current = "NULLIF(current_setting('app.tenant', true), '')";
    for table in ["orders", "invoices"] {
        let sql = format!(
            "CREATE TABLE IF NOT EXISTS {table} (tenant TEXT DEFAULT {current}, number BIGINT, PRIMARY KEY (tenant, number));
             ALTER TABLE {table} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
             DROP POLICY IF EXISTS own ON {table};
             CREATE POLICY own ON {table} USING (tenant = {current})"
        );
        db.execute_unprepared(&sql).await?;
    }
    let exempt = "SELECT WHERE NOT row_security_active('orders')";
    if db.execute_unprepared(exempt).await?.rows_affected() > 0 {
        return Err(
            "row-level security does not apply to this role: use one that is no superuser".into(),
        );
    }
    Ok(())
}

pub(crate) async fn start(db: DatabaseConnection) -> Result<(Router, Running), BoxError> {
    create_tables(&db).await?;
    let bus = tenant::configure(Bus::builder("shop", db)).build();
    bus.migrate().await?;
    let running = bus.runtime().consumer(handlers![bill]).start().await?;

    let order = async |State(bus), Path(number)| respond(place_order(&bus, number).await);
    let invoices = async |State(bus)| respond(list_invoices(&bus).await);
    let routes = Router::new()
        .route("/orders/{number}", post(order))
        .route("/invoices", get(invoices))
        .layer(from_fn(tenant::authenticate));
    Ok((routes.with_state(bus), running))
}
