//! Reads and acknowledges the loss of a consumer.

use outbox_core::{
    broker::ConsumerProgress,
    internal::{counted, loss},
    store::{Loss, Process, QueueStore, RuntimeStore},
};

use super::{Admin, AdminError, Plan};

impl Admin {
    /// Adds what the broker shows since the checkpoint of `stored`, and returns that part. Writes nothing.
    pub(super) async fn update_loss(
        &self,
        stored: &mut Loss,
        progress: &[ConsumerProgress],
        processes: &[Process],
    ) -> Result<Option<Loss>, AdminError> {
        let Some(broker) = self.direct().await? else {
            return Ok(None);
        };
        let (name, old) = (&stored.consumer, Some(&*stored.checkpoint));
        let mut live = processes.iter().filter(|it| it.is_live());
        let is_read = live.any(|it| it.consumer(name).is_some());
        let activity = if is_read {
            loss::ReadActivity::Read
        } else {
            loss::ReadActivity::Unread
        };
        let new = loss::observe(&*broker, name, old, progress, activity).await?;
        if let Some(new) = new.as_ref().filter(|it| it.reason.is_some()) {
            stored.count += new.count;
            (stored.reason, stored.at) = (new.reason.clone(), None);
        }
        Ok(new)
    }

    /// The whole loss of a consumer, and the part that is not stored.
    async fn loss(&self, name: &str) -> Result<(Loss, Option<Loss>), AdminError> {
        let mut all = self.store().losses().await?.into_iter();
        let mut loss = all.find(|it| it.consumer == name).unwrap_or_default();
        let progress = self.store().consumers(&self.broker).await?;
        let processes = self.own_processes().await?;
        let new = self.update_loss(&mut loss, &progress, &processes).await?;
        Ok((loss, new))
    }

    pub(super) async fn plan_acknowledgement(
        &self,
        name: &str,
        plan: &mut Plan,
    ) -> Result<(), AdminError> {
        self.check_broker().await?;
        self.check_consumer(name).await?;
        let (Loss { count, reason, .. }, _) = self.loss(name).await?;
        let none = || AdminError::Refused(format!("consumer `{name}` has no loss to acknowledge"));
        plan.loss = (count, reason.ok_or_else(none)?);
        plan.subject = match count {
            0 => format!("the loss of consumer {name}"),
            _ => format!(
                "the loss of {} of consumer {name}",
                counted(count, "message")
            ),
        };
        Ok(())
    }

    /// A part of the planned loss can be newer than the last checkpoint, so that is stored first.
    pub(super) async fn acknowledge_loss(
        &self,
        name: &str,
        (count, reason): &(u64, String),
    ) -> Result<(), AdminError> {
        if let (stored, Some(new)) = self.loss(name).await? {
            self.store()
                .save_checkpoint(Some(&stored.checkpoint), &new)
                .await?;
        }
        Ok(crate::process::loss::acknowledge(self.store(), name, *count, reason).await?)
    }
}
