//! Finds an event that causes itself again, directly or through other handlers.
//!
//! Such an event arrives with the same subject, payload and correlation id, and each time with another causation id.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use bytes::Bytes;
use tokio::time::Instant;

use crate::{envelope::Envelope, problem::Problem, telemetry::one_line};

/// The counts start again after this time.
const WINDOW: Duration = Duration::from_secs(15);
/// A loop repeats so often in a window. An event that schedules its successor is slower.
const REPEATS: u32 = 30;
/// A loop lasts at least so long. A burst of equal events is shorter.
const LASTS: Duration = Duration::from_secs(10);
/// A loop is reported for so long after it was last found.
const REPORTED: Duration = Duration::from_secs(60);
/// The most events that are counted in a window.
const CAPACITY: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Loops {
    window_start: Option<Instant>,
    /// By the hash of subject, payload and correlation id.
    seen: HashMap<u64, Repeats>,
    found: Option<(Instant, String)>,
}

#[derive(Debug)]
struct Repeats {
    first: Instant,
    count: u32,
    /// The hash of the latest causation id.
    cause: u64,
}

impl Loops {
    pub(super) fn handled(&mut self, message: &Envelope<Bytes>) {
        let Some(cause) = message.causation_id.as_ref().map(hash) else {
            return;
        };
        let now = Instant::now();
        if self.window_start.is_none_or(|start| now - start > WINDOW) {
            self.window_start = Some(now);
            self.seen.clear();
        }
        let event = hash((&message.subject, &message.payload, &message.correlation_id));
        let has_room = self.seen.len() < CAPACITY;
        match self.seen.get_mut(&event) {
            Some(repeats) if repeats.cause != cause => {
                (repeats.count, repeats.cause) = (repeats.count + 1, cause);
                if repeats.count >= REPEATS && now - repeats.first >= LASTS {
                    self.found = Some((now, one_line(&message.subject, 200)));
                }
            }
            None if has_room => {
                let (first, count) = (now, 1);
                self.seen.insert(
                    event,
                    Repeats {
                        first,
                        count,
                        cause,
                    },
                );
            }
            _ => {}
        }
    }

    pub(super) fn problem(&self, consumer: &str) -> Option<Problem> {
        let (at, subject) = self.found.as_ref()?;
        (at.elapsed() < REPORTED).then(|| Problem::MessageLoop {
            consumer: consumer.to_owned(),
            subject: subject.clone(),
        })
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_fast_and_lasting_repetition_is_a_loop() {
        // Milliseconds between two messages, and the numbers of different payloads and causes.
        for (pause, payloads, causes, is_loop, case) in [
            (50, 1, 1000, true, "one event in a loop"),
            (50, 3, 1000, true, "three events in loops"),
            (1000, 1, 1000, false, "a timer"),
            (1, 1, 1000, false, "a burst"),
            (50, 1000, 1000, false, "pages of a job"),
            (50, 1, 1, false, "equal events of one handler call"),
        ] {
            let (mut loops, mut message) = (Loops::default(), Envelope::for_tests(Bytes::new()));
            for number in 0..1000 {
                message.payload = (number % payloads).to_string().into();
                message.causation_id = Some((number % causes).to_string());
                loops.handled(&message);
                tokio::time::advance(Duration::from_millis(pause)).await;
            }
            assert_eq!(loops.problem("c").is_some(), is_loop, "{case}");
            tokio::time::advance(REPORTED).await;
            assert_eq!(loops.problem("c"), None, "{case} has ended");
        }
    }
}
