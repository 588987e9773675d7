//! Reads the backlog of a durable. The same response shows whether another process has changed the durable.

use std::time::Duration;

use outbox_core::broker::{BrokerError, BrokerErrorKind, ConsumerBacklog};
use time::OffsetDateTime;
use uuid::Uuid;

use super::resubscribe::ResubscribeSignal;
use crate::{
    api::{Api, ConsumerInfo, server_time},
    durable::{
        backfill_state::BackfillState,
        position::{DurablePosition, was_created_at},
        recorded::rewind_of,
        spec::Durable,
        twin::{self, has_had_twin},
    },
    scope::MissingOwner,
};

/// A query for a durable's backlog. It does not borrow the subscription, so pulls can continue while it runs.
#[derive(Debug, Clone)]
pub(crate) struct BacklogQuery {
    pub(super) api: Api,
    pub(crate) durable: Durable,
    pub(super) position: DurablePosition,
    pub(super) resubscribe: ResubscribeSignal,
    pub(super) opened: DurableIdentity,
    /// An ordered consumer compares the backlog with the messages that it has received, so both must be of one durable.
    pub(crate) refuses_replacement: bool,
}

/// Tells a durable from a later one with its name.
#[derive(Debug, Clone, Copy)]
pub(super) struct DurableIdentity {
    created: OffsetDateTime,
    rewind: Option<Uuid>,
}

impl DurableIdentity {
    pub(super) fn of(info: &ConsumerInfo) -> Self {
        Self {
            created: server_time(&info.created),
            rewind: rewind_of(&info.config),
        }
    }

    fn is_replaced_by(self, info: &ConsumerInfo) -> bool {
        !was_created_at(info, self.created) || rewind_of(&info.config) != self.rewind
    }
}

impl BacklogQuery {
    /// Reads the backlog from the server, and updates the known position. If this installation no longer owns the
    /// durable, or a needed filter is gone, the next pull is made to fail, so that the consumer subscribes again.
    pub(crate) async fn run(self) -> Result<ConsumerBacklog, BrokerError> {
        let Self {
            api,
            durable,
            position,
            resubscribe,
            opened,
            refuses_replacement,
        } = &self;
        let info = api
            .consumer(&durable.stream, &durable.name)
            .await
            .map_err(|error| error.while_doing(format_args!("ask for the backlog of {durable}")))?;
        if let Err(error) = durable.check_owner(&info, MissingOwner::Refuse) {
            resubscribe.raise(error.kind(), error.to_string());
            return Err(error);
        }
        if has_had_twin(&info.config) {
            let refusal = twin::refusal(&durable.stream, &durable.name);
            resubscribe.raise(refusal.kind(), refusal.to_string());
            return Err(refusal);
        }
        if *refuses_replacement && opened.is_replaced_by(&info) {
            let message = resubscribe.raise(
                BrokerErrorKind::Other,
                format!("{durable} was created again"),
            );
            return Err(BrokerError::new(BrokerErrorKind::Other, message));
        }
        if let Some(filter) = durable.missing_filter(&info) {
            let message = format!("{durable} no longer has the filter `{filter}`");
            resubscribe.raise(BrokerErrorKind::Other, message);
        }
        position.update(&info);
        let mut backlog = ConsumerBacklog::default();
        backlog.pending = info.num_pending;
        backlog.ack_pending = info.num_ack_pending;
        backlog.needs_backfill = BackfillState::read(&info.config).is_pending();
        backlog.paused_for = info
            .paused
            .then(|| Duration::from_nanos(info.pause_remaining));
        Ok(backlog)
    }

    /// Returns whether the durable had a pending backfill when its settings were last read.
    pub(crate) fn needed_backfill(&self) -> bool {
        let settings = self.position.settings();
        settings.is_some_and(|settings| BackfillState::read(&settings).is_pending())
    }
}
