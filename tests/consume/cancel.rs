//! Cancels the messages of a [`World`], and reads their status, as an application does.

use outbox::{
    Cancellation,
    job::{JobStatus, MessageState},
};
use outbox_tests::eventually;
use serde::Serialize;

use super::{publish::id, world::World};
use crate::support::shop::DEADLINE;

impl World {
    pub(super) async fn cancel(&self, event: &impl Serialize) {
        let bus = self.real_clock_bus();
        let tx = bus.begin().await.unwrap();
        let result = bus.cancel(&tx, id(event)).await.unwrap();
        assert_eq!(result, Cancellation::Requested);
        tx.commit().await.unwrap();
    }

    /// Returns the status in the consumer `worker`.
    pub(super) async fn status(&self, event: &impl Serialize) -> JobStatus {
        let status = self.bus.status(id(event)).await.unwrap();
        status.of("worker").clone()
    }

    /// Waits for a state, and does not move the clock.
    pub(super) async fn await_state(
        &self,
        event: &impl Serialize,
        state: MessageState,
    ) -> JobStatus {
        eventually(
            &format!("the state {state:?}"),
            DEADLINE,
            async || match self.status(event).await {
                status if status.state == state => Ok(status),
                status => Err(format!("{status:?}")),
            },
        )
        .await
    }
}
