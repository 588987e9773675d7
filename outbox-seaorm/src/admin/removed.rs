//! Keeps dead letters from being replayed to a consumer that an operator has removed. Nothing would take them, and the lists
//! of dead letters would no longer have them.

use std::collections::BTreeSet;

use outbox_core::{internal::counted, store::QueueStore};

use super::{
    action::Action,
    error::AdminError,
    handle::Admin,
    plan::{Plan, PlannedMessage},
};
use crate::service_record::subscriptions;

impl Admin {
    /// Returns those of the consumers `names` that neither the database nor the broker has.
    pub(super) async fn removed_consumers<'a>(
        &self,
        names: impl Iterator<Item = &'a str> + Send,
    ) -> Result<BTreeSet<String>, AdminError> {
        let mut unknown: BTreeSet<_> = names.map(str::to_owned).collect();
        let described = self.latest_descriptions().await?;
        let recorded = subscriptions::read(self.store()).await?;
        unknown.retain(|name| !described.contains_key(name) && recorded.of(name).next().is_none());
        if unknown.is_empty() {
            return Ok(unknown);
        }
        // A consumer of release 0.1 has no record, so only its broker knows it after its processes have ended.
        self.check_broker().await?;
        let mut listed = self.store().known_consumers(&self.broker).await?;
        listed.retain(|progress| !progress.subjects.is_empty());
        unknown.retain(|name| listed.iter().all(|progress| progress.name != *name));
        Ok(unknown)
    }

    /// Fails if `plan` replays a letter of a removed consumer.
    pub(super) async fn check_consumers_exist(&self, plan: &Plan) -> Result<(), AdminError> {
        if !plan.action.is_replay() {
            return Ok(());
        }
        let names = Vec::from_iter(
            plan.messages
                .iter()
                .filter_map(|message| message.consumer.as_deref()),
        );
        let Some(name) = self.removed_consumers(names.into_iter()).await?.pop_first() else {
            return Ok(());
        };
        let is_own = |message: &&PlannedMessage| message.consumer.as_ref() == Some(&name);
        let letters = counted(
            plan.messages.iter().filter(is_own).count() as u64,
            "dead letter",
        );
        let others = match plan.action {
            Action::Edit(..) | Action::EditHeaders(..) => "",
            _ => ". To replay the letters of another consumer, name it in the filter",
        };
        Err(AdminError::Refused(format!(
            "consumer `{name}` was removed, so nothing would take its {letters}: start a build with that consumer first, or \
             discard the letters{others}"
        )))
    }
}
