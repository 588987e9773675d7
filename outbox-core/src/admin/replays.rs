//! Replays many dead letters in the background.
//!
//! The database stores each replay with its plan. If the process that runs it ends, another process with a runtime continues.
//! It is harmless if two processes run the same replay, because each dead letter can be replayed once.

use std::{
    collections::HashMap,
    time::{Duration, SystemTime},
};

use serde::Serialize;
use tokio::time::{Instant, sleep, sleep_until};
use uuid::Uuid;

use super::{
    action::{Action, ReplayOptions},
    error::AdminError,
    handle::Admin,
    plan::Plan,
    summary::of_letter,
};
use crate::{
    broker::{Broker, DeadLetterBroker, DeadLetterId},
    store::{
        AdminStore, AuditKey, AuditState, AuditedMessage, Backlog, ChangeState, HeldChange,
        HeldReason, OrderedStore, Replay, ReplayState,
    },
    telemetry::Chain,
};

/// How long to wait for the result of the canary.
const CANARY_TIMEOUT: Duration = Duration::from_secs(30);
/// A process renews its claim each second. After this time without a renewal, another process continues.
const CLAIM: Duration = Duration::from_secs(10);
const SECOND: Duration = Duration::from_secs(1);
/// Messages that fail again are among so many of the latest dead letters.
const LATEST: usize = 32;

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
    /// It still waits, or its result is not known. A consumer without an inbox does not record what it has handled.
    Unknown,
    /// The consumer has handled it, or the event was published.
    Done,
    /// It has failed again, with this error.
    Failed(String),
}

const fn key(entry: i64, position: u64) -> AuditKey {
    AuditKey {
        entry,
        position: position.cast_signed(),
    }
}

#[allow(clippy::missing_errors_doc, reason = "the type describes them")]
impl<S: AdminStore + OrderedStore, B: Broker> Admin<S, B> {
    /// The running replays and the 20 latest ones, the latest first.
    pub async fn replays(&self) -> Result<Vec<Replay>, AdminError> {
        Ok(self.store().replays().await?)
    }

    /// The results of a replay's dead letters after a position, up to `limit` of them. The first page is after 0.
    pub async fn replayed(
        &self,
        id: i64,
        after: u64,
        limit: u32,
    ) -> Result<Vec<ReplayedMessage>, AdminError> {
        let progress = self.store().replay_progress(key(id, after), limit).await?;
        let mut failed = HashMap::new();
        for (number, letter) in self.broker.latest_dead_letters(LATEST).await? {
            let letter = of_letter(number, &letter);
            if letter.replays > 0 {
                failed.insert(
                    (letter.message_id, letter.consumer),
                    (letter.id, letter.error),
                );
            }
        }
        let mut results = Vec::with_capacity(progress.len());
        for progress in progress {
            let AuditedMessage {
                key,
                reference,
                message_id,
                consumer,
                ..
            } = progress.message;
            let Ok(id) = reference.parse() else { continue };
            let outcome = match (&consumer, message_id) {
                _ if progress.handled => ReplayOutcome::Done,
                // A replay begins with no attempts.
                _ if progress.attempts > 0 => {
                    ReplayOutcome::Failed(progress.last_error.unwrap_or_default())
                }
                (Some(_), _) => match failed.remove(&(message_id, consumer.clone())) {
                    Some((again, error)) if again != id => ReplayOutcome::Failed(error),
                    _ => ReplayOutcome::Unknown,
                },
                (None, Some(message)) => self.published(id, message).await?,
                (None, None) => ReplayOutcome::Unknown,
            };
            let position = key.position.cast_unsigned();
            results.push(ReplayedMessage {
                position,
                id,
                message_id,
                consumer,
                outcome,
            });
        }
        Ok(results)
    }

