//! Reads how many messages the broker has lost for a consumer, and records an operator's acknowledgement.
//!
//! A baseline is an observation of the consumer's messages in the broker. A loss is found by comparing the broker
//! with the last baseline, which `outbox_loss` stores.

use outbox_core::{
    broker::ConsumerProgress,
    internal::{counted, loss},
    store::{Loss, Process, QueueStore, RuntimeStore},
};

use super::{Admin, AdminError, Plan, plan::PlannedLoss};

/// The messages that a consumer has lost: the loss that `outbox_loss` records, and any newer loss that the broker
/// shows.
struct CurrentLoss {
    /// The recorded loss, plus the loss since the last stored observation of the broker.
    total: Loss,
    /// The new observation of the broker, with only the loss since the stored observation. No process has written this
    /// part to the table yet.
    unsaved: Option<Loss>,
}

impl Admin {
    /// Compares the broker with `stored.checkpoint`, the last recorded observation of the broker. Adds the messages
    /// that were lost since then to `stored`. Writes nothing to the database.
    ///
    /// Returns the new observation with only the new loss, or `None` if there is nothing new to record.
    pub(super) async fn update_loss(
        &self,
        stored: &mut Loss,
        progress: &[ConsumerProgress],
        processes: &[Process],
    ) -> Result<Option<Loss>, AdminError> {
        let Some(broker) = self.direct().await? else {
            return Ok(None);
        };
        let name = &stored.consumer;
        let is_read = processes
            .iter()
            .any(|process| process.is_live() && process.consumer(name).is_some());
        let activity = if is_read {
            loss::ReadActivity::Read
        } else {
            loss::ReadActivity::Unread
        };
        let new = loss::observe(&*broker, name, Some(stored), progress, activity).await?;
        if let Some(new) = &new
            && new.reason.is_some()
        {
            stored.count += new.count;
            stored.reason = new.reason.clone();
            stored.at = None;
        }
        if new
            .as_ref()
            .is_some_and(|new| new.repaired.is_some() && new.reason.is_none())
        {
            stored.reason = None;
        }
        Ok(new)
    }

    async fn current_loss(&self, name: &str) -> Result<CurrentLoss, AdminError> {
        let stored = self.store().losses().await?;
        let mut total = stored
            .into_iter()
            .find(|loss| loss.consumer == name)
            .unwrap_or_default();
        let progress = self.store().consumers(&self.broker).await?;
        let processes = self.own_processes().await?;
        let unsaved = self.update_loss(&mut total, &progress, &processes).await?;
        Ok(CurrentLoss { total, unsaved })
    }

    pub(super) async fn plan_acknowledgement(
        &self,
        name: &str,
        plan: &mut Plan,
    ) -> Result<(), AdminError> {
        self.check_broker().await?;
        self.check_consumer(name).await?;
        let Loss { count, reason, .. } = self.current_loss(name).await?.total;
        let Some(reason) = reason else {
            return Err(AdminError::Refused(format!(
                "consumer `{name}` has no loss to acknowledge"
            )));
        };
        plan.loss = PlannedLoss { count, reason };
        plan.subject = match count {
            0 => format!("the loss of consumer {name}"),
            _ => format!(
                "the loss of {} of consumer {name}",
                counted(count, "message")
            ),
        };
        Ok(())
    }

    /// Acknowledges the loss that the plan has shown to the operator.
    pub(super) async fn acknowledge_loss(
        &self,
        name: &str,
        planned: &PlannedLoss,
    ) -> Result<(), AdminError> {
        let store = self.store();
        // The plan can include lost messages that no process has recorded yet. They are recorded first, with a new
        // baseline (the observation of the broker). Otherwise the next comparison with the old baseline would
        // report these messages again.
        let CurrentLoss { total, unsaved } = self.current_loss(name).await?;
        if let Some(unsaved) = unsaved {
            store
                .save_checkpoint(Some(&total.checkpoint), &unsaved)
                .await?;
        }
        Ok(crate::process::loss::acknowledge(store, name, planned.count, &planned.reason).await?)
    }
}
