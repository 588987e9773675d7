//! Waiting until nothing is left to do, without waiting for delays.

use std::time::Duration;

use outbox_seaorm::testing::Unfinished;
use tokio::time::{Instant, sleep};

use super::{Test, TestError};
use crate::error::StoreError;

const LOOK: Duration = Duration::from_millis(5);
/// If nothing has changed for so long, everything waits for the clock.
const QUIET: Duration = Duration::from_millis(30);
/// A test fails after this time.
const PATIENCE: Duration = Duration::from_secs(30);

impl Test {
    /// Waits until no event and no message is left to process, including events that handlers publish. Jumps over delays and the
    /// pauses before retries. Some messages can have become [dead letters](Self::dead_letters).
    ///
    /// This does not jump to the next period of a schedule, since a schedule never ends.
    ///
    /// # Errors
    ///
    /// [`TestError::Unsettled`] says what still waits after 30 seconds, for example because no consumer handles it.
    pub async fn settle(&self) -> Result<(), TestError> {
        self.settle_within(Duration::MAX).await
    }

    /// The same, but jumps forward by at most `time`. What is due later is left. Use this if a handler publishes its own next event with a
    /// delay. The clock stops at each period of a schedule within `time`. A period takes up to a second, the relay's
    /// [`idle_poll`](crate::RelayOptions::idle_poll).
    ///
    /// # Errors
    ///
    /// As [`settle`](Self::settle).
    pub async fn settle_within(&self, time: Duration) -> Result<(), TestError> {
        let store = self.bus.store();
        let end = self.clock.now().checked_add(time);
        let mut began = Instant::now();
        let mut last = (None, began);
        let mut quiet = 0;
        loop {
            let left = store.unfinished().await?;
            let Unfinished {
                events,
                held,
                messages,
                ..
            } = left;
            let is_late = |due: Duration| {
                !due.is_zero() && end.is_some_and(|end| self.clock.now() + due > end)
            };
            let counts = |due: &Duration| due.is_zero() || end.is_some() && !is_late(*due);
            let period = left.next_period.filter(counts);
            if events + held + messages == 0 && period.is_none() {
                return Ok(());
            }
            let state = Some((events, held, messages, left.running));
            if last.0 != state {
                last = (state, Instant::now());
                quiet = 0;
            }
            if !left.running && last.1.elapsed() > QUIET {
                let next = left.next_due.into_iter().chain(period).min();
                if next == period && period.is_some_and(|due| !due.is_zero()) {
                    began = Instant::now();
                }
                match next {
                    Some(due) if is_late(due) => {
                        quiet += 1;
                        // What was ready has begun by now.
                        if events == 0 && quiet > 3 {
                            return Ok(());
                        }
                    }
                    Some(due) => self.clock.advance(due + Duration::from_millis(1)),
                    None => {}
                }
                store.look();
                last.1 = Instant::now();
            }
            if began.elapsed() > PATIENCE {
                return Err(self.describe(&left).await?);
            }
            sleep(LOOK).await;
        }
    }

    async fn describe(&self, left: &Unfinished) -> Result<TestError, StoreError> {
        let mut text = format!(
            "after {} s, {} events wait in the outbox, {} are held, and {} messages wait for their consumers",
            PATIENCE.as_secs(),
            left.events,
            left.held,
            left.messages
        );
        let overview = self.bus.admin().overview().await;
        for problem in overview.problems {
            text.push_str(&format!("; {problem}"));
        }
        for consumer in overview.consumers.into_iter().filter_map(|it| it.progress) {
            let waits = consumer.pending + consumer.ack_pending;
            if waits > 0 {
                text.push_str(&format!("; {waits} messages wait for `{}`", consumer.name));
            }
        }
        if let Some(error) = self.bus.store().last_failure().await? {
            text.push_str(&format!("; the last error of a handler is: {error}"));
        }
        Ok(TestError::Unsettled(text))
    }
}
