//! Waits for a condition. A test sleeps itself only where time has to pass.

use std::fmt::Display;
use std::panic::Location;
use std::time::Duration;

use tokio::time::Instant;

const FIRST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE_AFTER_A_SLOW_LOOK: Duration = Duration::from_millis(500);

/// One result of the awaited condition: `bool`, `Option<T>` or `Result<T, E>`.
///
/// A `Result` says why the condition does not hold yet, so prefer it where the state is worth
/// reading in a failure.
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

/// Limits every wait, in seconds: set where most tests are expected to fail, so that they fail soon.
fn longest() -> Option<Duration> {
    let seconds = std::env::var("OUTBOX_TEST_DEADLINE").ok()?.parse().ok()?;
    Some(Duration::from_secs(seconds))
}

/// Looks at a condition again and again until it holds.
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
/// When the condition does not hold within `deadline`; the message tells what was awaited and the
/// state seen last.
#[track_caller]
pub fn eventually<P: Probe>(
    what: &str,
    deadline: Duration,
    mut probe: impl AsyncFnMut() -> P,
) -> impl Future<Output = P::Value> {
    let caller = Location::caller();
    let deadline = longest().map_or(deadline, |longest| deadline.min(longest));
    async move {
        let end = Instant::now() + deadline;
        let mut pause = FIRST_PAUSE;
        let mut last_seen = "nothing: the first look did not finish".to_owned();
        loop {
            let begun = Instant::now();
            match tokio::time::timeout_at(end, probe()).await {
                Ok(found) => match found.settle() {
                    Ok(value) => return value,
                    Err(state) => last_seen = state,
                },
                Err(_) => break,
            }
            if Instant::now() >= end {
                break;
            }
            // A slow look, such as reading a whole stream, must not take the processor from what it waits for.
            let rest = (begun.elapsed() * 4).min(LONGEST_PAUSE_AFTER_A_SLOW_LOOK);
            tokio::time::sleep(pause.max(rest)).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
        panic!("{what}: not within {deadline:?} ({caller}); last seen: {last_seen}");
    }
}
