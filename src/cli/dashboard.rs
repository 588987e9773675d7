//! Implements `outbox dashboard`, which serves the dashboard on this computer.

use std::net::{Ipv4Addr, SocketAddr};

use serde_json::json;
use tokio::net::TcpListener;

use super::{
    error::CommandError,
    output::note,
    session::{CommandSession, operator},
};

/// Serves the pages to the operator of this computer until the command is interrupted.
pub(crate) async fn serve(session: &CommandSession<'_>, port: u16) -> Result<(), CommandError> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .await
        .map_err(|error| {
            CommandError::new("io", format!("cannot listen on port {port}: {error}"))
        })?;
    let (pages, link) = crate::dashboard::local(session.admin.clone(), &operator());
    let url = format!("http://{}{link}", listener.local_addr()?);
    session.out.json(&json!({ "url": url }));
    session.out.line(url);
    note("The link works once. Ctrl+C ends the dashboard");
    let service = pages.into_make_service_with_connect_info::<SocketAddr>();
    Ok(axum::serve(listener, service).await?)
}
