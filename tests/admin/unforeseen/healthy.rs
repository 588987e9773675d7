//! Situations in which no action is needed.

use std::time::Duration;

use outbox::{HandlerError, handler, handlers};

use super::scene::{Broker, Scene, order};
use crate::support::shop::OrderPlaced;

pub(super) async fn long_jobs_and_waits_need_nobody(broker: Broker) {
    #[handler(consumer = "reports", timeout = Duration::from_secs(3600))]
    async fn report(_: OrderPlaced) -> Result<(), HandlerError> {
        std::future::pending().await
    }

    #[handler(consumer = "exports")]
    async fn poll(_: OrderPlaced) -> Result<(), HandlerError> {
        Err(HandlerError::unavailable_for(
            "the export still runs",
            Duration::from_secs(2),
        ))
    }

    #[handler(consumer = "letters")]
    async fn send(_: OrderPlaced) -> Result<(), HandlerError> {
        Ok(())
    }

    let scene = Scene::open(broker).await;
    let runtime = scene
        .release(handlers![report].concurrency(1))
        .consumer(handlers![poll]);
    let _jobs =
        scene.start(runtime.consumer(handlers![send].rate_limit(1, Duration::from_secs(3600))));
    for number in 1..=6 {
        order(&scene.producer, number).await;
    }
    for notice in [
        "`reports` is behind",
        "`letters` is behind",
        "`exports` retries 7 messages",
    ] {
        scene.expect_notice(notice).await;
    }
}
