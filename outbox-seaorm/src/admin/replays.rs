//! Replays dead letters: at once, or at a rate after a canary.
//!
//! The caller runs the canary, and then gives each other letter a due time. Consumers and relays take the letters that are due.

use std::{collections::BTreeSet, time::Duration};

use outbox_core::{
    broker::DeadLetterId,
    error::StoreError,
    store::{Backlog, HeldReason, RuntimeStore, Store},
};
use sea_orm::Statement;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::{
    AuditState,
    action::ReplayOptions,
    error::AdminError,
    handle::Admin,
    plan::{Outcome, Place, Plan, PlannedMessage},
    selection::MessageRef,
    sql::{self, changes::HeldChange, replays::Replay},
};
use crate::{
    audit::entry::{AuditKey, ChangeState},
    db::system_transaction::SystemTransaction,
    dead_letter::replay::schedule,
    outbox::held,
    queue::queue_row,
};

/// How long to wait for the result of the canary.
const CANARY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);
/// Letters that one transaction schedules.
const PAGE: usize = 100;

/// A dead letter that a replay has replayed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ReplayedMessage {
    /// Its position in the replay's plan, from 1.
    pub position: u64,
    /// The dead letter that it was.
    pub id: DeadLetterId,
    /// The message's id, if it could be read.
    pub message_id: Option<Uuid>,
    /// Its consumer. `None` for an event of the outbox.
    pub consumer: Option<String>,
    /// The result.
    pub outcome: ReplayOutcome,
}

/// The result of a replayed dead letter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ReplayOutcome {
    /// It still waits, or its result is not known.
    Unknown,
    /// The consumer has handled it, or the event was published.
    Done,
    /// It has failed again, with this error.
    Failed(String),
}

impl Admin {
    /// The 20 latest replays with a rate, the latest first.
    pub async fn replays(&self) -> Result<Vec<Replay>, AdminError> {
        Ok(sql::replays::list(self.store(), None).await?)
    }

    /// The results of a replay's dead letters after a position, up to `limit` of them. The first page is after 0.
    pub async fn replayed(
        &self,
        id: i64,
        after: u64,
        limit: u32,
    ) -> Result<Vec<ReplayedMessage>, AdminError> {
        let mut results = Vec::new();
        for (message, failure) in sql::replays::messages(self.store(), id, after, limit).await? {
            let Ok(id) = message.reference.parse() else {
                continue;
            };
            let outcome = match id {
                DeadLetterId::Outbox(_) => {
                    self.published(id, message.message_id.unwrap_or_default())
                        .await?
                }
                DeadLetterId::Consumer(number) => {
                    match sql::replays::letter_state(self.store(), number).await? {
                        None => ReplayOutcome::Done,
                        Some((true, _)) => {
                            failure.map_or(ReplayOutcome::Unknown, ReplayOutcome::Failed)
                        }
                        Some((false, error)) => ReplayOutcome::Failed(error),
                    }
                }
            };
            results.push(ReplayedMessage {
                position: message.key.position.cast_unsigned(),
                id,
                message_id: message.message_id,
                consumer: message.consumer,
                outcome,
            });
        }
        Ok(results)
    }

    /// Whether an event of the outbox was published after its replay.
    async fn published(
        &self,
        letter: DeadLetterId,
        message: Uuid,
    ) -> Result<ReplayOutcome, AdminError> {
        // It stays in its place until the relay takes it.
        if let DeadLetterId::Outbox(id) = letter
            && let Some(row) = held::row(self.store(), id).await?
            && (row.attempts == 0 || row.reason == HeldReason::Dead)
        {
            return Ok(ReplayOutcome::Unknown);
        }
        let trace = sql::trace::trace(self.store(), message).await?;
        let mut held = trace.held.iter();
        match held.find(|row| row.reason != HeldReason::Scheduled) {
            Some(row) if row.attempts > 0 => Ok(ReplayOutcome::Failed(
                row.last_error.clone().unwrap_or_default(),
            )),
            None if trace.waiting.is_none() => {
                // Behind very many other events, it would not have been found.
                for target in self.store().targets() {
                    if self.store().backlog(&target).await?.pending >= Backlog::COUNT_LIMIT {
                        return Ok(ReplayOutcome::Unknown);
                    }
                }
                Ok(ReplayOutcome::Done)
            }
            _ => Ok(ReplayOutcome::Unknown),
        }
    }

