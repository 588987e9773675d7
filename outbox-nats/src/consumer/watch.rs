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

/// The interval of the checks while a stream is missing, cannot be opened, or still has messages of a subject that has
/// moved to another stream.
const INCOMPLETE_PLAN_INTERVAL: Duration = Duration::from_secs(2);
/// The longest time between two searches of all streams for durables of the consumer. A search takes one request per
/// stream. The first searches come sooner, because during a deploy, a process that starts later can create such a
/// durable.
const MAX_SEARCH_INTERVAL: Duration = Duration::from_secs(60);

/// The background task that checks whether the streams that a subscription has chosen, its plan, are still the right
/// ones.
pub(super) struct PlanWatch {
    /// The streams that the consumer reads, and those in which its durable is no longer needed. The search for further
    /// durables of the consumer skips these streams.
    pub(super) known: Vec<String>,
    pub(super) reader: ConsumerReader,
    pub(super) plan: StreamPlan,
    /// The planned streams that could not be opened. Each round tries them again.
    pub(super) failed: Vec<PlannedStream>,
    pub(super) problems: StreamProblems,
    pub(super) resubscribe: ResubscribeSignal,
}

impl PlanWatch {
    /// Runs the checks until the task is aborted. The checks continue even after they have asked for a new
    /// subscription. A process that is only the standby for an ordered consumer keeps its old subscription, and still
    /// has to report current problems.
    pub(super) async fn run(mut self) {
        // For a consumer on every instance, a durable normally starts with new messages. A durable that is created from
        // now on is late, so it also has to deliver the messages that were stored since the runtime started.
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
                // `PositionLost` means that the durable's start has to be computed from the inbox table. Only the
                // caller can read that table. So the error is dropped here, which makes the caller subscribe again.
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

    /// Puts all streams that the consumer does not read into `plan.unresponsive`, so that they are asked for a durable
    /// of the consumer. A newer version of the service can have created a durable there. If that version is rolled
    /// back, no process would read the durable otherwise.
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
