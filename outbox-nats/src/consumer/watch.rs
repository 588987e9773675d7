//! Checks periodically whether a consumer's streams have changed, and then makes the consumer subscribe again.

use std::time::Duration;

use outbox_core::{broker::BrokerErrorKind, periods::Periods};
use tokio::time::{Instant, sleep};

use super::{
    plan::{DurableLookup, MovedSubject, StreamPlan},
    problems::{ProblemTopic, StreamProblems},
    reader::{ConsumerReader, PlannedStream},
};
use crate::{
    durable::moved::has_unsettled, stream::locate::no_stream, subscription::ResubscribeSignal,
    text::chain,
};

/// The interval of the checks while a stream is missing, cannot be opened, or is being drained.
const INCOMPLETE_PLAN_INTERVAL: Duration = Duration::from_secs(2);
/// The longest time between two searches for durables in all streams. A search takes one request per stream. The first
/// searches come sooner, because the processes of a deploy start one after the other.
const MAX_SEARCH_INTERVAL: Duration = Duration::from_secs(60);

/// The background task that compares a subscription's plan with the server.
pub(super) struct PlanWatch {
    /// The streams that the plan reads or has found obsolete. The search for durables skips them.
    pub(super) known: Vec<String>,
    pub(super) reader: ConsumerReader,
    pub(super) plan: StreamPlan,
    /// The planned streams that could not be opened. Each round tries them again.
    pub(super) failed: Vec<PlannedStream>,
    pub(super) problems: StreamProblems,
    pub(super) resubscribe: ResubscribeSignal,
}

impl PlanWatch {
    /// Runs the checks until the task is aborted. The checks continue after a change, because the standby of an ordered
    /// consumer does not subscribe again, and still has to report current problems.
    pub(super) async fn run(mut self) {
        // A durable that is created from now on also has to deliver the messages since the instance's start.
        if let Some(instance) = &mut self.reader.instance {
            instance.is_late = true;
        }
        let mut searched_at = Instant::now();
        let mut search_interval = Periods::current().stream_watch;
        loop {
            sleep(self.interval()).await;
            self.locate().await;
            self.check_draining().await;
            self.open_failed().await;
            if searched_at.elapsed() >= search_interval {
                self.list_other_streams().await;
                searched_at = Instant::now();
                search_interval = MAX_SEARCH_INTERVAL.min(search_interval * 2);
            }
            self.search_unresponsive().await;
        }
    }

    /// Returns the time until the next round of checks.
    fn interval(&self) -> Duration {
        let is_complete = self.plan.located.missing.is_empty()
            && self.plan.draining.is_empty()
            && self.failed.is_empty();
        if is_complete {
            Periods::current().stream_watch
        } else {
            INCOMPLETE_PLAN_INTERVAL
        }
    }

    fn subscribe_again(&self, why: &str) {
        self.reader.subscribe_again(&self.resubscribe, why);
    }

    /// Reports the first subject that no stream carries as a problem, or clears that problem.
    pub(super) fn report_missing(&self) {
        let ConsumerReader {
            provision, spec, ..
        } = &self.reader;
        let missing = self.plan.located.missing.first();
        let error = missing.map(|subject| no_stream(&provision.streams, subject).to_string());
        self.problems.set(&spec.name, ProblemTopic::Subjects, error);
    }

    /// Asks again which streams carry the consumer's subjects, and subscribes again if a stream has gained one.
    async fn locate(&mut self) {
        if self.plan.located.denied {
            return;
        }
        let Ok(located) = self.reader.locate().await else {
            return;
        };
        let before = std::mem::replace(&mut self.plan.located, located);
        if let Some(why) = self.plan.located.added_to(&before) {
            self.subscribe_again(&why);
        }
        self.report_missing();
    }

    /// Subscribes again when the old streams of all moved subjects have no unsettled messages left.
    async fn check_draining(&mut self) {
        let api = &self.reader.api;
        let name = self.reader.name();
        for MovedSubject {
            old_stream: stream,
            filter,
        } in &self.plan.draining
        {
            let is_draining = match api.consumer(stream, &name).await {
                Ok(info) => has_unsettled(api, stream, &info, std::slice::from_ref(filter))
                    .await
                    .unwrap_or(true),
                Err(error) => !error.is_missing(),
            };
            if is_draining {
                return;
            }
        }
        if !std::mem::take(&mut self.plan.draining).is_empty() {
            self.subscribe_again(
                "it has handled the rest of a subject that has moved to another stream",
            );
        }
    }

    /// Tries the streams again that could not be opened, and subscribes again if one works or is no longer needed.
    async fn open_failed(&mut self) {
        for planned in std::mem::take(&mut self.failed) {
            let is_wanted = planned.subjects.is_empty()
                || self.plan.located.streams.contains_key(&planned.stream);
            let error = if is_wanted {
                let opened = self.reader.open(&planned, &self.resubscribe).await;
                // A lost position needs the inbox's history, which only the caller can provide when it subscribes again.
                opened
                    .err()
                    .filter(|error| error.kind() != BrokerErrorKind::PositionLost)
            } else {
                None
            };
            let text = error.as_ref().map(|error| chain(error));
            self.problems.set(
                &self.reader.spec.name,
                ProblemTopic::Stream(planned.stream.clone()),
                text,
            );
            match error {
                Some(_) => self.failed.push(planned),
                None => self.subscribe_again(&format!("stream `{}` has changed", planned.stream)),
            }
        }
    }

    /// Marks all unknown streams for a search. Another build can have created a durable in one of them, and after that
    /// build's rollback no process would read the durable.
    async fn list_other_streams(&mut self) {
        let located = &self.plan.located;
        if let Ok(mut streams) = self.reader.streams_to_search(located).await {
            streams.retain(|stream| {
                !self.known.contains(stream) && !located.streams.contains_key(stream)
            });
            self.plan.unresponsive = streams;
        }
    }

    /// Asks each stream that has not answered yet for the consumer's durable, and subscribes again if there is one.
    async fn search_unresponsive(&mut self) {
        for stream in std::mem::take(&mut self.plan.unresponsive) {
            match self.reader.find_durable(&stream).await {
                DurableLookup::Found(_) => {
                    self.subscribe_again(&format!("it has a durable in stream `{stream}`"))
                }
                DurableLookup::Absent => {}
                DurableLookup::NoAnswer => self.plan.unresponsive.push(stream),
            }
        }
    }
}
