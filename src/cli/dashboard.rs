//! `outbox dashboard`.

use std::net::{Ipv4Addr, SocketAddr};

use serde_json::json;
use tokio::net::TcpListener;

use super::{
    error::Error,
    output::note,
    session::{Session, operator},
};

/// Serves the pages to the operator of this computer until the command is interrupted.
pub(crate) async fn serve(session: &Session<'_>, port: u16) -> Result<(), Error> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let listener = listener
        .map_err(|error| Error::new("io", format!("cannot listen on port {port}: {error}")))?;
    let (pages, link) = crate::dashboard::local(session.admin.clone(), &operator());
    let url = format!("http://{}{link}", listener.local_addr()?);
    session.out.json(&json!({ "url": url }));
    session.out.line(url);
    note("The link works once. Ctrl+C ends the dashboard");
    let pages = pages.into_make_service_with_connect_info::<SocketAddr>();
    Ok(axum::serve(listener, pages).await?)
}
