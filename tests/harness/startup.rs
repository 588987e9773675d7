//! Starting a server on a free port and waiting until it answers.

use std::time::Duration;

use tokio::net::TcpStream;

use crate::{Recipe, ServerProcess, eventually, free_port};

/// RabbitMQ needs 6 s of processor time, and shares the processors with all tests.
const STARTUP: Duration = Duration::from_mins(3);

/// Starts a server, on another port whenever it gives up before it answers.
///
/// # Panics
///
/// When the server gives up on five ports; the message holds its log.
pub(crate) async fn start_on_free_port(
    recipe: impl Fn(u16) -> Recipe,
    answers: impl AsyncFn(u16) -> Result<(), String>,
) -> (ServerProcess, u16) {
    let mut log = String::new();
    for _ in 0..5 {
        let port = free_port();
        let process = ServerProcess::spawn(recipe(port));
        if ready(&process, port, &answers).await {
            return (process, port);
        }
        log = process.log_tail();
    }
    panic!("the server does not start; its log ends with:\n{log}");
}

/// Starts a server again on the port it had.
///
/// # Panics
///
/// When it does not answer within three minutes.
pub(crate) async fn restart(
    process: &ServerProcess,
    port: u16,
    answers: impl AsyncFn(u16) -> Result<(), String>,
) {
    eventually("the restarted server answers", STARTUP, async || {
        // A server refuses to start while remains of the killed one hold its resources.
        process.respawn();
        if ready(process, port, &answers).await {
            Ok(())
        } else {
            Err(process.log_tail())
        }
    })
    .await;
}

/// Waits until the server answers; `false` if it ended before.
async fn ready(
    process: &ServerProcess,
    port: u16,
    answers: &impl AsyncFn(u16) -> Result<(), String>,
) -> bool {
    eventually("the server answers", STARTUP, async || {
        if process.exit_status().is_some() {
            return Ok(false);
        }
        let connection = TcpStream::connect(("127.0.0.1", port)).await;
        drop(connection.map_err(|error| format!("{error}; log:\n{}", process.log_tail()))?);
        answers(port).await.map(|()| true)
    })
    .await
}
