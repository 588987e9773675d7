//! A dashboard for operators, which you mount in an axum service.
//!
//! ```no_run
//! use outbox::{
//!     Bus, BoxError,
//!     dashboard::{Access, Role, dashboard},
//! };
//!
//! # async fn serve(bus: Bus) -> Result<(), BoxError> {
//! let access = Access::token("ann", &std::env::var("DASHBOARD_TOKEN")?, Role::Admin)?;
//! let admin = bus.admin(); // with NATS: bus.admin().broker(jetstream.clone())
//! let app = axum::Router::new().nest_service("/outbox", dashboard(admin, access));
//! let listener = tokio::net::TcpListener::bind("127.0.0.1:8080").await?;
//! axum::serve(listener, app).await?;
//! # Ok(()) }
//! ```
//!
//! Only the operators of the [`Access`] can enter. Signing in needs HTTPS, except on `localhost`. Behind a proxy, set
//! [`Access::public_url`].

mod auth;
mod changes;
mod components;
mod document;
mod filter;
mod frame;
mod pages;
mod paging;
mod state;
mod text;
mod urls;

use std::sync::Arc;

use axum::{
    Router,
    extract::DefaultBodyLimit,
    http::header::CONTENT_TYPE,
    middleware,
    routing::{get, post},
};
use uuid::Uuid;

use self::{
    auth::{Authenticator, sign_in},
    state::AppState,
};
use crate::admin::Admin;

pub use self::auth::{Access, AccessError, Operator, Role};

/// The largest body of a request, in bytes, except for the form of a change.
const MAX_FORM_BYTES: usize = 64 << 10;
/// The largest form of a change, in bytes. Such a form can contain a payload, or thousands of ids.
const MAX_CHANGE_BYTES: usize = 16 << 20;

/// Creates the pages. Mount them with [`Router::nest_service`]. With [`Router::nest`], axum would not answer an address
/// with a trailing slash, such as `/outbox/`.
pub fn dashboard(admin: Admin, access: Access) -> Router {
    router(admin.clone(), Authenticator::new(access, admin))
}

/// Creates the pages for one operator with [`Role::Admin`], to serve on the loopback interface. Also returns the path
/// and query of a sign-in link that works once.
///
/// The pages are below a secret path, and the session cookie is limited to that path. Browsers send a cookie to every
/// port of a host, so another local server could otherwise receive the cookie.
pub fn local(admin: Admin, operator: &str) -> (Router, String) {
    let secret = Uuid::new_v4().simple().to_string();
    let code = Uuid::new_v4().simple().to_string();
    let operator = Operator {
        name: operator.to_owned(),
        role: Role::Admin,
    };
    let pages = router(admin, Authenticator::local(operator, &code));
    (
        Router::new().nest_service(&format!("/{secret}"), pages),
        format!("/{secret}/sign-in?code={code}"),
    )
}

fn router(admin: Admin, auth: Authenticator) -> Router {
    let auth = Arc::new(auth);
    let file = |content_type: &'static str, text: &'static str| {
        get(move || async move { ([(CONTENT_TYPE, content_type)], text) })
    };
    let change_limit = DefaultBodyLimit::max(MAX_CHANGE_BYTES);
    let pages = Router::new();
    #[cfg(feature = "sagas")]
    let pages = pages
        .route("/sagas", get(pages::sagas::get))
        .route("/saga", get(pages::saga::get))
        .route("/saga-state", post(pages::saga::post));
    pages
        .route("/", get(pages::overview::get))
        .route("/dead-letters", get(pages::causes::get))
        .route("/dead-letter-list", get(pages::dead_letters::get))
        .route("/discarded", get(pages::discarded::get))
        .route("/replay", get(pages::replay::get))
        .route("/messages", get(pages::messages::get))
        .route("/message", get(pages::message::get))
        .route("/consumers", get(pages::consumers::get))
        .route("/consumer", get(pages::consumer::get))
        .route("/processes", get(pages::processes::get))
        .route("/audit-log", get(pages::audit_log::get))
        .route("/payload", post(pages::payload::post))
        .route("/plan", post(changes::plan).layer(change_limit))
        .route("/apply", post(changes::apply).layer(change_limit))
        .with_state(Arc::new(AppState { admin }))
        .route(
            "/sign-in",
            post(sign_in::with_token).get(sign_in::with_link),
        )
        .route("/sign-out", post(sign_in::sign_out))
        .route("/style.css", file("text/css", include_str!("style.css")))
        .route("/live.js", file("text/javascript", include_str!("live.js")))
        .route(
            "/outbox.svg",
            file("image/svg+xml", include_str!("outbox.svg")),
        )
        .layer(DefaultBodyLimit::max(MAX_FORM_BYTES))
        .layer(middleware::from_fn_with_state(
            Arc::clone(&auth),
            auth::protect,
        ))
        .with_state(auth)
}
