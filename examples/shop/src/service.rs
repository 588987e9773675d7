//! The parts that all services have: a database, NATS, probes, the dashboard and a graceful stop.

use std::{net::SocketAddr, time::Duration};

use anyhow::Context;
use axum::{Json, Router, extract::State, http::StatusCode, routing::get};
use outbox::{
    Bus, JetStream, Running, Runtime, StreamSpec,
    dashboard::{Access, Role, dashboard},
    health::Health,
};
use sea_orm::DatabaseConnection;
use tokio::net::TcpListener;

use crate::database;

#[derive(Debug, clap::Args)]
#[group(id = "service")]
pub struct Settings {
    /// The address of the HTTP server.
    #[arg(long, env)]
    listen: SocketAddr,
    /// The service's own database.
    #[arg(long, env, hide_env_values = true)]
    database_url: String,
    #[arg(long, env, hide_env_values = true)]
    nats_url: String,
    /// Serves the dashboard at /outbox, for operators with this token.
    #[arg(long, env, hide_env_values = true)]
    dashboard_token: Option<String>,
}

#[derive(Debug)]
pub struct Service {
    pub db: DatabaseConnection,
    pub bus: Bus,
    nats: JetStream,
    listener: TcpListener,
    operators: Option<Access>,
}

impl Service {
    /// Connects to the database and to NATS, and creates the tables of outbox.
    pub async fn connect(name: &str, settings: Settings) -> anyhow::Result<Self> {
        let listener = TcpListener::bind(settings.listen)
            .await
            .context(settings.listen)?;
        let operators = settings
            .dashboard_token
            .map(|token| Access::token("admin", &token, Role::Admin));

        let db = database::connect(&settings.database_url).await?;
        let bus = Bus::new(name, db.clone());
        bus.migrate().await?;

        let stream = StreamSpec::new("SHOP", ["shop.>"]).max_age(Duration::from_hours(5 * 24));
        let nats = JetStream::builder()
            .stream(stream)
            .connect(settings.nats_url)
            .await?;
        Ok(Self {
            db,
            bus,
            nats,
            listener,
            operators: operators.transpose()?,
        })
    }

    /// A runtime with the relay. Add the service's consumers to it.
    pub fn runtime(&self) -> Runtime {
        outbox::listen_for_signals();
        self.bus.runtime().broker(self.nats.clone())
    }

    /// Serves `routes` until ctrl-c or SIGTERM. Then the requests finish, and after them the handlers.
    pub async fn serve(self, running: Running, routes: Router) -> anyhow::Result<()> {
        let mut app = Router::new()
            .route("/health/live", get(live))
            .route("/health/ready", get(ready))
            .with_state(running.health())
            .merge(routes);
        if let Some(operators) = self.operators {
            let admin = self.bus.admin().broker(self.nats);
            app = app.nest_service("/outbox", dashboard(admin, operators));
        }
        let server = axum::serve(self.listener, app).with_graceful_shutdown(running.stopping());
        running.serve(server).await?;
        Ok(())
    }
}

/// For a liveness probe: if this fails, restart the process.
async fn live(State(health): State<Health>) -> StatusCode {
    status(health.report().live)
}

/// For a readiness probe: if this fails, send no requests. A service stays ready while the broker is unavailable.
async fn ready(State(health): State<Health>) -> (StatusCode, Json<Vec<String>>) {
    let report = health.report();
    let problems = report.problems.iter().map(ToString::to_string).collect();
    (status(report.ready), Json(problems))
}

#[expect(clippy::fn_params_excessive_bools, reason = "it converts the flag")]
fn status(good: bool) -> StatusCode {
    if good {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    }
}
