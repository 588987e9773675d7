//! Notices that a consumer has to subscribe again, because it can read other streams than before.

use std::time::Duration;

use outbox_core::{
    broker::{BrokerErrorKind, Instance},
    periods::Periods,
};
use tokio::time::{Instant, sleep};

use super::{
    plan::Plan,
    problems::{Problems, Scope},
    reader::{Part, Reader},
};
use crate::{
    durable::moved::is_left, stream::locate::no_stream, subscription::Changed, text::chain,
};

/// How often the server is asked for streams while the consumer waits for one.
const WAITING: Duration = Duration::from_secs(2);
/// The longest time between two searches in all streams, which take one request per stream. The first ones come sooner, since the
/// processes of a deploy start one after the other.
const SEARCH: Duration = Duration::from_secs(60);

pub(super) struct Watch {
    /// The streams whose durables the plan has dealt with.
    pub(super) known: Vec<String>,
    pub(super) reader: Reader,
    pub(super) plan: Plan,
    /// The parts that could not be opened.
    pub(super) failed: Vec<Part>,
    pub(super) problems: Problems,
    pub(super) changed: Changed,
}

impl Watch {
    /// Continues after a change. A standby of an ordered consumer does not subscribe again, and still reports the problems.
    pub(super) async fn run(mut self) {
        self.reader.instance = self.reader.instance.map(|it| Instance {
            is_late: true,
            ..it
        });
        let (mut searched, mut pause) = (Instant::now(), Periods::current().stream_watch);
        loop {
            let Plan {
                carriers, draining, ..
            } = &self.plan;
            let waits =
                !(carriers.missing.is_empty() && draining.is_empty() && self.failed.is_empty());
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
            self.ask_silent().await;
        }
    }

    fn change(&self, why: &str) {
        self.reader.subscribe_again(&self.changed, why);
    }

    pub(super) fn report_missing(&self) {
        let Reader {
            provision, spec, ..
        } = &self.reader;
        let missing = self.plan.carriers.missing.first();
        let error = missing.map(|subject| no_stream(&provision.streams, subject).to_string());
        self.problems.set(&spec.name, Scope::Subjects, error);
    }

    async fn locate(&mut self) {
        if self.plan.carriers.denied {
            return;
        }
        let Ok(carriers) = self.reader.locate().await else {
            return;
        };
        let before = std::mem::replace(&mut self.plan.carriers, carriers);
        if let Some(why) = self.plan.carriers.added_to(&before) {
            self.change(&why);
        }
        self.report_missing();
    }

    async fn count_moved(&mut self) {
        let (api, name) = (&self.reader.api, self.reader.name());
        for (stream, filter) in &self.plan.draining {
            let left = match api.consumer(stream, &name).await {
                Ok(info) => is_left(api, stream, &info, std::slice::from_ref(filter))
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
        for part in std::mem::take(&mut self.failed) {
            let is_wanted =
                part.subjects.is_empty() || self.plan.carriers.streams.contains_key(&part.stream);
            let error = match is_wanted {
                true => self.reader.open(&part, &self.changed).await.err(),
                false => None,
            };
            let error = error.filter(|error| error.kind() != BrokerErrorKind::PositionLost);
            let text = error.as_ref().map(|error| chain(error));
            self.problems.set(
                &self.reader.spec.name,
                Scope::Stream(part.stream.clone()),
                text,
            );
            match error {
                Some(_) => self.failed.push(part),
                None => self.change(&format!("stream `{}` has changed", part.stream)),
            }
        }
    }

    /// Another build can have created a durable in another stream. After its rollback, no other process would read that durable.
    async fn list_others(&mut self) {
        let carriers = &self.plan.carriers;
        if let Ok(mut streams) = self.reader.streams_to_search(carriers).await {
            streams.retain(|it| !self.known.contains(it) && !carriers.streams.contains_key(it));
            self.plan.silent = streams;
        }
    }

    async fn ask_silent(&mut self) {
        for stream in std::mem::take(&mut self.plan.silent) {
            match self.reader.look_into(&stream).await {
                Some(Some(_)) => self.change(&format!("it has a durable in stream `{stream}`")),
                Some(None) => {}
                None => self.plan.silent.push(stream),
            }
        }
    }
}
