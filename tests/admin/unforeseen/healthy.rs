//! Situations in which no action is needed.

use std::time::Duration;

use outbox::{Consumer, HandlerError, handler, handlers};

use super::fixture::{Broker, Fixture, order};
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

    let fixture = Fixture::open(broker).await;
    // These consumers take the subject of another program, but none of its handlers.
    let independent = |consumer: Consumer| consumer.independent_of("shipping");
    let letters = handlers![send].rate_limit(1, Duration::from_secs(3600));
    let runtime = fixture
        .release(independent(handlers![report].concurrency(1)))
        .consumer(independent(handlers![poll]))
        .consumer(independent(letters));
    let _jobs = fixture.start(runtime);
    for number in 1..=6 {
        order(&fixture.producer, number).await;
    }
    for notice in [
        "`reports` is behind",
        "`letters` is behind",
        "`exports` retries 7 messages",
    ] {
        fixture.expect_notice(notice).await;
    }
}