    /// Continues all running replays that no other process runs, and returns when none is left. Runtimes do this every few
    /// seconds. A tool can call it, so that a replay starts at once. After an error, another call continues.
    pub async fn run_replays(&self) -> Result<(), AdminError> {
        let (store, process) = (self.store(), Uuid::new_v4());
        let broker = self.dead_letter_broker();
        loop {
            let next = Instant::now() + SECOND;
            let mut runs = false;
            let mut replays = self.replays().await?;
            // Another broker has other dead letters under the same numbers.
            replays
                .retain(|replay| replay.state == ReplayState::Running && replay.broker == broker);
            for id in replays.into_iter().map(|replay| replay.id) {
                if !store.claim_replay(id, process, CLAIM).await? {
                    continue;
                }
                // The process before this one may have worked meanwhile.
                let mut now = self.replays().await?.into_iter();
                let Some(mut replay) = now.find(|replay| replay.id == id) else {
                    continue;
                };
                let claiming = async {
                    loop {
                        sleep(CLAIM / 3).await;
                        // If it fails, the work fails, too.
                        let _ = store.claim_replay(id, process, CLAIM).await;
                    }
                };
                let worked = tokio::select! {
                    worked = self.continue_replay(&mut replay) => worked,
                    never = claiming => never,
                };
                match worked {
                    Err(error) if error.is_outage() => return Err(error),
                    Err(error) => replay.state = ReplayState::Stopped(Chain(&error).to_string()),
                    Ok(()) => {}
                }
                self.record_end(&replay).await?;
                store.save_replay(&replay, process).await?;
                runs = true;
            }
            if !runs {
                return Ok(());
            }
            sleep_until(next).await;
        }
    }

    /// The audit log has the plan's messages under `entry`.
    pub(super) async fn start_replay(
        &self,
        entry: i64,
        planned: u64,
        options: &ReplayOptions,
    ) -> Result<(), AdminError> {
        let replay = Replay {
            id: entry,
            operator: String::new(),
            reason: String::new(),
            subject: String::new(),
            started_at: SystemTime::now(),
            broker: self.dead_letter_broker(),
            canary: options.canary,
            canary_after: 0,
            per_second: options.per_second.max(1),
            planned,
            replayed: 0,
            skipped: 0,
            state: ReplayState::Running,
            idle: Duration::ZERO,
        };
        Ok(self.store().start_replay(&replay).await?)
    }

    /// A running replay with the same selection that ends with the same dead letter.
    pub(super) async fn same_replay(&self, plan: &Plan) -> Result<Option<i64>, AdminError> {
        let (Action::StartReplay(..), Some(last)) = (&plan.action, plan.messages.last()) else {
            return Ok(None);
        };
        for replay in self.replays().await? {
            let left = replay.planned.saturating_sub(replay.position());
            let can_contain = replay.subject == plan.subject && plan.messages.len() as u64 <= left;
            if replay.state == ReplayState::Running && can_contain {
                let theirs = self
                    .store()
                    .messages_after(key(replay.id, replay.planned - 1), 1)
                    .await?;
                if theirs.iter().any(|it| it.reference == last.id.to_string()) {
                    return Ok(Some(replay.id));
                }
            }
        }
        Ok(None)
    }

    pub(super) async fn stop_replay(&self, id: i64, operator: &str) -> Result<bool, AdminError> {
        let stopped = self
            .store()
            .stop_replay(id, &format!("{operator} has stopped it"))
            .await?;
        if let Some(replay) = self.replays().await?.iter().find(|replay| replay.id == id) {
            self.record_end(replay).await?;
        }
        Ok(stopped)
    }

    async fn record_end(&self, replay: &Replay) -> Result<(), AdminError> {
        let done = format!("{} of {} replayed", replay.replayed, replay.planned);
        let (state, result) = match &replay.state {
            ReplayState::Running => return Ok(()),
            ReplayState::Done => (AuditState::Done, done),
            ReplayState::Stopped(reason) => (AuditState::Failed, format!("{done}, then: {reason}")),
        };
        Ok(self.store().finish_entry(replay.id, state, &result).await?)
    }

