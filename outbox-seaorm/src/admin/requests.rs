//! Fails the requests that an operator takes from the consumer that would have answered them.
//!
//! The first outcome of a request counts. So a failure does no harm if the request has already been answered.

use outbox_core::{
    broker::{DeadLetter, DeadReason, WireMessage},
    store::{ConsumerDescription, Process, RuntimeStore},
    wire,
};

use super::{error::AdminError, handle::Admin, pending::PendingMessage};
use crate::{db::system_transaction::SystemTransaction, outbox::request_failure::CancelledRequest};

/// The most messages that the removal of a consumer reads per queue or durable.
const MAX_READ: usize = 1_000_000;

impl Admin {
    /// Returns the failure that the asker of a dead request gets when the letter is discarded.
    pub(super) async fn failure_of_letter(
        &self,
        letter: &DeadLetter,
    ) -> Result<Option<CancelledRequest>, AdminError> {
        let DeadLetter {
            consumer, message, ..
        } = letter;
        let Some(failure) = self.cancelled(consumer, message) else {
            return Ok(None);
        };
        let answers = match (letter.reason, message.is_answered_by_handler()) {
            // Another consumer is responsible for the request.
            (DeadReason::HandlerMoved | DeadReason::SubjectExcluded, _) => false,
            (_, Some(answers)) => answers,
            (_, None) => self.may_answer(&self.store().processes().await?, consumer, message),
        };
        Ok(answers.then_some(failure))
    }

    /// Fails the requests among `letters`, which are about to be discarded from a backlog, and marks them as announced.
    pub(super) async fn fail_waiting_requests(
        &self,
        letters: &mut [DeadLetter],
    ) -> Result<(), AdminError> {
        let mut failures = Vec::new();
        for letter in letters {
            if let Some(failure) = self.failure_of_letter(letter).await? {
                letter.message.mark_announced(&failure.record);
                failures.push(failure);
            }
        }
        self.publish_failures(&failures).await
    }

    /// Fails the requests that a consumer would have answered, before it is removed. The backlog of an observer has requests
    /// that are being answered elsewhere, so a consumer whose handlers are unknown fails none.
    pub(super) async fn fail_backlog(&self, consumer: &str) -> Result<(), AdminError> {
        let described = self.latest_descriptions().await?.remove(consumer);
        if !described.is_some_and(|it| it.handlers.iter().any(|handler| handler.replies)) {
            return Ok(());
        }
        let processes = self.store().processes().await?;
        let mut failures = Vec::new();
        let visit = |message: PendingMessage, _| {
            let request = message
                .head
                .filter(|head| head.has_asker() && self.may_answer(&processes, consumer, head));
            failures.extend(request.and_then(|request| self.cancelled(consumer, &request)));
        };
        self.visit_backlog(Some(consumer), MAX_READ, visit).await?;
        self.publish_failures(&failures).await
    }

    fn cancelled(&self, consumer: &str, request: &WireMessage) -> Option<CancelledRequest> {
        CancelledRequest::of_message(self.store(), self.bus.target(), consumer, request)
    }

    /// Returns `false` if the processes of the database show that `consumer` only observes the request, or that another
    /// consumer answers it.
    fn may_answer(&self, processes: &[Process], consumer: &str, request: &WireMessage) -> bool {
        let event_type = wire::event_type(request);
        let replies = |described: &ConsumerDescription| {
            let handler = described.handler(&event_type, &request.subject)?;
            let receives = described.receives(&event_type, &request.subject);
            receives.then_some(handler.replies)
        };
        let mut own_replies = None;
        for process in processes {
            for described in &process.description.consumers {
                let is_own = process.service == self.bus.service() && described.name == consumer;
                match replies(described) {
                    Some(true) if !is_own => return false,
                    found if is_own => own_replies = own_replies.max(found),
                    _ => {}
                }
            }
        }
        own_replies != Some(false)
    }

    async fn publish_failures(&self, failures: &[CancelledRequest]) -> Result<(), AdminError> {
        let store = self.store();
        for page in failures.chunks(128) {
            let tx = SystemTransaction::begin(store, "fail cancelled requests").await?;
            for failure in page {
                failure.publish(store, tx.connection()?).await?;
            }
            tx.commit().await?;
        }
        Ok(())
    }
}
