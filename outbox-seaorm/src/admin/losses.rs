//! Reads how many messages the broker has lost for a consumer, and records an operator's acknowledgement.

use outbox_core::{
    broker::ConsumerProgress,
    internal::{counted, loss},
    store::{Loss, Process, QueueStore, RuntimeStore},
};

use super::{Admin, AdminError, Plan, plan::PlannedLoss};

/// The loss of a consumer, according to both the table and the broker.
struct CurrentLoss {
    /// The stored loss plus the loss since its checkpoint.
    total: Loss,
    /// The new checkpoint with the loss since the stored checkpoint. No process has stored this part yet.
    unsaved: Option<Loss>,
}

impl Admin {
    /// Adds to `stored` the loss that the broker shows since the stored checkpoint. Returns the new checkpoint with
    /// only that new loss. Writes nothing to the database.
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
        let checkpoint = Some(&*stored.checkpoint);
        let is_read = processes
            .iter()
            .any(|process| process.is_live() && process.consumer(name).is_some());
        let activity = if is_read {
            loss::ReadActivity::Read
        } else {
            loss::ReadActivity::Unread
        };
        let new = loss::observe(&*broker, name, checkpoint, progress, activity).await?;
        if let Some(new) = &new
            && new.reason.is_some()
        {
            stored.count += new.count;
            stored.reason = new.reason.clone();
            stored.at = None;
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
        // A part of the planned loss can be newer than the stored checkpoint. That part is stored first, because the
        // next observation would otherwise report it again.
        let CurrentLoss { total, unsaved } = self.current_loss(name).await?;
        if let Some(unsaved) = unsaved {
            store
                .save_checkpoint(Some(&total.checkpoint), &unsaved)
                .await?;
        }
        Ok(crate::process::loss::acknowledge(store, name, planned.count, &planned.reason).await?)
    }
}
