//! Web serves the customer's page. Several instances run, and a browser can be connected to any of them.

mod live;
mod ordering;

use axum::{
    Router,
    response::Html,
    routing::{get, post},
};
use futures_util::FutureExt;
use outbox::handlers;
use tokio::sync::broadcast;

use self::ordering::{Ordering, forward};
use crate::service::{self, Service};

#[derive(Debug, clap::Args)]
pub struct Settings {
    #[command(flatten)]
    service: service::Settings,
    /// The address of ordering, such as `http://127.0.0.1:3002`.
    #[arg(long, env)]
    ordering_url: String,
}

pub async fn run(settings: Settings) -> anyhow::Result<()> {
    let service = Service::connect("web", settings.service).await?;
    let changes = broadcast::Sender::new(1024);
    // Instances usually share the messages of a consumer. Here each needs all of them.
    let push = handlers![live::push].on_every_instance();
    let running = service
        .runtime()
        .state(changes.clone())
        .consumer(push)
        .start()
        .await?;

    let ordering = Ordering::new(settings.ordering_url);
    let live = live::Live {
        changes,
        ordering: ordering.clone(),
        stopping: running.stopping().boxed().shared(),
    };
    let routes = Router::new()
        .route("/", get(Html(include_str!("page.html"))))
        .route("/orders", post(forward))
        .route("/checkout", post(forward))
        .route("/orders/{id}/cancel", post(forward))
        .route("/orders/{id}/status", get(live::watch).with_state(live))
        .with_state(ordering);
    service.serve(running, routes).await
}
