//! The example with row-level security, from its routes to its handler.

use axum::{
    body::{Body, to_bytes},
    http::{Request, StatusCode},
};
use outbox_tests::{Database, connect, eventually, unique};
use sea_orm::ConnectionTrait;
use tower::ServiceExt;

use crate::support::shop::DEADLINE;

#[path = "../../examples/tenants/src/service.rs"]
mod service;
#[path = "../../examples/tenants/src/tenant.rs"]
mod tenant;

#[tokio::test(flavor = "multi_thread")]
async fn each_tenant_of_the_example_sees_only_its_invoices() {
    let db = Database::Postgres.fresh().await;
    let role = unique("shop");
    let sql = format!("CREATE ROLE {role} LOGIN; GRANT ALL ON SCHEMA public TO {role}");
    db.connection.execute_unprepared(&sql).await.unwrap();
    let url = db.url.replace("postgres@", &format!("{role}@"));
    let own = connect(&url, 2).await.unwrap();
    let (routes, running) = service::start(own).await.unwrap();
    let call = async |method: &str, path: &str, tenant: &str| {
        let request = Request::builder().method(method).uri(path);
        let request = request.header("x-tenant", tenant).body(Body::empty());
        let response = routes.clone().oneshot(request.unwrap()).await.unwrap();
        let status = response.status();
        (status, to_bytes(response.into_body(), 999).await.unwrap())
    };
    for (tenant, path) in [
        ("acme", "/orders/7"),
        ("globex", "/orders/7"),
        ("globex", "/orders/8"),
    ] {
        assert_eq!(call("POST", path, tenant).await.0, StatusCode::OK);
    }
    assert_eq!(
        call("POST", "/orders/9", "").await.0,
        StatusCode::UNAUTHORIZED
    );
    eventually("the invoices", DEADLINE, async || {
        call("GET", "/invoices", "acme").await.1 == "[7]\n"
            && call("GET", "/invoices", "globex").await.1 == "[7, 8]\n"
    })
    .await;
    running.stop().await.unwrap();

    let error = service::start(db.connection.clone()).await.unwrap_err();
    assert!(error.to_string().contains("no superuser"), "{error}");
}
