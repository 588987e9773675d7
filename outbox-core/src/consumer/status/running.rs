//! The handler calls of a consumer that run in this process. They are kept in memory, so a quick call costs no write.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;

use crate::{
    handler::Message,
    middleware::Progress,
    periods::Periods,
    problem::{Problem, ProblemKind},
    store::RunningMessage,
    text::one_line,
};

/// Operators see a call after this time.
const LONG: Duration = Duration::from_secs(5);
const MOST_LISTED: usize = 50;

#[derive(Debug, Default)]
pub(crate) struct RunningCalls(Mutex<Calls>);

#[derive(Debug, Default)]
struct Calls {
    next: u64,
    /// In the order of their starts.
    calls: BTreeMap<u64, (Message, SystemTime, Duration, Arc<Progress>)>,
}

impl RunningCalls {
    /// Records a call until the result is dropped.
    pub(crate) fn enter(
        &self,
        message: &Message,
        timeout: Duration,
        progress: Arc<Progress>,
    ) -> RunningCall<'_> {
        let call = (message.clone(), SystemTime::now(), timeout, progress);
        let mut running = self.0.lock();
        running.next += 1;
        let number = running.next;
        running.calls.insert(number, call);
        RunningCall { all: self, number }
    }

    /// The calls that have been running for long, the oldest first.
    pub(crate) fn long(&self, consumer: &str) -> Vec<RunningMessage> {
        let running = self.0.lock();
        let calls = running.calls.values().take(MOST_LISTED);
        let long = calls.take_while(|(_, since, ..)| since.elapsed().is_ok_and(|time| time > LONG));
        long.map(|(message, since, timeout, _)| RunningMessage {
            consumer: consumer.to_owned(),
            message_id: message.envelope.id,
            event_type: one_line(&message.envelope.event_type, 200),
            key: message
                .envelope
                .key
                .as_deref()
                .map(|key| one_line(key, 200)),
            attempt: message.attempt,
            since: *since,
            timeout: *timeout,
        })
        .collect()
    }

    /// A call that its time-out has not ended. Any other call is no problem, however long it takes.
    pub(crate) fn overdue(&self, consumer: &str) -> Option<Problem> {
        self.0.lock().calls.values().find_map(|call| {
            let (message, since, timeout, progress) = call;
            let limit = timeout.saturating_add(Periods::current().recovery);
            let has_expired = || progress.timer.has_expired(Duration::ZERO);
            (since.elapsed().ok()? > limit && has_expired()).then_some(())?;
            let id = message.envelope.id;
            let summary = format!("consumer `{consumer}` runs message {id} beyond its time-out");
            let problem = Problem::new(ProblemKind::Stalled, summary).of_consumer(consumer);
            Some(problem.about("overdue").began(*since))
        })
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
