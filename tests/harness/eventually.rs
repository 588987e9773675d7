//! Waits for a condition. A test sleeps itself only where time has to pass.

use std::collections::HashSet;
use std::fmt::Display;
use std::panic::Location;
use std::time::Duration;

use tokio::time::Instant;

const FIRST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_REST: Duration = Duration::from_millis(500);
/// A wait lasts at most this multiple of its patience. Some states always change, such as one with a timestamp.
const MOST_PATIENCES: u32 = 5;

/// One result of the awaited condition: `bool`, `Option<T>` or `Result<T, E>`.
///
/// The error of a `Result` describes the state. Prefer it where the work has several steps: each new state prolongs the
/// wait, and a failure shows the last one.
pub trait Probe {
    /// The value of the condition once it holds.
    type Value;

    /// The value, or a description of the state that was seen instead.
    ///
    /// # Errors
    ///
    /// When the condition does not hold yet.
    fn settle(self) -> Result<Self::Value, String>;
}

impl Probe for bool {
    type Value = ();

    fn settle(self) -> Result<(), String> {
        self.then_some(()).ok_or_else(|| "false".to_owned())
    }
}

impl<T> Probe for Option<T> {
    type Value = T;

    fn settle(self) -> Result<T, String> {
        self.ok_or_else(|| "None".to_owned())
    }
}

impl<T, E: Display> Probe for Result<T, E> {
    type Value = T;

    fn settle(self) -> Result<T, String> {
        self.map_err(|error| error.to_string())
    }
}

/// Limits the patience of every wait, in seconds: set where most tests are expected to fail, so that they fail soon.
fn longest() -> Option<Duration> {
    let seconds = std::env::var("OUTBOX_TEST_DEADLINE").ok()?.parse().ok()?;
    Some(Duration::from_secs(seconds))
}

/// Returns `patience`, or the limit of this run if that is shorter.
pub(crate) fn limited(patience: Duration) -> Duration {
    longest().map_or(patience, |longest| patience.min(longest))
}

/// Looks at a condition until it holds, for as long as the probe reports new states.
///
/// `patience` is the longest time without a new state. So a slow machine gets more time. A probe that returns `bool` or
/// `Option` has only one state.
///
/// ```
/// # use std::time::Duration;
/// # use outbox_tests::eventually;
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// let mut looks = 0;
/// let seen = eventually("the third look", Duration::from_secs(5), async || {
///     looks += 1;
///     if looks >= 3 { Ok(looks) } else { Err(format!("look {looks}")) }
/// })
/// .await;
/// assert_eq!(seen, 3);
/// # });
/// ```
///
/// # Panics
///
/// When no new state appears within `patience`, or the condition does not hold after five times `patience`. The message
/// has `what`, and the last state.
#[track_caller]
pub fn eventually<P: Probe>(
    what: &str,
    patience: Duration,
    mut probe: impl AsyncFnMut() -> P,
) -> impl Future<Output = P::Value> {
    let caller = Location::caller();
    async move {
        let mut wait = Wait::begin(patience);
        loop {
            let look = Instant::now();
            match tokio::time::timeout_at(wait.end(), probe()).await {
                Ok(found) => match found.settle() {
                    Ok(value) => return value,
                    Err(state) => wait.note(state),
                },
                Err(_) => break,
            }
            if Instant::now() >= wait.end() {
                break;
            }
            tokio::time::sleep(wait.next_pause(look.elapsed())).await;
        }
        panic!(
            "{what}: {} ({caller}); last seen: {}",
            wait.failure(),
            wait.state
        );
    }
}

/// The part of [`eventually`] that is not generic, so that hundreds of calls compile quickly.
struct Wait {
    patience: Duration,
    limit: Duration,
    began: Instant,
    /// When the latest new state was seen.
    moved: Instant,
    state: String,
    earlier_states: HashSet<String>,
    pause: Duration,
}

impl Wait {
    fn begin(patience: Duration) -> Self {
        let now = Instant::now();
        let patience = limited(patience);
        Self {
            patience,
            limit: patience * MOST_PATIENCES,
            began: now,
            moved: now,
            state: "nothing: the first look did not finish".to_owned(),
            earlier_states: HashSet::new(),
            pause: FIRST_PAUSE,
        }
    }

    fn end(&self) -> Instant {
        (self.moved + self.patience).min(self.began + self.limit)
    }

    /// A repeated state is no progress, because retries can repeat the same states forever.
    fn note(&mut self, state: String) {
        if self.earlier_states.insert(state.clone()) {
            self.moved = Instant::now();
        }
        self.state = state;
    }

    fn next_pause(&mut self, look: Duration) -> Duration {
        // A slow look, such as reading a whole stream, must not take the processor from what it waits for.
        let after_a_slow_look = look * 4;
        // If the state has not changed for seconds, the work probably waits for a timer. Frequent looks would only slow other tests down.
        let during_a_standstill = self.moved.elapsed() / 10;
        let rest = after_a_slow_look.max(during_a_standstill).min(LONGEST_REST);
        let pause = self.pause.max(rest);
        self.pause = (self.pause * 2).min(LONGEST_PAUSE);
        pause
    }

    fn failure(&self) -> String {
        if self.moved.elapsed() >= self.patience {
            format!("no progress for {:?}", self.patience)
        } else {
            format!("not within {:?}", self.limit)
        }
    }
}
