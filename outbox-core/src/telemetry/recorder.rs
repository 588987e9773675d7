//! Passes values to the recorder of the `metrics` facade. Without the feature `metrics`, these functions do nothing.

#![cfg_attr(
    not(feature = "metrics"),
    allow(unused_variables, dead_code, clippy::missing_const_for_fn)
)]

use std::sync::Arc;

/// A time series: the name of a metric, and the values of its labels.
#[derive(Clone, Copy)]
pub(super) struct TimeSeries<'a> {
    pub(super) name: &'static str,
    pub(super) service: &'a Arc<str>,
    /// The labels besides `service`.
    pub(super) labels: &'a [(&'static str, &'a str)],
}

impl TimeSeries<'_> {
    /// Adds to a counter.
    pub(super) fn add(self, count: u64) {
        #[cfg(feature = "metrics")]
        metrics::counter!(self.name, self.all_labels()).increment(count);
    }

    /// Sets a gauge.
    pub(super) fn set(self, value: f64) {
        #[cfg(feature = "metrics")]
        metrics::gauge!(self.name, self.all_labels()).set(value);
    }

    /// Sets a gauge to a number of things.
    #[allow(clippy::cast_precision_loss, reason = "a gauge need not be exact")]
    pub(super) fn set_count(self, count: u64) {
        self.set(count as f64);
    }

    /// Adds a duration to a histogram.
    pub(super) fn record(self, duration: std::time::Duration) {
        #[cfg(feature = "metrics")]
        metrics::histogram!(self.name, self.all_labels()).record(duration);
    }

    /// Returns whether a recorder takes this gauge. The facade has no function for that question, but it converts a value
    /// only for a recorder.
    #[cfg(feature = "metrics")]
    pub(super) fn is_recorded(self) -> bool {
        use std::cell::Cell;

        struct Zero<'a> {
            was_converted: &'a Cell<bool>,
        }

        impl metrics::IntoF64 for Zero<'_> {
            fn into_f64(self) -> f64 {
                self.was_converted.set(true);
                0.0
            }
        }

        let was_converted = &Cell::new(false);
        metrics::gauge!(self.name, self.all_labels()).increment(Zero { was_converted });
        was_converted.get()
    }

    #[cfg(not(feature = "metrics"))]
    pub(super) fn is_recorded(self) -> bool {
        false
    }

    #[cfg(feature = "metrics")]
    fn all_labels(self) -> Vec<metrics::Label> {
        let service = metrics::Label::new("service", Arc::clone(self.service));
        let others = self.labels.iter();
        let others = others.map(|&(name, value)| metrics::Label::new(name, value.to_owned()));
        std::iter::once(service).chain(others).collect()
    }
}

/// Warns once that the metrics go nowhere. Cargo accepts two versions of `metrics` in one program, and each version has
/// its own recorder.
pub(crate) fn warn_without_recorder() {
    #[cfg(feature = "metrics")]
    {
        static WARNING: std::sync::Once = std::sync::Once::new();
        WARNING.call_once(|| {
            tracing::warn!(
                "outbox's feature `metrics` is enabled, and no recorder of metrics 0.25 is installed, so outbox's \
                 metrics are not exported. If you have installed a recorder, `cargo tree --duplicates` shows its other \
                 version"
            );
        });
    }
}

/// Gives the recorder the help text of each metric.
pub(crate) fn describe_metrics() {
    #[cfg(feature = "metrics")]
    {
        use super::help::{COUNTERS, GAUGES, HISTOGRAMS};

        for &(name, help) in COUNTERS {
            metrics::describe_counter!(name, help);
        }
        for &(name, help) in GAUGES {
            metrics::describe_gauge!(name, help);
        }
        for &(name, help) in HISTOGRAMS {
            metrics::describe_histogram!(name, help);
        }
    }
}
