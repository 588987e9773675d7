//! The executor reads a message's attempt log, and opens an attempt right before the handler runs. It records the end
//! of a failed attempt, and clears the log after a success.
//!
//! An *open attempt* has two purposes. An attempt that stays open shows that a process has crashed. An *exclusive*
//! attempt is also a lock: the log refuses other attempts at the message, so copies of the message cannot run at the
//! same time. Heartbeats renew the lock. After a crash, it expires within the ack wait.
//!
//! During a move, two consumers get the message, and each has its log. So an exclusive attempt also locks the message in the log
//! of each partner that the consumer has found at its start. The later of two processes knows the other one's consumer.
//!
//! A log belongs to the first event with its id. A different event with that id becomes a dead letter when it meets the log.
//!
//! Opening an attempt costs a commit, so it happens only where [`OpenPolicy`] asks for it.

use std::{future::pending, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::sleep;
use uuid::Uuid;

use super::{
    classify::AttemptFailure,
    decide::{Progress, charge, is_isolated},
    group::AttemptGroup,
    in_flight::{Attempt, InFlightDelivery, OwnAttempt},
    running_consumer::RunningConsumer,
    settings::HandlerSettings,
    settlement::{LetterCause, LogOwner, Settlement},
};
use crate::{
    broker::DeadReason,
    error::StoreErrorKind,
    message::row::GIVEN_ID,
    middleware::second_run,
    store::{AttemptEnd, AttemptLog, Charge, MessageKey, OpenAttempt, Recorded, RuntimeStore},
    telemetry::Chain,
};

/// The most messages that one statement looks up in the inbox.
const LOOK_UP_PAGE: usize = 128;

/// The text that the attempt log gets if the database refuses the text of an error.
const REFUSED_TEXT: &str = "the database has refused the text of this error; see the log";

const SHARED_ID: &str = "a different event, or that of another tenant, has the same source and id, and is still being retried; the \
    publisher must give each event a new id. To handle this event too, replay it when the other one has ended";

/// The time from the beginning of a stop until the attempts that still run are excused. Most handlers end earlier, and
/// need no such statement.
const EXCUSE_AFTER: Duration = Duration::from_secs(1);

/// Which attempts are opened in the attempt log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OpenPolicy {
    Never,
    /// Attempts are opened from the second delivery on, to detect a message that crashes its process.
    AfterRedelivery,
    /// Each attempt is opened as exclusive, and so locks the message. This is for a handler without a transaction.
    /// In a transaction, the uncommitted inbox row would keep copies of the message from running.
    Exclusive,
}

/// The result of opening one attempt.
enum OpenOutcome {
    Opened,
    /// A copy of the message is running, or the runtime stops.
    Refused(Settlement),
}

impl<S: RuntimeStore> RunningConsumer<S> {
    /// Returns the message's attempt log, or `None` if the runtime stops first.
    ///
    /// At a first delivery, the log is taken to be empty, and is usually not read from the database.
    pub(super) async fn read_log(&self, attempt: &Attempt<'_>) -> Option<AttemptLog> {
        let consumer = &self.settings.name;
        let id = attempt.log_id();
        if attempt.rejoins_batch {
            return Some(attempt.log.clone());
        }
        // Otherwise the first attempt would have the idempotency key of another tenant's message that is being retried.
        let may_share_id =
            attempt.message.envelope.attribute(GIVEN_ID).is_some() && self.settings.has_inbox();
        if attempt.may_have_log() || attempt.message.may_reuse_id() || may_share_id {
            let read = || self.store.attempt_log(consumer, id);
            let log = self.until_database_works(read).await?;
            if attempt.may_have_log() || self.refusal_of_shared_id(attempt, &log).is_some() {
                return Some(log);
            }
        }
        // A replayed dead letter starts again with zero attempts. Its old log still exists if a process has crashed
        // between storing the dead letter and clearing the log.
        if attempt.message.is_replayed() {
            let clear = || self.store.clear(consumer, id, None);
            self.until_database_works(clear).await?;
        }
        Some(AttemptLog::default())
    }

    fn copy_id(&self, message: &MessageKey) -> Option<Uuid> {
        self.settings.has_inbox().then(|| message.copy_id())
    }

    /// Returns the cause of a message's dead letter, if `log` belongs to a different event with its id.
    pub(super) fn refusal_of_shared_id(
        &self,
        attempt: &Attempt<'_>,
        log: &AttemptLog,
    ) -> Option<LetterCause> {
        let own = self.copy_id(&attempt.message.key)?;
        (log.copy_id? != own).then(|| {
            let (reason, error) = match second_run(&attempt.message.envelope) {
                Some(text) => (DeadReason::SecondRun, text),
                None => (DeadReason::ReusedId, SHARED_ID.to_owned()),
            };
            LetterCause {
                log_owner: LogOwner::OtherMessage,
                ..LetterCause::new(reason, error, &AttemptLog::default())
            }
        })
    }

