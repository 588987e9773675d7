//! This module lists the calls of a consumer's handlers that run in this process. The list is in memory, so a quick
//! call costs no write to the database.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;

use crate::{
    handler::ReceivedMessage,
    middleware::CallState,
    periods::Periods,
    problem::{Problem, ProblemKind},
    store::{Interruption, MessageKey, RunningMessage},
    text::one_line,
};

/// A call that has run for this time is listed for operators.
const LONG: Duration = Duration::from_secs(5);
const MOST_LISTED: usize = 50;

#[derive(Debug, Default)]
pub(crate) struct RunningCalls(Mutex<NumberedCalls>);

#[derive(Debug, Default)]
struct NumberedCalls {
    last_number: u64,
    /// The calls by their serial numbers, so the oldest call comes first.
    calls: BTreeMap<u64, ListedCall>,
}

#[derive(Debug)]
struct ListedCall {
    /// The first message of the call.
    message: ReceivedMessage,
    /// The keys of the other messages of a batch or a shared transaction.
    other_keys: Vec<MessageKey>,
    since: SystemTime,
    timeout: Duration,
    state: Arc<CallState>,
}

impl ListedCall {
    fn keys(&self) -> impl Iterator<Item = MessageKey> {
        self.other_keys.iter().copied().chain([self.message.key])
    }

    fn is_long(&self) -> bool {
        self.since.elapsed().is_ok_and(|time| time > LONG)
    }

    /// Returns whether the call still runs well after its time-out. A call whose timer is paused is not overdue.
    fn is_overdue(&self) -> bool {
        let limit = self.timeout.saturating_add(Periods::current().recovery);
        self.since.elapsed().is_ok_and(|time| time > limit)
            && self.state.timer.has_expired(Duration::ZERO)
    }

    fn describe(&self, consumer: &str) -> RunningMessage {
        let envelope = &self.message.envelope;
        RunningMessage {
            consumer: consumer.to_owned(),
            message_id: envelope.id,
            event_type: one_line(&envelope.event_type, 200),
            key: envelope.key.as_deref().map(|key| one_line(key, 200)),
            tenant: self.message.key.tenant(),
            attempt: self.message.attempt,
            since: self.since,
            timeout: self.timeout,
        }
    }
}

impl RunningCalls {
    /// Lists a call until the returned guard is dropped. Returns `None` if there are no `messages`.
    pub(crate) fn enter<'a>(
        &self,
        mut messages: impl Iterator<Item = &'a ReceivedMessage>,
        timeout: Duration,
        call_state: Arc<CallState>,
    ) -> Option<RunningCall<'_>> {
        let call = ListedCall {
            message: messages.next()?.clone(),
            other_keys: messages.map(|message| message.key).collect(),
            since: SystemTime::now(),
            timeout,
            state: call_state,
        };
        let mut running = self.0.lock();
        running.last_number += 1;
        let number = running.last_number;
        running.calls.insert(number, call);
        Some(RunningCall { all: self, number })
    }

    /// Returns the keys of all messages of the running calls, by the names of their inboxes.
    pub(crate) fn keys(&self) -> std::collections::BTreeMap<Arc<str>, Vec<MessageKey>> {
        let mut all = std::collections::BTreeMap::<_, Vec<_>>::new();
        for call in self.0.lock().calls.values() {
            all.entry(Arc::clone(&call.message.inbox))
                .or_default()
                .extend(call.keys());
        }
        all
    }

    /// Interrupts each call that has one of the messages `cancelled`.
    pub(crate) fn interrupt(&self, cancelled: &[MessageKey]) {
        for call in self.0.lock().calls.values() {
            if call.keys().any(|key| cancelled.contains(&key)) {
                call.state.job.interrupt(Interruption::Cancelled);
            }
        }
    }

    /// Returns the calls that have been running for more than [`LONG`], the oldest first.
    pub(crate) fn long(&self, consumer: &str) -> Vec<RunningMessage> {
        let running = self.0.lock();
        let calls = running.calls.values().take(MOST_LISTED);
        let long = calls.take_while(|call| call.is_long());
        long.map(|call| call.describe(consumer)).collect()
    }

    /// Returns a problem if a call continues although its time-out should have ended it. A long call within its
    /// time-out is not a problem.
    pub(crate) fn overdue(&self, consumer: &str) -> Option<Problem> {
        let running = self.0.lock();
        let call = running.calls.values().find(|call| call.is_overdue())?;
        let id = call.message.envelope.id;
        let summary = format!("consumer `{consumer}` runs message {id} beyond its time-out");
        let problem = Problem::new(ProblemKind::Stalled, summary).of_consumer(consumer);
        Some(problem.about("overdue").began(call.since))
    }
}

pub(crate) struct RunningCall<'a> {
    all: &'a RunningCalls,
    number: u64,
}

impl Drop for RunningCall<'_> {
    fn drop(&mut self) {
        self.all.0.lock().calls.remove(&self.number);
    }
}
