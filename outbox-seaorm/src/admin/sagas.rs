//! Lists the open sagas, shows one saga, and erases its state. Also forgets requests without an outcome.

use bytes::Bytes;
use outbox_core::{
    internal::{counted, one_line},
    store::{OpenSagas, RuntimeStore},
};
use std::time::Duration;

use super::{AuditState, error::AdminError, handle::Admin, plan::Plan, saga_ref::SagaRef};
use crate::saga::{
    overdue,
    read::{self, SagaDetails, SagaSummary, StoredSaga},
    retention,
};
use crate::{
    job::{
        MessageState,
        records::{MessageCopy, MessageIds, Records},
    },
    outbox::held,
};

#[cfg_attr(docsrs, doc(cfg(feature = "sagas")))]
impl Admin {
    /// Returns `false` if the database has no table of sagas. Only the program `outbox` can meet such a database.
    #[doc(hidden)]
    #[must_use]
    pub fn has_sagas(&self) -> bool {
        self.store().tables().has_sagas
    }

    /// Counts the open sagas by name, up to 10,000 each, with the age of the oldest.
    pub async fn saga_counts(&self) -> Result<Vec<OpenSagas>, AdminError> {
        Ok(self.store().open_sagas().await?)
    }

    /// Lists up to `limit` open sagas, the oldest first. With a `name`, only the sagas of that name.
    pub async fn open_sagas(
        &self,
        name: Option<&str>,
        limit: u32,
    ) -> Result<Vec<SagaSummary>, AdminError> {
        if !self.has_sagas() {
            return Ok(Vec::new());
        }
        let mut sagas = read::oldest_open(self.store(), name, limit).await?;
        self.set_deadline_states(&mut sagas).await?;
        Ok(sagas)
    }

    /// A saga's journal does not learn of an operator's changes to its deadlines.
    async fn set_deadline_states(&self, sagas: &mut [SagaSummary]) -> Result<(), AdminError> {
        let deadlines = Vec::from_iter(sagas.iter_mut().flat_map(|saga| &mut saga.deadlines));
        let ids = Vec::from_iter(deadlines.iter().map(|deadline| deadline.message_id));
        let due_times = held::due_times(self.store(), &ids).await?;
        let others = ids.into_iter().filter(|id| !due_times.contains_key(id));
        let records = Records::read(
            self.store(),
            others.map(|id| MessageIds { id, log_id: None }).collect(),
            None,
        )
        .await?;
        for deadline in deadlines {
            let id = deadline.message_id;
            deadline.state = Some(if let Some(due_at) = due_times.get(&id) {
                deadline.due_at = *due_at;
                MessageState::Scheduled
            } else {
                // The saga has not handled the deadline, so it is on its way unless a record says otherwise.
                let state_in = |consumer| {
                    records.state(
                        MessageCopy {
                            id,
                            consumer,
                            subject: None,
                        },
                        MessageState::Unknown,
                    )
                };
                let consumers = records
                    .consumers(id, None)
                    .into_iter()
                    .map(Some)
                    .chain([None]);
                consumers
                    .map(state_in)
                    .filter(|state| *state < MessageState::Handled)
                    .min()
                    .unwrap_or(MessageState::Waiting)
            });
        }
        Ok(())
    }

    /// Returns an open or ended saga with its messages, and without its state. Returns `None` if the saga has not
    /// started, or was pruned.
    pub async fn saga(&self, saga: &SagaRef) -> Result<Option<SagaDetails>, AdminError> {
        let Some(stored) = self.find_saga(saga).await? else {
            return Ok(None);
        };
        let mut details = stored.with_related_rows(self.store()).await?;
        self.set_deadline_states(std::slice::from_mut(&mut details.summary))
            .await?;
        Ok(Some(details))
    }

    /// Returns the state of a saga as JSON, or `None` if the saga does not exist or was erased. The state can contain
    /// personal data, so the audit log records that `operator` has read it.
    pub async fn saga_state(
        &self,
        saga: &SagaRef,
        operator: &str,
    ) -> Result<Option<Bytes>, AdminError> {
        let Some(state) = self.find_saga(saga).await?.and_then(|stored| stored.state) else {
            return Ok(None);
        };
        let store = self.store();
        let entry = store
            .start_entry(operator, "open", &saga.to_string(), "")
            .await?;
        store
            .finish_entry(entry, AuditState::Done, "state read")
            .await?;
        Ok(Some(state))
    }

    async fn find_saga(&self, saga: &SagaRef) -> Result<Option<StoredSaga>, AdminError> {
        if !self.has_sagas() {
            return Ok(None);
        }
        Ok(read::find(self.store(), &saga.name, &saga.key).await?)
    }

    pub(super) async fn plan_saga_erasure(
        &self,
        saga: &SagaRef,
        plan: &mut Plan,
    ) -> Result<(), AdminError> {
        let details = self.saga(saga).await?.ok_or_else(|| missing(saga))?;
        plan.subject = saga.to_string();
        if details.summary.ended_at.is_none() {
            plan.warnings.push(
                "The saga is open. It ends without a compensation, and its deadlines are cancelled.".to_owned(),
            );
        }
        if details.unanswered_requests > 0 {
            let requests = counted(details.unanswered_requests, "request");
            plan.warnings.push(format!(
                "It has not answered {requests}, whose askers get a failure."
            ));
        }
        plan.warnings.push(
            "A later start begins a new saga. The replies to its steps are late, and its other messages become dead letters, \
             which block the key."
                .to_owned(),
        );
        plan.warnings.push(
            "Its key and the ids of its messages stay until the saga is pruned. The audit log keeps the key.".to_owned(),
        );
        Ok(())
    }

    pub(super) async fn plan_forgetting(
        &self,
        event_type: &str,
        plan: &mut Plan,
    ) -> Result<(), AdminError> {
        let mut unanswered = Vec::new();
        if self.has_sagas() {
            unanswered = overdue::requests(self.store(), Duration::ZERO).await?;
        }
        unanswered.retain(|requests| requests.event_type == event_type);
        plan.subject = format!("each unanswered request {}", one_line(event_type, 200));
        let Some(requests) = unanswered.first() else {
            return Err(AdminError::Refused(format!(
                "no caller waits for a request `{}`: check the type",
                one_line(event_type, 200)
            )));
        };
        plan.warnings.push(format!(
            "This deletes the record of {}. Their callers then read that the request is not known.",
            read::capped_count(requests.count(), "request")
        ));
        plan.warnings.push(
            "The requests are not cancelled. A consumer that is deployed later can still handle them.".to_owned(),
        );
        Ok(())
    }

    pub(super) async fn erase_saga(&self, saga: &SagaRef) -> Result<(), AdminError> {
        let existed = retention::erase(&self.bus, &saga.name, &saga.key).await?;
        existed.then_some(()).ok_or_else(|| missing(saga))
    }
}

fn missing(saga: &SagaRef) -> AdminError {
    AdminError::Refused(format!(
        "{saga} has not started, or was pruned: check its name and its key"
    ))
}