    /// Opens the attempts of a group, if it needs that. Settles and removes the messages that cannot start.
    pub(super) async fn open_attempts(
        &self,
        group: &mut AttemptGroup<'_>,
        handler: &HandlerSettings,
    ) {
        let has_redelivery = group.iter().any(Attempt::may_have_log);
        let exclusive_for = match self.settings.mode.open_policy(handler.inbox_mode) {
            OpenPolicy::Exclusive => self.settings.ack_wait,
            OpenPolicy::AfterRedelivery if has_redelivery => Duration::ZERO,
            OpenPolicy::AfterRedelivery | OpenPolicy::Never => return,
        };
        let opening = group
            .iter()
            .map(|attempt| self.open_or_settle(attempt, exclusive_for));
        let mut opened = join_all(opening).await.into_iter();
        group.retain(|_| opened.next() == Some(true));
    }

    /// Opens the attempt at a message, or else settles the message. Returns whether the attempt is open.
    async fn open_or_settle(&self, attempt: &Attempt<'_>, exclusive_for: Duration) -> bool {
        match self.open_attempt(attempt, exclusive_for).await {
            OpenOutcome::Opened => true,
            OpenOutcome::Refused(settlement) => {
                self.settle(attempt, settlement).await;
                false
            }
        }
    }

    async fn open_attempt(&self, attempt: &Attempt<'_>, exclusive_for: Duration) -> OpenOutcome {
        let consumer = &self.settings.name;
        let id = attempt.log_id();
        let mut own = attempt.in_flight.own_attempt.lock().await;
        // If a group has failed and was split, its messages run again with the open attempts of the first call.
        if own.is_some() {
            return OpenOutcome::Opened;
        }
        let open = OpenAttempt {
            attempt_id: Uuid::now_v7(),
            first: attempt.is_first(),
            isolated: is_isolated(&attempt.log),
            exclusive_for,
            copy_id: self.copy_id(&attempt.message.key),
            tenant: attempt.message.key.tenant(),
        };
        let Some(mut local) = OwnAttempt::new(id, open, &self.exclusive_attempts) else {
            return self.copy_is_running(attempt);
        };
        let partners = self
            .settings
            .partners(&attempt.message.envelope)
            .filter(|_| !exclusive_for.is_zero());
        // All consumers lock in the order of the names, so that one of them gets all locks.
        let mut names = Vec::from_iter(partners.chain([consumer]));
        names.sort_unstable();
        names.dedup();
        let mut is_opened = false;
        for name in names {
            let lock = || {
                if name == consumer {
                    self.store.open_attempt(name, id, &open)
                } else {
                    self.store.lock_attempts(name, id, &open)
                }
            };
            let refusal = match self.until_database_works(lock).await {
                Some(true) if name == consumer => {
                    is_opened = true;
                    continue;
                }
                Some(true) => {
                    local.partners.push(Arc::clone(name));
                    continue;
                }
                Some(false) => self.copy_is_running(attempt),
                None => OpenOutcome::Refused(Settlement::REDELIVER_NOW),
            };
            self.unlock_partners(&local).await;
            if is_opened {
                self.end_without_charge(&local, open.attempt_id).await;
            }
            return refusal;
        }
        *own = Some(local);
        OpenOutcome::Opened
    }

    /// Releases the locks of an attempt in the logs of the consumer's partners. After an error, they expire.
    async fn unlock_partners(&self, own: &OwnAttempt) {
        for partner in &own.partners {
            if let Err(error) = Box::pin(self.store.unlock_attempts(
                partner,
                own.id,
                own.open.attempt_id,
            ))
            .await
            {
                tracing::debug!(%partner, error = %Chain(&error), "a message stays locked for the ack wait");
            }
        }
    }

    /// Ends an open attempt that says nothing about its message. Returns whether the end is recorded.
    async fn end_without_charge(&self, own: &OwnAttempt, end_id: Uuid) -> bool {
        let end = AttemptEnd {
            attempt_id: end_id,
            opened: true,
            isolated: own.open.isolated,
            charge: Charge::Nothing,
            missing: None,
            error: None,
            copy_id: own.open.copy_id,
        };
        let consumer = &self.settings.name;
        let ended = self.store.finish_attempt(consumer, own.id, &end).await;
        let logged = ended.inspect_err(|error| {
            tracing::debug!(%consumer, error = %Chain(error), "the end of an attempt could not be recorded, and can count as a crash");
        });
        logged.is_ok()
    }

    fn copy_is_running(&self, attempt: &Attempt<'_>) -> OpenOutcome {
        tracing::debug!(
            consumer = %self.settings.name, message_id = %attempt.message.envelope.id,
            "the message is already being handled; this delivery waits"
        );
        OpenOutcome::Refused(Settlement::blocked(attempt.in_flight))
    }

