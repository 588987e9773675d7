//! Asks for the backlog of a durable, and notices meanwhile that the durable was changed.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use outbox_core::broker::{BrokerError, BrokerErrorKind, ConsumerBacklog};

use crate::{
    api::Api,
    durable::{backfill_state::BackfillState, position::DurablePosition, spec::Durable},
};

/// Set when a consumer has to subscribe again. Its next pull returns this error.
pub(crate) type ResubscribeSignal = Arc<OnceLock<(BrokerErrorKind, String)>>;

/// Does not borrow the subscription, so that pulling goes on meanwhile.
#[derive(Debug, Clone)]
pub(crate) struct BacklogQuery {
    pub(super) api: Api,
    pub(crate) durable: Durable,
    pub(super) position: DurablePosition,
    pub(super) resubscribe: ResubscribeSignal,
}

impl BacklogQuery {
    pub(crate) async fn ask(self) -> Result<ConsumerBacklog, BrokerError> {
        let Self {
            api,
            durable,
            position,
            resubscribe,
        } = &self;
        let info = api.consumer(&durable.stream, &durable.name).await;
        let info = info
            .map_err(|error| error.while_doing(format_args!("ask for the backlog of {durable}")))?;
        if let Err(error) = durable.check_owner(&info, true) {
            resubscribe.get_or_init(|| (error.kind(), error.to_string()));
            return Err(error);
        }
        if let Some(filter) = durable.missing_filter(&info) {
            let message = format!("{durable} no longer has the filter `{filter}`");
            resubscribe.get_or_init(|| (BrokerErrorKind::Other, message));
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

    /// Whether the durable had a pending backfill at its last answer.
    pub(crate) fn needed_backfill(&self) -> bool {
        let settings = self.position.settings();
        settings.is_some_and(|settings| BackfillState::read(&settings).is_pending())
    }
}
