//! Sends rows to the broker, and applies the broker's answers.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::SystemTime,
};

use futures_util::FutureExt;
use tokio::time::Instant;
use tracing::Instrument;

use super::{Engine, EngineExit, outcomes::BrokerAnswer};
use crate::{
    broker::{FailureKind, PublishFailure, WireMessage},
    message::wire,
    store::{EncodedRow, OutboxRow, RelayStore},
    telemetry,
};

impl<S: RelayStore> Engine<S> {
    /// Returns how many more rows may be in flight.
    pub(super) fn window_room(&self) -> usize {
        let limit = self
            .parts
            .options
            .window
            .min(self.slow_start.window_limit());
        limit.saturating_sub(self.in_flight)
    }

    /// Returns the next row to send, if any row may be sent now. A row that cannot be encoded becomes a dead event.
    pub(super) fn next_to_send(&mut self, now: Instant) -> Option<EncodedRow> {
        if self.window_room() == 0 || self.stopping || self.broker_down_since.is_some() {
            return None;
        }
        loop {
            let seq = self.scheduler.next_to_send(now)?;
            match self.encode(self.scheduler.row(seq)?) {
                Ok(message) => {
                    self.scheduler.on_sent(seq);
                    return Some(EncodedRow { seq, message });
                }
                Err(error) => self.scheduler.on_unencodable(seq, error, now),
            }
        }
    }

    /// Encodes a row as a message. A row that was edited by hand can contain anything, so a panic fails only that row.
    pub(super) fn encode(&self, row: &OutboxRow) -> Result<WireMessage, String> {
        let encode = AssertUnwindSafe(|| wire::outgoing(row, &self.parts.source_name));
        match catch_unwind(encode) {
            Ok(encoded) => encoded.map_err(|error| error.to_string()),
            Err(_) => Err("the row's encoding panicked".to_owned()),
        }
    }

    /// Sends a row, and returns the future of the broker's answer.
    pub(super) fn send(&mut self, row: EncodedRow) -> impl Future<Output = BrokerAnswer> + use<S> {
        if self.slow_start.is_isolating() && self.in_flight == 0 {
            self.slow_start
                .on_sent_alone(row.seq, self.parts.publisher.connection());
        }
        self.in_flight += 1;
        match self.queue_writer.clone() {
            Some(writer) => self.send_run(&*writer, row).left_future(),
            None => self.publish(row).right_future(),
        }
    }

    fn publish(&self, row: EncodedRow) -> impl Future<Output = BrokerAnswer> + use<S> {
        let EncodedRow { seq, message } = row;
        let span = telemetry::sending(self.parts.messaging_system, &message);
        let publish = if self.keeps_confirmed() {
            Arc::clone(&self.loss_check).publish(message).boxed()
        } else {
            self.parts.publisher.publish(message)
        };
        publish.instrument(span.clone()).map(move |result| {
            if let Err(failure) = &result {
                telemetry::send_failed(&span, failure);
            }
            BrokerAnswer::Published { seq, result }
        })
    }

    /// Applies all answers of the broker that have arrived together, and then updates the metrics and the status once.
    pub(super) fn apply_answers(
        &mut self,
        mut answers: impl Iterator<Item = BrokerAnswer>,
    ) -> Result<(), EngineExit> {
        let now = Instant::now();
        let applied = answers.try_for_each(|answer| self.apply_answer(answer, now));
        self.report();
        applied
    }

    fn apply_answer(&mut self, answer: BrokerAnswer, now: Instant) -> Result<(), EngineExit> {
        match answer {
            BrokerAnswer::Published { seq, result } => {
                self.in_flight -= 1;
                match result {
                    Ok(ack) => {
                        self.count_confirmation(seq);
                        self.scheduler.on_confirmed(seq, &ack, now);
                    }
                    Err(failure) => self.on_publish_failed(seq, &failure, now),
                }
                Ok(())
            }
            BrokerAnswer::Written { run, result } => {
                self.in_flight -= run.len();
                self.on_run_written(&run, result, now)
            }
        }
    }

    /// Lets slow start allow one more row in flight, and records the time from the row's INSERT to its confirmation as
    /// a metric. Call this method before the scheduler removes the row.
    pub(super) fn count_confirmation(&mut self, seq: i64) {
        self.slow_start.on_confirmed();
        if cfg!(feature = "metrics")
            && let Some(row) = self.scheduler.row(seq)
            && let Ok(lag) = SystemTime::now().duration_since(row.occurred_at)
        {
            self.parts.metrics.publish_lag(&self.lease.target, lag);
        }
    }

    pub(super) fn on_publish_failed(&mut self, seq: i64, failure: &PublishFailure, now: Instant) {
        let is_disconnected = failure.kind() == FailureKind::Disconnected;
        if is_disconnected {
            self.on_broker_down(now, Some(failure));
        }
        if is_disconnected && self.may_have_broken_connection(seq) {
            self.scheduler.on_connection_broken_by(seq, failure, now);
        } else {
            self.scheduler.on_failed(seq, failure, now);
        }
    }

    /// Returns whether the row `seq` was the only row in flight on a connection that has ended since.
    fn may_have_broken_connection(&self, seq: i64) -> bool {
        let used = self.slow_start.connection_of_sole_row(seq);
        used.is_some() && self.parts.publisher.connection() != used
    }
}
