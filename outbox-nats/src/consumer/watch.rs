//! Notices that a consumer has to subscribe again, because it can read other streams than before.

use std::time::Duration;

use outbox_core::{
    broker::{BrokerErrorKind, Instance},
    periods::Periods,
};
use tokio::time::{Instant, sleep};

use super::{
    plan::StreamPlan,
    problems::{ProblemTopic, StreamProblems},
    reader::{ConsumerReader, PlannedStream},
};
use crate::{
    durable::moved::has_unsettled, stream::locate::no_stream, subscription::ResubscribeSignal,
    text::chain,
};

/// How often the server is asked for streams while the consumer waits for one.
const WAITING: Duration = Duration::from_secs(2);
/// The longest time between two searches in all streams, which take one request per stream. The first ones come sooner, since the
/// processes of a deploy start one after the other.
const SEARCH: Duration = Duration::from_secs(60);

pub(super) struct PlanWatch {
    /// The streams whose durables the plan has dealt with.
    pub(super) known: Vec<String>,
    pub(super) reader: ConsumerReader,
    pub(super) plan: StreamPlan,
    /// The parts that could not be opened.
    pub(super) failed: Vec<PlannedStream>,
    pub(super) problems: StreamProblems,
    pub(super) resubscribe: ResubscribeSignal,
}

impl PlanWatch {
    /// Continues after a change. A standby of an ordered consumer does not subscribe again, and still reports the problems.
    pub(super) async fn run(mut self) {
        self.reader.instance = self.reader.instance.map(|it| Instance {
            is_late: true,
            ..it
        });
        let (mut searched, mut pause) = (Instant::now(), Periods::current().stream_watch);
        loop {
            let StreamPlan {
                located, draining, ..
            } = &self.plan;
            let waits =
                !(located.missing.is_empty() && draining.is_empty() && self.failed.is_empty());
            sleep(if waits {
                WAITING
            } else {
                Periods::current().stream_watch
            })
            .await;
            self.locate().await;
            self.count_moved().await;
            self.open_failed().await;
            if searched.elapsed() >= pause {
                self.list_others().await;
                (searched, pause) = (Instant::now(), SEARCH.min(pause * 2));
            }
            self.search_unresponsive().await;
        }
    }

    fn change(&self, why: &str) {
        self.reader.subscribe_again(&self.resubscribe, why);
    }

    pub(super) fn report_missing(&self) {
        let ConsumerReader {
            provision, spec, ..
        } = &self.reader;
        let missing = self.plan.located.missing.first();
        let error = missing.map(|subject| no_stream(&provision.streams, subject).to_string());
        self.problems.set(&spec.name, ProblemTopic::Subjects, error);
    }

    async fn locate(&mut self) {
        if self.plan.located.denied {
            return;
        }
        let Ok(located) = self.reader.locate().await else {
            return;
        };
        let before = std::mem::replace(&mut self.plan.located, located);
        if let Some(why) = self.plan.located.added_to(&before) {
            self.change(&why);
        }
        self.report_missing();
    }

    async fn count_moved(&mut self) {
        let (api, name) = (&self.reader.api, self.reader.name());
        for (stream, filter) in &self.plan.draining {
            let left = match api.consumer(stream, &name).await {
                Ok(info) => has_unsettled(api, stream, &info, std::slice::from_ref(filter))
                    .await
                    .unwrap_or(true),
                Err(error) => !error.is_missing(),
            };
            if left {
                return;
            }
        }
        if !std::mem::take(&mut self.plan.draining).is_empty() {
            self.change("it has handled the rest of a subject that has moved to another stream");
        }
    }

    async fn open_failed(&mut self) {
        for planned in std::mem::take(&mut self.failed) {
            let is_wanted = planned.subjects.is_empty()
                || self.plan.located.streams.contains_key(&planned.stream);
            let error = match is_wanted {
                true => self.reader.open(&planned, &self.resubscribe).await.err(),
                false => None,
            };
            let error = error.filter(|error| error.kind() != BrokerErrorKind::PositionLost);
            let text = error.as_ref().map(|error| chain(error));
            self.problems.set(
                &self.reader.spec.name,
                ProblemTopic::Stream(planned.stream.clone()),
                text,
            );
            match error {
                Some(_) => self.failed.push(planned),
                None => self.change(&format!("stream `{}` has changed", planned.stream)),
            }
        }
    }

    /// Another build can have created a durable in another stream. After its rollback, no other process would read that durable.
    async fn list_others(&mut self) {
        let located = &self.plan.located;
        if let Ok(mut streams) = self.reader.streams_to_search(located).await {
            streams.retain(|it| !self.known.contains(it) && !located.streams.contains_key(it));
            self.plan.unresponsive = streams;
        }
    }

    async fn search_unresponsive(&mut self) {
        for stream in std::mem::take(&mut self.plan.unresponsive) {
            match self.reader.find_durable(&stream).await {
                Some(Some(_)) => self.change(&format!("it has a durable in stream `{stream}`")),
                Some(None) => {}
                None => self.plan.unresponsive.push(stream),
            }
        }
    }
}