    /// Excuses the attempts that outlast the beginning of a stop. A supervisor can kill the process before `stop_timeout`,
    /// and that kill says nothing about the messages.
    pub(super) async fn excuse_at_stop(&self, deliveries: &[InFlightDelivery]) -> ! {
        self.stop.cancelled().await;
        Box::pin(async {
            sleep(EXCUSE_AFTER).await;
            join_all(deliveries.iter().map(|in_flight| self.excuse(in_flight))).await;
        })
        .await;
        pending().await
    }

    /// Records the end of an attempt that still runs while the runtime stops. Without an end, the exit of the process
    /// would count as a crash.
    ///
    /// An exclusive attempt keeps its lock, because the work still runs.
    pub(super) async fn excuse(&self, in_flight: &InFlightDelivery) {
        let mut own = in_flight.own_attempt.lock().await;
        let Some(own) = own.as_mut().filter(|own| !own.is_excused) else {
            return;
        };
        // The end gets a new id. With the id of the open attempt, it would release the lock of an exclusive attempt.
        own.is_excused = self.end_without_charge(own, Uuid::now_v7()).await;
    }

    /// Records the end of an attempt, and returns the new log. Returns `None` if the runtime stops first.
    pub(super) async fn record_end(
        &self,
        attempt: &Attempt<'_>,
        failure: &AttemptFailure,
    ) -> Option<AttemptLog> {
        let own = attempt.in_flight.own_attempt.lock().await.take();
        if let Some(own) = &own {
            self.unlock_partners(own).await;
        }
        let opened = own.as_ref().is_some_and(|own| !own.is_excused);
        let open = own.map(|own| own.open);
        let progress = match attempt.progress {
            Progress::Advanced => Progress::Advanced,
            Progress::Unchanged => failure.progress(&attempt.log),
        };
        let charge = charge(failure.class, &attempt.log, progress);
        if open.is_none() && charge == Charge::Nothing {
            return Some(attempt.log.clone());
        }
        let end = AttemptEnd {
            attempt_id: open.map_or_else(Uuid::now_v7, |open| open.attempt_id),
            opened,
            isolated: open.is_some_and(|open| open.isolated),
            charge,
            missing: failure.missing(),
            error: (charge != Charge::Nothing).then(|| failure.text.clone()),
            copy_id: self.copy_id(&attempt.message.key),
        };
        let without_text = AttemptEnd {
            error: end.error.as_ref().map(|_| REFUSED_TEXT.to_owned()),
            ..end.clone()
        };
        let consumer = &self.settings.name;
        let id = attempt.log_id();
        let record = || async {
            match self.store.finish_attempt(consumer, id, &end).await {
                // The error's text is the only free-form value, so it is the likely cause of a refusal. The database
                // would refuse the same text again, and the message would never be settled.
                Err(error) if error.kind() == StoreErrorKind::Other => {
                    self.store.finish_attempt(consumer, id, &without_text).await
                }
                recorded => recorded,
            }
        };
        self.until_database_works(record).await
    }

    /// Removes the open attempt of a handled message from the attempt log.
    ///
    /// The DELETE runs after the handler's commit, and not in the handler's transaction. If the database had rolled
    /// that transaction back early, a DELETE in it would commit alone, and erase the attempts of a message that has not
    /// succeeded.
    pub(super) async fn clear_attempt(&self, in_flight: &InFlightDelivery) {
        let own = in_flight.own_attempt.lock().await.take();
        if let Some(own) = own {
            Box::pin(self.clear_log(own.id, Some(own.open.attempt_id))).await;
            self.unlock_partners(&own).await;
        }
    }

    /// Removes the rows of those `possible_copies` that another call has handled. That call knew of no row, and its
    /// acknowledgement has ended the redeliveries of the copy.
    pub(super) async fn clear_handled(&self, possible_copies: &[MessageKey]) {
        let inboxes = self.settings.inboxes.iter().map(|(_, inbox)| inbox);
        let inboxes = std::collections::BTreeSet::from_iter(inboxes.chain([&self.settings.name]));
        let pages = possible_copies.chunks(LOOK_UP_PAGE);
        let searches =
            Vec::from_iter(pages.flat_map(|keys| inboxes.iter().map(move |inbox| (*inbox, keys))));
        for (inbox, keys) in searches {
            let Ok(found) = self.store.look_up(inbox, keys).await else {
                return;
            };
            for (key, recorded) in keys.iter().zip(found) {
                if recorded == Recorded::Duplicate {
                    self.clear_log(key.id_in_source(), None).await;
                }
            }
        }
    }

    /// Removes the row `id` of the attempt log, unless another delivery has locked it with an exclusive attempt.
    /// `own_attempt` is the id of the caller's attempt, whose lock does not prevent the removal.
    pub(super) async fn clear_log(&self, id: Uuid, own_attempt: Option<Uuid>) {
        let consumer = &self.settings.name;
        if let Err(error) = self.store.clear(consumer, id, own_attempt).await {
            tracing::debug!(%consumer, error = %Chain(&error), "a row of the attempt log stays until it is pruned");
        }
    }
}
