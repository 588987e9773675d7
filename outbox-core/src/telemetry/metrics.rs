//! Records the metrics of a service.
//!
//! The guide lists the names and labels. Each value of a label creates a time series, so a label must have few values.
//! A label is never a message id, a key or a tenant.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::recorder::TimeSeries;
use crate::broker::{ConsumerBacklog, DeadReason};

/// Records metrics with the label `service`. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Metrics {
    service: Arc<str>,
    /// The counters that have to exist before their first increase.
    counters: Arc<Mutex<BTreeSet<NamedCounter>>>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct NamedCounter {
    name: &'static str,
    labels: Vec<(&'static str, String)>,
}

/// The values of the label `result` of `outbox_deliveries_total`.
const RESULTS: [&str; 9] = [
    "ok",
    "duplicate",
    "replaced",
    "cancelled",
    "retry",
    "unavailable",
    "busy",
    "outage",
    "dead",
];

impl Metrics {
    pub(crate) fn new(service: Arc<str>) -> Self {
        Self {
            service,
            counters: Arc::default(),
        }
    }

    /// Creates a counter at zero. Prometheus computes an increase from two samples, so it misses a first value.
    fn declare(&self, name: &'static str, labels: &[(&'static str, &str)]) {
        self.series(name, labels).add(0);
        let labels = labels.iter().map(|&(name, value)| (name, value.to_owned()));
        self.counters.lock().insert(NamedCounter {
            name,
            labels: labels.collect(),
        });
    }

    /// Creates the counters again, for a recorder that the application has installed since.
    pub(crate) fn declare_again(&self) {
        for NamedCounter { name, labels } in &*self.counters.lock() {
            let labels = Vec::from_iter(labels.iter().map(|(name, value)| (*name, value.as_str())));
            self.series(name, &labels).add(0);
        }
    }

    const fn series<'a>(
        &'a self,
        name: &'static str,
        labels: &'a [(&'static str, &'a str)],
    ) -> TimeSeries<'a> {
        TimeSeries {
            name,
            service: &self.service,
            labels,
        }
    }

    /// Returns whether the application has installed a recorder. Work that serves only metrics is skipped otherwise.
    pub(crate) fn are_recorded(&self) -> bool {
        self.series("outbox_running", &[]).is_recorded()
    }

    /// Records that this process has a runtime that runs.
    pub(crate) fn runtime_runs(&self) {
        self.series("outbox_running", &[]).set(1.0);
    }

    /// Records that the runtime of this process has stopped.
    pub(crate) fn runtime_stopped(&self) {
        self.series("outbox_running", &[]).set(0.0);
    }

    /// Records how many problems of one kind need a person. `component` is empty for a problem of the whole service.
    pub(crate) fn problems(&self, code: &str, component: &str, count: u64) {
        let labels = [("code", code), ("component", component)];
        self.series("outbox_problems", &labels).set_count(count);
    }

    /// Creates the counters of a consumer at zero.
    pub(crate) fn consumer_starts<'a>(
        &self,
        consumer: &str,
        event_types: impl Iterator<Item = &'a str>,
    ) {
        for reason in DeadReason::ALL {
            let labels = [("consumer", consumer), ("reason", reason.as_str())];
            self.declare("outbox_dead_lettered_total", &labels);
        }
        for event_type in event_types {
            for result in RESULTS {
                let labels = [
                    ("consumer", consumer),
                    ("type", event_type),
                    ("result", result),
                ];
                self.declare("outbox_deliveries_total", &labels);
            }
        }
    }

    /// Creates the counter of an operation's failures at zero.
    pub(crate) fn operation_exists(&self, operation: &'static str) {
        self.declare(
            "outbox_operation_failures_total",
            &[("operation", operation)],
        );
    }

    /// Counts one failure of an operation of outbox.
    pub(crate) fn operation_failed(&self, operation: &'static str) {
        let labels = [("operation", operation)];
        self.series("outbox_operation_failures_total", &labels)
            .add(1);
    }

    /// Counts events that the broker has confirmed.
    pub(crate) fn published(&self, target: &str, count: u64) {
        let labels = [("target", target), ("result", "ok")];
        self.series("outbox_publishes_total", &labels).add(count);
    }

    /// Counts the failures to publish that count as an attempt of their event. Failures during an outage do not count.
    pub(crate) fn publish_failed(&self, target: &str, count: u64) {
        let labels = [("target", target), ("result", "failed")];
        self.series("outbox_publishes_total", &labels).add(count);
    }

    /// Records the time from the insert of an event to the broker's confirmation.
    pub(crate) fn publish_lag(&self, target: &str, lag: Duration) {
        let labels = [("target", target)];
        self.series("outbox_publish_lag_seconds", &labels)
            .record(lag);
    }

    /// Records that this process has the lease of the target's relay.
    pub(crate) fn relay_is_leader(&self, target: &str) {
        let labels = [("target", target)];
        self.series("outbox_relay_leader", &labels).set(1.0);
    }

    /// Records that this process does not have the lease of the target's relay.
    pub(crate) fn relay_is_not_leader(&self, target: &str) {
        let labels = [("target", target)];
        self.series("outbox_relay_leader", &labels).set(0.0);
        for result in ["ok", "failed"] {
            self.declare(
                "outbox_publishes_total",
                &[("target", target), ("result", result)],
            );
        }
    }

    /// Records the backlog of an outbox, with its held events per reason.
    pub(crate) fn backlog(
        &self,
        target: &str,
        pending: u64,
        oldest: Duration,
        held: &[(&'static str, u64)],
    ) {
        let labels = [("target", target)];
        self.series("outbox_pending_events", &labels)
            .set_count(pending);
        self.series("outbox_oldest_pending_age_seconds", &labels)
            .set(oldest.as_secs_f64());
        for &(reason, count) in held {
            let labels = [("target", target), ("reason", reason)];
            self.series("outbox_held_events", &labels).set_count(count);
        }
    }

    /// Counts messages whose delivery has ended with `result`.
    pub(crate) fn handled(
        &self,
        consumer: &str,
        event_type: &str,
        result: &'static str,
        messages: usize,
    ) {
        let labels = [
            ("consumer", consumer),
            ("type", event_type),
            ("result", result),
        ];
        self.series("outbox_deliveries_total", &labels)
            .add(messages as u64);
    }

    /// Records how long the handling of a message or a batch took, including the layers, the inbox and the commit.
    pub(crate) fn handler_duration(&self, consumer: &str, event_type: &str, took: Duration) {
        let labels = [("consumer", consumer), ("type", event_type)];
        self.series("outbox_handler_duration_seconds", &labels)
            .record(took);
    }

    /// Records the time from the insert of an event to the handler's commit.
    pub(crate) fn end_to_end_latency(&self, consumer: &str, time: Duration) {
        let labels = [("consumer", consumer)];
        self.series("outbox_end_to_end_latency_seconds", &labels)
            .record(time);
    }

    /// Counts a message that has become a dead letter.
    pub(crate) fn dead_lettered(&self, consumer: &str, reason: &'static str) {
        let labels = [("consumer", consumer), ("reason", reason)];
        self.series("outbox_dead_lettered_total", &labels).add(1);
    }

    /// Records the number of dead letters that the service's consumers have.
    pub(crate) fn dead_letter_count(&self, count: u64) {
        self.series("outbox_dead_letters", &[]).set_count(count);
    }

    /// Records the backlog of a consumer.
    pub(crate) fn consumer_pending(&self, consumer: &str, backlog: ConsumerBacklog) {
        let labels = [("consumer", consumer)];
        self.series("outbox_consumer_pending", &labels)
            .set_count(backlog.pending);
        self.series("outbox_consumer_ack_pending", &labels)
            .set_count(backlog.ack_pending);
    }

    /// Records the age of the oldest message that waits for a consumer.
    pub(crate) fn consumer_oldest(&self, consumer: &str, age: Duration) {
        let labels = [("consumer", consumer)];
        self.series("outbox_consumer_oldest_age_seconds", &labels)
            .set(age.as_secs_f64());
    }

    /// Records that a consumer has stopped pulling, because its database is unavailable or an operator has paused it.
    pub(crate) fn consumer_paused(&self, consumer: &str) {
        let labels = [("consumer", consumer)];
        self.series("outbox_consumer_paused", &labels).set(1.0);
    }

    /// Records that the pause of a consumer has ended.
    pub(crate) fn consumer_resumed(&self, consumer: &str) {
        let labels = [("consumer", consumer)];
        self.series("outbox_consumer_paused", &labels).set(0.0);
    }

    /// Records the number of open sagas with one name, and the age of the oldest.
    pub(crate) fn open_sagas(&self, saga: &'static str, count: u64, oldest: Duration) {
        let labels = [("saga", saga)];
        self.series("outbox_open_sagas", &labels).set_count(count);
        self.series("outbox_oldest_saga_age_seconds", &labels)
            .set(oldest.as_secs_f64());
    }
}
