//! Waiting until nothing is left to do, without waiting for delays.

use std::time::Duration;

use outbox_core::periods::Periods;
use outbox_seaorm::testing::Unfinished;
use tokio::time::{Instant, sleep};

use super::{Test, TestError};
use crate::error::StoreError;

const POLL: Duration = Duration::from_millis(3);
const LONGEST_POLL: Duration = Duration::from_millis(30);
/// The consumers are told to look for messages this often, because they do not notice the clock.
const WAKE_EVERY: Duration = Duration::from_millis(50);
/// The limit for the work between two jumps of the clock. It ends a test whose events multiply.
const LONGEST: Duration = Duration::from_mins(5);

impl Test {
    /// Waits until no event and no message is left to process, including events that handlers publish. Some messages can have become
    /// [dead letters](Self::dead_letters). An event that no consumer of the test handles is finished when it is
    /// [published](Self::published), because another service may handle it.
    ///
    /// The clock stands still while anything can be processed. Then it jumps to the next delayed event or retry. It does not jump to the
    /// next period of a schedule, since a schedule never ends.
    ///
    /// # Errors
    ///
    /// [`TestError::Unsettled`] says what still waits after 30 seconds without progress. For example, no runtime runs, or a consumer is paused.
    /// It is also returned after five minutes of work without a jump of the clock.
    pub async fn settle(&self) -> Result<(), TestError> {
        self.settle_within(Duration::MAX).await
    }

    /// Lets exactly `time` pass, and processes all that is due until then. Later events and retries are left. Use it if a handler
    /// publishes its next event with a delay, because `settle` would never end.
    ///
    /// The clock stops at each period of a schedule. Each period or delayed event takes up to a second, the relay's
    /// [`idle_poll`](crate::RelayOptions::idle_poll).
    ///
    /// # Errors
    ///
    /// As [`settle`](Self::settle).
    pub async fn settle_within(&self, time: Duration) -> Result<(), TestError> {
        let store = self.bus.store();
        let end = self.clock.now().checked_add(time);
        let (mut progress_at, mut woken_at) = (Instant::now(), Instant::now());
        // Progress is a new lowest count after the highest one. An endless chain of events makes none.
        let (mut most, mut fewest, mut jumped_at) = (0, i64::MAX, Instant::now());
        loop {
            let began = Instant::now();
            let left = store.unfinished().await?;
            // The query must not take the processor from the work that it waits for.
            let pause = (began.elapsed() * 4).clamp(POLL, LONGEST_POLL);
            let count = left.events + left.held + left.messages;
            if count > most {
                (most, fewest) = (count, count);
            } else if count < fewest {
                (fewest, progress_at) = (count, Instant::now());
            }
            if !left.has_work {
                let remaining =
                    end.map(|end| end.duration_since(self.clock.now()).unwrap_or_default());
                let period = left.next_period.filter(|_| end.is_some());
                let next = left.next_due.into_iter().chain(period).min();
                let jump = match (next, remaining) {
                    (None, None | Some(Duration::ZERO)) if count == 0 => return Ok(()),
                    (Some(_), Some(Duration::ZERO)) => return Ok(()),
                    (None, _) if count > 0 => None,
                    _ => next.into_iter().chain(remaining).min(),
                };
                if let Some(jump) = jump {
                    // The clock counts whole microseconds.
                    self.clock.advance(jump.max(Duration::from_micros(1)));
                    store.wake_consumers();
                    jumped_at = Instant::now();
                    if end.is_some() {
                        progress_at = jumped_at;
                    }
                }
            } else if !left.running && woken_at.elapsed() > WAKE_EVERY {
                store.wake_consumers();
                woken_at = Instant::now();
            }
            if progress_at.elapsed() > Periods::current().settle || jumped_at.elapsed() > LONGEST {
                return Err(self.describe(&left).await?);
            }
            sleep(pause).await;
        }
    }

    async fn describe(&self, left: &Unfinished) -> Result<TestError, StoreError> {
        let mut text = format!(
            "after at least {} s, {} events wait in the outbox, {} are held, and {} messages wait for their consumers",
            Periods::current().settle.as_secs(),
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
