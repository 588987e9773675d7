//! All that the service says about tenants.

use axum::{extract::Request, http::StatusCode, middleware::Next, response::Response};
use outbox::{AnyTransaction, BusBuilder, middleware::Caller, with_tenant};
use sea_orm::{ConnectionTrait, DbErr, raw_sql};

/// A real service takes the tenant from a verified token.
pub(crate) async fn authenticate(request: Request, next: Next) -> Result<Response, StatusCode> {
    let header = request.headers().get("x-tenant");
    let tenant = header.and_then(|it| it.to_str().ok().filter(|it| !it.is_empty()));
    let tenant = tenant.ok_or(StatusCode::UNAUTHORIZED)?.to_owned();
    Ok(with_tenant(tenant, || next.run(request)).await)
}

async fn set_tenant(tx: &AnyTransaction, caller: &Caller) -> Result<(), DbErr> {
    let tenant = caller.tenant();
    let sql = raw_sql!(Postgres, "SELECT set_config('app.tenant', {tenant}, true)");
    tx.execute_raw(sql).await.map(drop)
}

pub(crate) fn configure(bus: BusBuilder) -> BusBuilder {
    bus.prepare_transactions(set_tenant)
        .before_publish(|event| Ok(event.tenant().map(drop).ok_or("it has no tenant")?))
}
