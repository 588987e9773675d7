//! Plans and carries out [`Action::Restore`](super::Action::Restore). A cancelled message continues where it was, if it can.

use std::collections::{BTreeMap, HashSet};

use outbox_core::{broker::WireMessage, internal::counted};

use super::{
    discarded::DiscardedMessage,
    error::AdminError,
    handle::Admin,
    plan::{ChangeResult, MessageLocation, PlannedMessage},
    selection::MessageRef,
    sql,
    summary::LoadedMessage,
};
use crate::{
    dead_letter::{replay::schedule, resolve},
    job::{
        MessageState,
        records::{MessageIds, Records},
    },
};

/// What the restore of the cancelled messages among some discarded ones will do.
#[derive(Default)]
pub(super) struct Resumption {
    /// The messages that are scheduled or wait again.
    pub(super) resumed: HashSet<MessageRef>,
    pub(super) warnings: Vec<String>,
}

impl Admin {
    pub(super) async fn plan_resumption(
        &self,
        messages: &[DiscardedMessage],
    ) -> Result<Resumption, AdminError> {
        let cancelled = Vec::from_iter(
            messages
                .iter()
                .filter(|message| message.state == MessageState::Cancelled),
        );
        let ids = cancelled
            .iter()
            .filter_map(|message| message.dead_letter.message_id);
        let records = Records::read(
            self.store(),
            ids.map(|id| MessageIds { id, log_id: None }).collect(),
            None,
        )
        .await?;
        let consumers = Vec::from_iter(
            cancelled
                .iter()
                .filter_map(|message| message.dead_letter.consumer.as_deref()),
        );
        let removed = self.removed_consumers(consumers.into_iter()).await?;

        let mut resumption = Resumption::default();
        let mut remarks: BTreeMap<_, u64> = BTreeMap::new();
        for message in cancelled {
            let letter = &message.dead_letter;
            let obstacle = match &letter.consumer {
                _ if letter
                    .head
                    .as_deref()
                    .is_some_and(WireMessage::is_failed_request) =>
                {
                    Some("the asker has got the failure")
                }
                _ if letter
                    .message_id
                    .is_some_and(|id| records.is_republished(id)) =>
                {
                    Some("the id was published again")
                }
                Some(name) => removed.contains(name).then_some("the consumer was removed"),
                None if message.due_at.is_none() => Some("release 0.1 has not kept the due time"),
                None => self
                    .has_lost_name(message)
                    .await?
                    .then_some("the application has cancelled or replaced the timer since"),
            };
            let remark = match obstacle {
                Some(why) => Some(format!(
                    "cannot continue, because {why}. Such a message becomes a dead letter, and a replay runs it at once"
                )),
                None if message.due_at.is_some_and(|at| at.elapsed().is_ok()) => {
                    Some("will be published at once, because the due time has passed".to_owned())
                }
                None if letter.consumer.is_some() && letter.key.is_some() => {
                    Some("can run after later messages of the same key".to_owned())
                }
                None => None,
            };
            resumption
                .resumed
                .extend(obstacle.is_none().then(|| letter.id.into()));
            if let Some(remark) = remark {
                *remarks.entry(remark).or_default() += 1;
            }
        }
        let warning = |(remark, count)| {
            format!(
                "This restore has {} that {remark}.",
                counted(count, "cancelled message")
            )
        };
        resumption.warnings = remarks.into_iter().map(warning).collect();
        Ok(resumption)
    }

    async fn has_lost_name(&self, timer: &DiscardedMessage) -> Result<bool, AdminError> {
        if timer.name.is_none() {
            return Ok(false);
        }
        Ok(match self.load_discarded(timer.dead_letter.id).await? {
            Some(LoadedMessage::Event(row)) => {
                !sql::changes::has_its_name(self.store(), &row).await?
            }
            _ => false,
        })
    }

    /// Restores one message for the action with this audit `entry`.
    pub(super) async fn restore(
        &self,
        message: &PlannedMessage,
        stored: &LoadedMessage,
        entry: i64,
    ) -> Result<ChangeResult, AdminError> {
        let store = self.store();
        let resumes = message.location == MessageLocation::Resumable;
        let is_dead = match stored {
            LoadedMessage::Letter(number, letter) if resumes => {
                let is_restored =
                    resolve::restore(store, *number, letter, schedule::assignments(store, None))
                        .await?;
                schedule::notify(store, &letter.consumer);
                return Ok(is_restored.into());
            }
            LoadedMessage::Letter(number, letter) => {
                resolve::restore(store, *number, letter, resolve::dead_again(store)).await?
            }
            LoadedMessage::Event(row)
                if resumes && sql::changes::schedule_again(store, row, entry).await? =>
            {
                return Ok(ChangeResult::Changed);
            }
            LoadedMessage::Event(row) => sql::changes::restore(store, row, entry).await?,
        };
        Ok(match message.state {
            MessageState::Cancelled if is_dead => ChangeResult::Irreversible,
            _ => is_dead.into(),
        })
    }
}
