//! Plans and carries out [`Action::Restore`](super::Action::Restore). A cancelled message continues where it was, if it can.

use std::collections::{BTreeMap, HashSet};

use outbox_core::{
    broker::{DeadLetterId, WireMessage},
    internal::counted,
    tenant, wire,
};
use uuid::Uuid;

use super::{
    discarded::DiscardedMessage,
    error::AdminError,
    handle::Admin,
    plan::{ChangeResult, MessageLocation, PlannedMessage},
    sql,
    summary::{DeadLetterSummary, LoadedMessage},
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
    pub(super) resumed: HashSet<DeadLetterId>,
    /// The messages that stay cancelled.
    pub(super) left_out: HashSet<DeadLetterId>,
    pub(super) warnings: Vec<String>,
}

/// What a restore does with one cancelled message. The texts are for the operator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RestoreVerdict {
    StaysCancelled(&'static str),
    BecomesDead(&'static str),
    Continues(Option<&'static str>),
}

impl RestoreVerdict {
    fn warning(self, count: u64) -> Option<String> {
        let messages = counted(count, "cancelled message");
        Some(match self {
            Self::StaysCancelled(why) => format!("This leaves out {messages}, because {why}."),
            Self::BecomesDead(why) => {
                format!(
                    "This has {messages} that cannot continue, because {why}. Such a message becomes a dead letter, which you can replay."
                )
            }
            Self::Continues(remark) => format!("This has {messages} that {}.", remark?),
        })
    }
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
        let letters = cancelled.iter().map(|message| &message.dead_letter);
        let mut ids_by_tenant: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for letter in letters.clone() {
            let ids = letter.message_id.map(|id| MessageIds { id, log_id: None });
            ids_by_tenant
                .entry(tenant_of(letter))
                .or_default()
                .extend(ids);
        }
        let mut records = BTreeMap::new();
        for (tenant, ids) in ids_by_tenant {
            records.insert(tenant, Records::read(self.store(), ids, tenant).await?);
        }
        let consumers = Vec::from_iter(letters.filter_map(|letter| letter.consumer.as_deref()));
        let removed = self.removed_consumers(consumers.into_iter()).await?;
        let processes = self.own_processes().await?;
        let has_old_process = processes
            .iter()
            .any(|process| process.is_live() && !process.description.records_subjects);

        let mut resumption = Resumption::default();
        let mut counts: BTreeMap<_, u64> = BTreeMap::new();
        for message in cancelled {
            let letter = &message.dead_letter;
            let own = records.get(&tenant_of(letter)).zip(letter.message_id);
            let verdict = match &letter.consumer {
                _ if own.is_some_and(|(records, id)| records.is_republished(id)) => {
                    RestoreVerdict::StaysCancelled("the id was published again")
                }
                _ if own.is_some_and(|(records, id)| records.is_cancelled_by_application(id)) => {
                    RestoreVerdict::StaysCancelled("the application has cancelled the id, too")
                }
                _ if letter
                    .head
                    .as_deref()
                    .is_some_and(WireMessage::is_failed_request) =>
                {
                    RestoreVerdict::BecomesDead("the asker has got the failure")
                }
                Some(name) if removed.contains(name) => {
                    RestoreVerdict::BecomesDead("the consumer was removed")
                }
                Some(_) if has_old_process => RestoreVerdict::StaysCancelled(
                    "a process of release 0.1 still runs, and would cancel it again",
                ),
                Some(_) => RestoreVerdict::Continues(
                    letter
                        .key
                        .as_ref()
                        .map(|_| "can run after later messages of the same key"),
                ),
                None => self.verdict_of_timer(message).await?,
            };
            match verdict {
                RestoreVerdict::StaysCancelled(_) => resumption.left_out.extend([letter.id]),
                RestoreVerdict::Continues(_) => resumption.resumed.extend([letter.id]),
                RestoreVerdict::BecomesDead(_) => {}
            }
            *counts.entry(verdict).or_default() += 1;
        }
        resumption.warnings = counts
            .into_iter()
            .filter_map(|(verdict, count)| verdict.warning(count))
            .collect();
        Ok(resumption)
    }

    async fn verdict_of_timer(
        &self,
        timer: &DiscardedMessage,
    ) -> Result<RestoreVerdict, AdminError> {
        Ok(match timer.due_at {
            None => RestoreVerdict::BecomesDead("release 0.1 has not kept the due time"),
            Some(_) if self.has_lost_name(timer).await? => RestoreVerdict::StaysCancelled(
                "the application or its schedule has cancelled or replaced the timer since",
            ),
            Some(at) => RestoreVerdict::Continues(
                at.elapsed()
                    .is_ok()
                    .then_some("will be published at once, because the due time has passed"),
            ),
        })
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
                    resolve::resume(store, *number, letter, schedule::assignments(store, None))
                        .await?;
                schedule::notify(store, &letter.consumer);
                return Ok(is_restored.into());
            }
            LoadedMessage::Letter(number, letter) => {
                resolve::restore(store, *number, letter, resolve::dead_again(store)).await?
            }
            LoadedMessage::Event(row) if resumes => {
                return Ok(sql::changes::schedule_again(store, row, entry)
                    .await?
                    .into());
            }
            LoadedMessage::Event(row) => sql::changes::restore(store, row, entry).await?,
        };
        Ok(match message.state {
            MessageState::Cancelled if is_dead => ChangeResult::Irreversible,
            _ => is_dead.into(),
        })
    }
}

fn tenant_of(letter: &DeadLetterSummary) -> Option<Uuid> {
    wire::stated_tenant(&letter.head.as_ref()?.headers)
        .as_deref()
        .map(tenant::id)
}