    /// Replays one dead letter. `false` if it is gone.
    pub(super) async fn replay(&self, id: DeadLetterId) -> Result<bool, AdminError> {
        match id {
            DeadLetterId::Outbox(id) => {
                let replayed = self.store().change_held(id, &HeldChange::Replay).await?;
                self.bus.notify_relay();
                Ok(replayed)
            }
            DeadLetterId::Consumer(number) => Ok(self.broker.replay(number).await?),
        }
    }

    /// Works for about a second.
    async fn continue_replay(&self, replay: &mut Replay) -> Result<(), AdminError> {
        let is_at_end = replay.position() >= replay.planned;
        let mut room = replay.per_second;
        if replay.canary > 0 {
            let mut canary = self
                .replayed(replay.id, replay.canary_after, replay.canary)
                .await?;
            // A process that has ended can have marked dead letters that it did not replay. They have their turn again.
            canary.retain(|message| message.position <= replay.position());
            let missing = replay.canary - canary.len() as u32;
            if missing == 0 || is_at_end {
                evaluate_canary(replay, &canary);
                return Ok(());
            }
            room = room.min(missing);
        } else if is_at_end {
            replay.state = ReplayState::Done;
            return Ok(());
        }
        let end = Instant::now() + SECOND;
        let page = self
            .store()
            .messages_after(key(replay.id, replay.position()), room)
            .await?;
        if page.is_empty() {
            replay.skipped = replay.planned - replay.replayed;
        }
        for message in page {
            match self.replay_planned(&message).await {
                Ok(true) => replay.replayed += 1,
                Ok(false) => replay.skipped += 1,
                Err(error) if error.is_outage() => return Err(error),
                Err(error) => {
                    self.store()
                        .set_change_state(message.key, ChangeState::Planned)
                        .await?;
                    let reason = format!(
                        "{} cannot be replayed: {}",
                        message.reference,
                        Chain(&error)
                    );
                    return Err(AdminError::Refused(reason));
                }
            }
            if Instant::now() > end {
                break;
            }
        }
        Ok(())
    }

    /// The message is marked first. If the process ends before it has saved its position, the next process finds the mark,
    /// and counts the message although its dead letter is gone.
    async fn replay_planned(&self, message: &AuditedMessage) -> Result<bool, AdminError> {
        let (store, Ok(id)) = (self.store(), message.reference.parse()) else {
            return Ok(false);
        };
        store
            .set_change_state(message.key, ChangeState::Changed)
            .await?;
        if self.replay(id).await? || message.state == ChangeState::Changed {
            return Ok(true);
        }
        store
            .set_change_state(message.key, ChangeState::Skipped)
            .await?;
        Ok(false)
    }

    /// Whether an event of the outbox was published after its replay.
    async fn published(
        &self,
        letter: DeadLetterId,
        message: Uuid,
    ) -> Result<ReplayOutcome, AdminError> {
        // It stays in its place until the relay takes it.
        if let DeadLetterId::Outbox(id) = letter
            && let Some(row) = self.store().held_row(id).await?
            && (row.attempts == 0 || row.reason == HeldReason::Dead)
        {
            return Ok(ReplayOutcome::Unknown);
        }
        let trace = self.store().trace(message).await?;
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
}

/// Ends the canary or stops the replay, unless a result is still to come.
fn evaluate_canary(replay: &mut Replay, canary: &[ReplayedMessage]) {
    let failure = canary.iter().find_map(|message| match &message.outcome {
        ReplayOutcome::Failed(error) => Some(format!("{} failed again: {error}", message.id)),
        _ => None,
    });
    let unknown = canary
        .iter()
        .find(|it| it.outcome == ReplayOutcome::Unknown);
    match (failure, unknown) {
        (Some(reason), _) => replay.state = ReplayState::Stopped(reason),
        (None, None) => replay.canary = 0,
        (None, Some(message)) if replay.idle > CANARY_TIMEOUT => {
            replay.state = ReplayState::Stopped(format!(
                "nothing is known of {} after {} s. Check that its relay or consumer runs and is not paused. A consumer \
                 without an inbox does not record what it has handled: replay its dead letters without a canary",
                message.id,
                CANARY_TIMEOUT.as_secs()
            ));
        }
        (None, Some(_)) => {}
    }
}
