//! Gives the application the statements of an event, for a transaction that outbox cannot use.

use super::{Bus, Provenance, PublishOptions};
use crate::{
    error::{PublishError, PublishErrorKind},
    message::event::IntegrationEvent,
    store::{OutboxRecord, SqlStatement, Store},
    wake::unread::CommitKind,
};

impl<S: Store> Bus<S> {
    /// Returns the statements that publish `event`: one INSERT per target.
    pub fn statements<E: IntegrationEvent>(
        &self,
        event: &E,
        options: PublishOptions,
    ) -> Result<Vec<SqlStatement>, PublishError> {
        self.statements_of(&self.encoder().record(
            event,
            options,
            &Provenance::current().for_statements(),
        )?)
    }

    /// Returns the statements that write an encoded event.
    pub(crate) fn statements_of(
        &self,
        record: &OutboxRecord,
    ) -> Result<Vec<SqlStatement>, PublishError> {
        // In both cases, outbox must read rows in the transaction before it knows what to write.
        let obstacle = match (&record.name, &record.tracking) {
            (Some(_), _) => {
                Some("has a name, so it must replace an earlier event: remove the name")
            }
            (_, Some(_)) => {
                Some("is the request of a saga: call `cx.publish` with the handler's `tx`")
            }
            (None, None) => None,
        };
        if let Some(obstacle) = obstacle {
            let message = format!(
                "event `{}` cannot be a statement, because it {obstacle}",
                record.event_type
            );
            return Err(PublishError::new(PublishErrorKind::Options, message));
        }
        let failed = |error| PublishError::store(&record.event_type, error);
        self.check_service().map_err(failed)?;
        let outboxes = self.outboxes_of(&record.subject).map_err(failed)?;
        let targets: Vec<&str> = outboxes.iter().map(|outbox| &*outbox.target).collect();
        let statements = self
            .store()
            .insert_statements(&targets, record)
            .map_err(failed)?;
        if record.delay.is_none() {
            for outbox in outboxes {
                outbox
                    .signal
                    .record_write([record.id].into_iter(), CommitKind::Silent);
            }
        }
        Ok(statements)
    }
}