    /// Replays the plan's messages up to the position `end`, from the first one that `outcome` lacks. `false` if the replay was stopped.
    pub(super) async fn schedule(
        &self,
        plan: &Plan,
        entry: i64,
        end: usize,
        per_second: Option<u32>,
        outcome: &mut Outcome,
    ) -> Result<bool, AdminError> {
        let (store, began) = (self.store(), Instant::now());
        let first = outcome.changed.len() + outcome.skipped.len() - plan.missing.len();
        let messages: Vec<_> = plan
            .messages
            .iter()
            .zip(1..)
            .take(end)
            .skip(first)
            .collect();
        let mut count = 0;
        for page in messages.chunks(PAGE) {
            let tx = SystemTransaction::begin(store, "replay dead letters").await?;
            let (mut changed, mut skipped) = (Vec::new(), Vec::new());
            for &(message, position) in page {
                let delay = per_second.map(|rate| {
                    (Duration::from_secs(count) / rate).saturating_sub(began.elapsed())
                });
                let is_changed = match self.replay_statement(message, entry, delay) {
                    Some(statement) => tx.execute(statement).await? > 0,
                    None => false,
                };
                let (list, state) = match is_changed {
                    true => (&mut changed, ChangeState::Changed),
                    false => (&mut skipped, ChangeState::Skipped),
                };
                count += u64::from(is_changed);
                list.push(message.id.clone());
                tx.execute(store.change_state(AuditKey { entry, position }, state))
                    .await?;
            }
            if tx
                .execute(sql::replays::count(store, entry, changed.len()))
                .await?
                == 0
            {
                tx.rollback().await;
                return Ok(false);
            }
            tx.commit().await?;
            outcome.changed.extend(changed);
            outcome.skipped.extend(skipped);
            let consumers: BTreeSet<_> = page
                .iter()
                .filter_map(|(it, _)| it.consumer.as_deref())
                .collect();
            for consumer in consumers {
                schedule::notify(store, consumer);
            }
            self.bus.notify_relay();
        }
        Ok(true)
    }

    /// The statement that replays a planned dead letter. With a `delay`, the letter also waits for the replay's rate.
    pub(super) fn replay_statement(
        &self,
        message: &PlannedMessage,
        entry: i64,
        delay: Option<Duration>,
    ) -> Option<Statement> {
        let (MessageRef::Stored(id), Place::Dead(since)) = (&message.id, &message.place) else {
            return None;
        };
        Some(match *id {
            DeadLetterId::Outbox(id) => sql::changes::statement(
                self.store(),
                id,
                HeldChange::Replay(delay.unwrap_or_default()),
                entry,
            ),
            DeadLetterId::Consumer(number) => schedule::statement(
                self.store(),
                number,
                *since,
                delay.map(|delay| (entry, delay)),
            ),
        })
    }

    /// Runs the canary, schedules the other letters, and records the result. Returns the summary.
    pub(super) async fn start_replay(
        &self,
        plan: &Plan,
        entry: i64,
        options: &ReplayOptions,
        outcome: &mut Outcome,
    ) -> Result<String, AdminError> {
        let (store, rate, all) = (self.store(), options.per_second.max(1), plan.messages.len());
        sql::replays::start(store, entry, all, rate).await?;
        outcome.replay = Some(entry);
        // Letters that are gone do not count for the canary.
        let mut end = 0;
        while outcome.changed.len() < options.canary as usize && end < all {
            end += options.canary as usize - outcome.changed.len();
            self.schedule(plan, entry, end, None, outcome).await?;
        }
        if let Some(failure) = self.await_canary(entry, options.canary).await? {
            store
                .finish_entry(entry, AuditState::Failed, &failure)
                .await?;
            return Ok(format!("replay {entry} has stopped: {failure}"));
        }
        if !self.schedule(plan, entry, all, Some(rate), outcome).await? {
            return Ok(format!("replay {entry} was stopped"));
        }
        let summary = format!("replay {entry} is started");
        store
            .finish_entry(entry, AuditState::Done, &summary)
            .await?;
        Ok(summary)
    }

    /// Returns why the replay must not continue.
    async fn await_canary(&self, entry: i64, size: u32) -> Result<Option<String>, AdminError> {
        let mut began = Instant::now();
        let mut backlog = None;
        loop {
            let mut unknown = None;
            for message in self.replayed(entry, 0, size).await? {
                match message.outcome {
                    ReplayOutcome::Failed(error) => {
                        return Ok(Some(format!("{} failed again: {error}", message.id)));
                    }
                    ReplayOutcome::Unknown => unknown = Some((message.id, message.consumer)),
                    ReplayOutcome::Done => {}
                }
            }
            let Some((id, consumer)) = unknown else {
                return Ok(None);
            };
            // The canary of an ordered consumer waits behind the messages that were in its queue.
            if let Some(consumer) = consumer
                && let Some(head) =
                    queue_row::get(self.store(), &self.store().service.qualify(&consumer)).await?
            {
                let left = backlog.get_or_insert(head.delivered_seq..head.last_seq);
                if !left.is_empty() && head.delivered_seq > left.start {
                    left.start = head.delivered_seq;
                    began = Instant::now();
                }
            }
            if began.elapsed() > CANARY_TIMEOUT {
                let seconds = CANARY_TIMEOUT.as_secs();
                let why = format!(
                    "{id} has no result after {seconds} s. Check that its relay or consumer runs, and that its key is not blocked"
                );
                return Ok(Some(why));
            }
            sleep(POLL).await;
        }
    }

    /// The entry changes first, so that the replay's caller schedules no further letter.
    pub(super) async fn stop_replay(&self, id: i64, operator: &str) -> Result<(), StoreError> {
        self.store()
            .finish_entry(
                id,
                AuditState::Failed,
                &format!("{operator} has stopped it"),
            )
            .await?;
        sql::replays::withdraw(self.store(), id).await
    }
}
