//! Waits until a test has no work left, and advances the test's clock over delays.

use std::time::{Duration, SystemTime};

use outbox_core::periods::Periods;
use outbox_seaorm::testing::Unfinished;
use tokio::time::{Instant, sleep};

use super::{Test, TestError};
use crate::error::StoreError;

const SHORTEST_POLL: Duration = Duration::from_millis(3);
const LONGEST_POLL: Duration = Duration::from_millis(30);
/// The interval at which the consumers are woken. They do not notice that the test's clock has made a message due.
const WAKE_EVERY: Duration = Duration::from_millis(50);
/// The longest real time that a test may work before its clock jumps to the next delayed event or retry. This limit
/// ends a test whose handlers keep publishing more events.
const LONGEST_WITHOUT_JUMP: Duration = Duration::from_mins(5);

/// Detects a test whose events and messages do not get fewer. It measures real time, and not the time of the test's
/// clock.
struct SettleWatchdog {
    /// The highest count of unfinished work so far.
    highest: i64,
    /// The lowest count of unfinished work since the highest count.
    lowest: i64,
    progress_at: Instant,
    jumped_at: Instant,
}

impl SettleWatchdog {
    fn new() -> Self {
        Self {
            highest: 0,
            lowest: i64::MAX,
            progress_at: Instant::now(),
            jumped_at: Instant::now(),
        }
    }

    /// Records the current count of unfinished events and messages. The test makes progress only if the count falls
    /// below its lowest value since its peak. So an endless chain, in which each event causes another, makes no
    /// progress.
    fn observe(&mut self, count: i64) {
        if count > self.highest {
            self.highest = count;
            self.lowest = count;
        } else if count < self.lowest {
            self.lowest = count;
            self.progress_at = Instant::now();
        }
    }

    fn has_expired(&self) -> bool {
        self.progress_at.elapsed() > Periods::current().settle
            || self.jumped_at.elapsed() > LONGEST_WITHOUT_JUMP
    }
}

/// How far the clock advances while a test settles.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TimeLimit {
    /// The clock advances until no work is left.
    None,
    /// The clock advances until no work is left before this time.
    AtMost(SystemTime),
    /// The clock advances to this time, and stops at each period of a schedule.
    Exactly(SystemTime),
}

impl TimeLimit {
    fn is_before(self, time: SystemTime) -> bool {
        matches!(self, Self::AtMost(end) if end < time)
    }
}

/// The next step of a test in which no work can continue at the clock's current time.
enum IdleStep {
    /// Nothing is left to do within the test's time.
    Finish,
    /// Work is left, but nothing is known to become due. The test checks again, until the watchdog expires.
    Wait,
    /// The clock advances by this time.
    Jump(Duration),
}

/// Chooses the next step of an idle test. `remaining` is the time that the test's clock may still advance in
/// `settle_within`. It is `None` for `settle`, which has no such limit.
fn idle_step(left: &Unfinished, remaining: Option<Duration>) -> IdleStep {
    // A schedule never ends, so its periods count only if the test's time is limited.
    let period = left.next_period.filter(|_| remaining.is_some());
    let next = left.next_due.into_iter().chain(period).min();
    let count = total(left);
    match (next, remaining) {
        (None, None | Some(Duration::ZERO)) if count == 0 => IdleStep::Finish,
        (Some(_), Some(Duration::ZERO)) => IdleStep::Finish,
        (None, _) if count > 0 => IdleStep::Wait,
        _ => next
            .into_iter()
            .chain(remaining)
            .min()
            .map_or(IdleStep::Wait, IdleStep::Jump),
    }
}

const fn total(left: &Unfinished) -> i64 {
    left.events + left.held + left.messages
}

impl Test {
    /// Waits until no event and no message is left to process, including events that handlers publish. Some messages
    /// can have become [dead letters](Self::dead_letters). An event that no consumer of the test handles is finished
    /// when it is [published](Self::published), because another service may handle it.
    ///
    /// The clock stands still while anything can be processed. Then it jumps to the next delayed event or retry. It
    /// does not jump to the next period of a schedule, since a schedule never ends.
    ///
    /// # Errors
    ///
    /// [`TestError::Unsettled`] says what still waits after 30 seconds without progress. For example, no runtime runs,
    /// or a consumer is paused. It is also returned after five minutes of work without a jump of the clock.
    pub async fn settle(&self) -> Result<(), TestError> {
        self.settle_within(Duration::MAX).await
    }

