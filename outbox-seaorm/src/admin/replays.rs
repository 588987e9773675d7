//! Replays dead letters: at once, or at a rate after a canary.
//!
//! The canary is the first few dead letters, which are replayed as a test. The operator's process waits for their
//! results, and then gives each other letter a due time. Consumers and relays take the letters that are due.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use outbox_core::{
    broker::{DeadLetterId, DeadReason},
    error::StoreError,
    store::{Backlog, HeldReason, Process, RuntimeStore, Store},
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
    plan::{MessageLocation, Outcome, Plan, PlannedMessage},
    selection::MessageRef,
    sql::{
        self,
        changes::HeldChange,
        replays::{LetterState, Replay, ReplayRow},
    },
};
use crate::{
    audit::entry::{AuditedMessage, ChangeState},
    db::system_transaction::SystemTransaction,
    dead_letter::replay::schedule,
    job::{
        MessageState,
        records::{MessageCopy, MessageIds, Records},
    },
    outbox::held,
    queue::queue_row,
};

/// The longest wait for the result of the canary.
const CANARY_TIMEOUT: Duration = Duration::from_secs(30);
const CANARY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of letters that one transaction schedules.
const PAGE: usize = 100;

/// A dead letter that a replay has replayed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ReplayedMessage {
    /// The dead letter's position in the replay's plan, from 1.
    pub position: u64,
    /// The id that the dead letter had.
    pub id: DeadLetterId,
    /// The message's id, if it could be read.
    pub message_id: Option<Uuid>,
    /// The message's consumer. `None` for an event of the outbox.
    pub consumer: Option<String>,
    /// The result of the replay for this message.
    pub outcome: ReplayOutcome,
}

/// The result of a replayed dead letter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ReplayOutcome {
    /// The message still waits, or its result is not known.
    Unknown,
    /// The consumer has handled the message, or the relay has published the event.
    Done,
    /// The message has failed again, with this error.
    Failed(String),
    /// The message was cancelled before its replay has succeeded.
    Cancelled,
}

/// The way in which [`Admin::schedule_replays`] has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scheduling {
    Complete,
    /// An operator has stopped the replay meanwhile. The remaining letters are unchanged.
    Stopped,
}

impl Admin {
    /// Lists the 20 latest replays that `Action::StartReplay` has started, the latest first. The search covers the latest
    /// 10,000 entries of the audit log.
    pub async fn replays(&self) -> Result<Vec<Replay>, AdminError> {
        Ok(sql::replays::list(self.store(), None).await?)
    }