    /// Lets exactly `time` pass, and processes all that is due until then. Events and retries that are due later keep
    /// waiting. Use it if a handler publishes its next event with a delay, because `settle` would never end.
    ///
    /// The clock stops at each period of a schedule. Each period or delayed event takes up to a second of real time,
    /// which is the relay's [`idle_poll`](crate::RelayOptions::idle_poll).
    ///
    /// # Errors
    ///
    /// As [`settle`](Self::settle).
    pub async fn settle_within(&self, time: Duration) -> Result<(), TestError> {
        let end = self.clock.now().checked_add(time);
        self.settle_until(end.map_or(TimeLimit::None, TimeLimit::Exactly))
            .await
    }

    /// Works like [`settle`](Self::settle), and leaves out the work that is due after `time`.
    #[allow(
        dead_code,
        reason = "only scenarios use it, which need further features"
    )]
    pub(super) async fn settle_for_at_most(&self, time: Duration) -> Result<(), TestError> {
        let end = self.clock.now().checked_add(time);
        self.settle_until(end.map_or(TimeLimit::None, TimeLimit::AtMost))
            .await
    }

    async fn settle_until(&self, limit: TimeLimit) -> Result<(), TestError> {
        let store = self.bus.store();
        let end = match limit {
            TimeLimit::Exactly(end) => Some(end),
            TimeLimit::None | TimeLimit::AtMost(_) => None,
        };
        let mut watchdog = SettleWatchdog::new();
        let mut woken_at = Instant::now();
        loop {
            let began = Instant::now();
            let left = store.unfinished().await?;
            // The pause grows with the query's duration, so that polling does not take the processor from the work that
            // it waits for.
            let pause = (began.elapsed() * 4).clamp(SHORTEST_POLL, LONGEST_POLL);
            watchdog.observe(total(&left));
            if !left.has_work {
                let remaining =
                    end.map(|end| end.duration_since(self.clock.now()).unwrap_or_default());
                match idle_step(&left, remaining) {
                    IdleStep::Finish => return Ok(()),
                    IdleStep::Wait => {}
                    IdleStep::Jump(jump) if limit.is_before(self.clock.now() + jump) => {
                        return Ok(());
                    }
                    IdleStep::Jump(jump) => {
                        // The clock counts whole microseconds, so a shorter jump would not move it.
                        self.clock.advance(jump.max(Duration::from_micros(1)));
                        store.wake_consumers();
                        watchdog.jumped_at = Instant::now();
                        // If the caller has limited the time, each jump of the clock brings that limit nearer. So the
                        // jump counts as progress, even if no fewer messages wait.
                        if limit != TimeLimit::None {
                            watchdog.progress_at = watchdog.jumped_at;
                        }
                    }
                }
            } else if !left.running && woken_at.elapsed() > WAKE_EVERY {
                store.wake_consumers();
                woken_at = Instant::now();
            }
            if watchdog.has_expired() {
                return Err(self.unsettled_error(&left).await?);
            }
            sleep(pause).await;
        }
    }

    /// Returns the error that says what still waits, with the service's problems and the last error of a handler.
    async fn unsettled_error(&self, left: &Unfinished) -> Result<TestError, StoreError> {
        let mut text = format!(
            "after at least {} s, {} events wait in the outbox, {} are held, and {} messages wait for their consumers",
            Periods::current().settle.as_secs(),
            left.events,
            left.held,
            left.messages
        );
        if left.held > 0 {
            text.push_str(
                "; if a timer's handler always sets the next timer, call `settle_within`",
            );
        }
        if left.messages > 0 {
            text.push_str("; if a handler keeps failing or waiting, `settle` plays all its retries: call `settle_within`");
        }
        let overview = self.bus.admin().overview().await;
        for problem in overview.problems {
            text.push_str(&format!("; {problem}"));
        }
        for consumer in overview
            .consumers
            .into_iter()
            .filter_map(|consumer| consumer.progress)
        {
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