    /// Returns the results of up to `limit` dead letters of the replay `id`. `after` is the `position` of the last
    /// result on the previous page, or 0 for the first page.
    pub async fn replayed(
        &self,
        id: i64,
        after: u64,
        limit: u32,
    ) -> Result<Vec<ReplayedMessage>, AdminError> {
        let mut results = Vec::new();
        let rows = sql::replays::messages(self.store(), id, after, limit).await?;
        let ids = rows.iter().filter_map(|row| {
            Some(MessageIds {
                id: row.message.message_id?,
                log_id: None,
            })
        });
        let records = Records::read(self.store(), ids.collect(), None).await?;
        let is_cancelled = |message: &AuditedMessage| {
            let copy = message.message_id.map(|id| MessageCopy {
                id,
                consumer: message.consumer.as_deref(),
                subject: None,
            });
            copy.is_some_and(|copy| {
                records.state(copy, MessageState::Unknown) == MessageState::Cancelled
            })
        };
        for ReplayRow {
            message,
            last_error,
        } in rows
        {
            let Ok(id) = message.reference.parse() else {
                continue;
            };
            let outcome = match id {
                DeadLetterId::Outbox(_) => {
                    self.event_outcome(id, message.message_id.unwrap_or_default())
                        .await?
                }
                DeadLetterId::Consumer(number) => {
                    match sql::replays::letter_state(self.store(), number).await? {
                        LetterState::Deleted if is_cancelled(&message) => ReplayOutcome::Cancelled,
                        LetterState::Deleted => ReplayOutcome::Done,
                        LetterState::Replaying => {
                            last_error.map_or(ReplayOutcome::Unknown, ReplayOutcome::Failed)
                        }
                        LetterState::Failed(error) => ReplayOutcome::Failed(error),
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

    /// Finds out whether the relay has published a replayed event of the outbox.
    async fn event_outcome(
        &self,
        letter: DeadLetterId,
        message: Uuid,
    ) -> Result<ReplayOutcome, AdminError> {
        // A replayed event keeps its row in `outbox_held` until the relay takes the event. If that row has no failed
        // attempt, or is still dead, the replay has no result yet.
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
                // The event was not found, which normally means that it is published. But `trace` reads only the start
                // of each outbox, so it can have missed the event in a very large backlog.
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

    /// Gives due times to the plan's first `end` dead letters, which starts their replay. Skips the letters that an
    /// earlier call has added to `outcome`. With `per_second`, the due times are spread at that rate. Otherwise the
    /// letters are due at once.
    pub(super) async fn schedule_replays(
        &self,
        plan: &Plan,
        entry: i64,
        end: usize,
        per_second: Option<u32>,
        outcome: &mut Outcome,
    ) -> Result<Scheduling, AdminError> {
        let store = self.store();
        let began = Instant::now();
        // `outcome.skipped` also has the ids that the plan did not find, which are not among the plan's messages.
        let done = outcome.changed.len() + outcome.skipped.len() - plan.missing.len();
        let messages: Vec<_> = plan.messages.iter().zip(1..).take(end).skip(done).collect();
        let mut scheduled = 0;
        for page in messages.chunks(PAGE) {
            let tx = SystemTransaction::begin(store, "replay dead letters").await?;
            let mut changed = Vec::new();
            let mut skipped = Vec::new();
            let mut positions: HashMap<_, Vec<_>> = HashMap::new();
            for &(message, position) in page {
                let delay = per_second.map(|rate| {
                    (Duration::from_secs(scheduled) / rate).saturating_sub(began.elapsed())
                });
                let is_changed = match self.replay_statement(message, entry, delay) {
                    Some(statement) => tx.execute(statement).await? > 0,
                    None => false,
                };
                let state = if is_changed {
                    scheduled += 1;
                    changed.push(message.id.clone());
                    ChangeState::Changed
                } else {
                    skipped.push(message.id.clone());
                    ChangeState::Skipped
                };
                positions.entry(state).or_default().push(position);
            }
            for (state, positions) in positions {
                tx.execute(store.change_states_statement(entry, &positions, state))
                    .await?;
            }
            let count = sql::replays::count_scheduled(store, entry, changed.len());
            if tx.execute(count).await? == 0 {
                tx.rollback().await;
                return Ok(Scheduling::Stopped);
            }
            tx.commit().await?;
            outcome.changed.extend(changed);
            outcome.skipped.extend(skipped);
            let consumers: BTreeSet<_> = page
                .iter()
                .filter_map(|(message, _)| message.consumer.as_deref())
                .collect();
            for consumer in consumers {
                schedule::notify(store, consumer);
            }
            self.bus.notify_relay();
        }
        Ok(Scheduling::Complete)
    }

    /// Returns the statement that replays a planned dead letter, or `None` if the message is no dead letter. A
    /// rate-limited replay passes a `delay`, after which the letter is due. Without a `delay`, the letter is due at
    /// once.
    pub(super) fn replay_statement(
        &self,
        message: &PlannedMessage,
        entry: i64,
        delay: Option<Duration>,
    ) -> Option<Statement> {
        let (MessageRef::Stored(id), MessageLocation::Dead(since)) =
            (&message.id, &message.location)
        else {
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
                delay.map(|delay| schedule::ReplayPace { entry, delay }),
                message.is_of_earlier_run.then_some(DeadReason::EarlierRun),
            ),
        })
    }

    /// Replays the first few dead letters as a test (the canary). If they succeed, gives due times to the other
    /// letters. Records the result in the audit log. Returns the summary.
    pub(super) async fn start_replay(
        &self,
        plan: &Plan,
        entry: i64,
        options: &ReplayOptions,
        outcome: &mut Outcome,
    ) -> Result<String, AdminError> {
        let store = self.store();
        let rate = options.per_second.max(1);
        let total = plan.messages.len();
        sql::replays::start(store, entry, total, rate).await?;
        outcome.replay = Some(entry);
        // A planned letter that no longer exists is skipped, and tests nothing. So further letters are replayed until
        // the test has `options.canary` letters.
        let mut end = 0;
        while outcome.changed.len() < options.canary as usize && end < total {
            end += options.canary as usize - outcome.changed.len();
            self.schedule_replays(plan, entry, end, None, outcome)
                .await?;
        }
        if let Some(failure) = self.await_canary(entry, options.canary).await? {
            store
                .finish_entry(entry, AuditState::Failed, &failure)
                .await?;
            return Ok(format!("replay {entry} has stopped: {failure}"));
        }
        let scheduling = self
            .schedule_replays(plan, entry, total, Some(rate), outcome)
            .await?;
        if scheduling == Scheduling::Stopped {
            return Ok(format!("replay {entry} was stopped"));
        }
        let summary = format!("replay {entry} is started");
        store
            .finish_entry(entry, AuditState::Done, &summary)
            .await?;
        Ok(summary)
    }

    /// Waits for the results of the first `size` letters. Returns the reason why the replay must not continue, or
    /// `None` if all of these letters have succeeded.
    async fn await_canary(&self, entry: i64, size: u32) -> Result<Option<String>, AdminError> {
        let mut began = Instant::now();
        let mut backlog = None;
        let mut fewest_open_letters = size;
        loop {
            let mut unknown = None;
            let mut open_letters = 0;
            for message in self.replayed(entry, 0, size).await? {
                match message.outcome {
                    ReplayOutcome::Failed(error) => {
                        return Ok(Some(format!("{} failed again: {error}", message.id)));
                    }
                    ReplayOutcome::Unknown => {
                        open_letters += 1;
                        unknown = Some((message.id, message.consumer));
                    }
                    ReplayOutcome::Done | ReplayOutcome::Cancelled => {}
                }
            }
            let Some((id, consumer)) = unknown else {
                return Ok(None);
            };
            if open_letters < fewest_open_letters {
                fewest_open_letters = open_letters;
                began = Instant::now();
            }
            // With an ordered consumer, the replayed test letters wait behind the messages that were already in the
            // queue. The time-out starts again as long as the consumer makes progress through these messages.
            if let Some(consumer) = &consumer
                && let Some(queue) =
                    queue_row::get(self.store(), &self.store().service.qualify(consumer)).await?
            {
                let ahead = backlog.get_or_insert(queue.delivered_seq..queue.last_seq);
                if !ahead.is_empty() && queue.delivered_seq > ahead.start {
                    ahead.start = queue.delivered_seq;
                    began = Instant::now();
                }
            }
            let mut timeout = CANARY_TIMEOUT;
            if let Some(consumer) = &consumer
                && began.elapsed() > CANARY_TIMEOUT / 2
            {
                let processes = self.own_processes().await?;
                if has_long_call(&processes, consumer) {
                    began = Instant::now();
                }
                timeout = timeout.saturating_add(wait_for_token(&processes, consumer));
            }
            if began.elapsed() > timeout {
                let seconds = timeout.as_secs();
                let reason = format!(
                    "{id} has no result after {seconds} s. Check that its relay or consumer runs, \
                     and that its key is not blocked"
                );
                return Ok(Some(reason));
            }
            sleep(CANARY_POLL_INTERVAL).await;
        }
    }

    /// Stops a rate-limited replay. The letters that still wait for their release become ordinary dead letters again. The
    /// audit entry changes first, so that the process that has started the replay schedules no further letter.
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

/// Returns whether a handler of `consumer` has been running for some seconds. The call is that of a canary, or can have the
/// slot that a canary waits for.
fn has_long_call(processes: &[Process], consumer: &str) -> bool {
    let live = processes.iter().filter(|process| process.is_live());
    live.flat_map(|process| &process.status.running)
        .any(|call| call.consumer == consumer)
}

/// Returns how long a replay can wait for a token of the consumer's rate limit.
///
/// The tokens go round-robin to the processes, and a new message can take the first token of the replay's process. Each
/// token has a margin of a tenth, so three rounds are enough.
fn wait_for_token(processes: &[Process], consumer: &str) -> Duration {
    let live = processes.iter().filter(|process| process.is_live());
    let intervals = live.filter_map(|process| process.consumer(consumer)?.call_interval);
    let round = intervals.fold(Duration::ZERO, Duration::saturating_add);
    round.saturating_mul(3)
}
