//! Finds a handler that publishes the event that it handles, without a change.

use std::{
    collections::{HashMap, hash_map::Entry},
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use bytes::Bytes;
use tokio::time::Instant;
use uuid::Uuid;

use crate::{message::envelope::Envelope, periods::Periods, problem::Problem, telemetry::one_line};

/// The counts start again after this time.
const WINDOW: Duration = Duration::from_secs(15);
/// The least number of equal events in one window that counts as a loop. A timer that schedules its next event is slower.
const REPEATS: u32 = 30;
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
    /// The ids of the first and the latest of these events.
    ids: [Uuid; 2],
    /// Whether one of these events has caused another one. Otherwise they can come from the calls of another handler.
    causes_itself: bool,
}

impl Loops {
    pub(super) fn handled(&mut self, message: &Envelope<Bytes>) {
        let Some(cause) = &message.causation_id else {
            return;
        };
        let now = Instant::now();
        if self.window_start.is_none_or(|start| now - start > WINDOW) {
            self.window_start = Some(now);
            // Behind a backlog, an event arrives long after its cause. So a known loop is kept.
            self.seen.retain(|_, repeats| {
                repeats.first = now;
                std::mem::take(&mut repeats.count) >= REPEATS && repeats.causes_itself
            });
        }
        let mut event = DefaultHasher::new();
        (&message.subject, &message.payload, &message.correlation_id).hash(&mut event);
        let has_room = self.seen.len() < CAPACITY;
        match self.seen.entry(event.finish()) {
            Entry::Occupied(entry) => {
                let repeats = entry.into_mut();
                repeats.causes_itself |= cause.parse().is_ok_and(|id| repeats.ids.contains(&id));
                repeats.ids[1] = message.id;
                repeats.count += 1;
                let lasts = repeats.count >= REPEATS
                    && now - repeats.first >= Periods::current().message_loop;
                if lasts && repeats.causes_itself {
                    self.found = Some((now, one_line(&message.subject, 200)));
                }
            }
            Entry::Vacant(entry) if has_room => {
                entry.insert(Repeats {
                    first: now,
                    count: 1,
                    ids: [message.id; 2],
                    causes_itself: false,
                });
            }
            Entry::Vacant(_) => {}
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_fast_and_lasting_repetition_is_a_loop() {
        // The milliseconds between two events, the number of different payloads, and the number of an event's cause.
        type Cause = fn(u128) -> u128;
        let cases: [(u64, u128, Cause, bool, &str); 7] = [
            (50, 1, |n| n - 1, true, "one event in a loop"),
            (50, 3, |n| n - 3, true, "three events in loops"),
            (200, 1, |n| n / 2, true, "each event causes two"),
            (1000, 1, |n| n - 1, false, "a timer"),
            (1, 1, |n| n - 1, false, "a burst"),
            (50, 2000, |n| n - 1, false, "pages of a job"),
            (
                50,
                1,
                |n| n + 5000,
                false,
                "equal events of another handler",
            ),
        ];
        for (pause, payloads, cause, is_loop, case) in cases {
            let (mut loops, mut message) = (Loops::default(), Envelope::for_tests(Bytes::new()));
            for number in 3..1000 {
                message.payload = (number % payloads).to_string().into();
                message.causation_id = Some(Uuid::from_u128(cause(number)).to_string());
                message.id = Uuid::from_u128(number);
                loops.handled(&message);
                tokio::time::advance(Duration::from_millis(pause)).await;
            }
            assert_eq!(loops.problem("c").is_some(), is_loop, "{case}");
            tokio::time::advance(REPORTED).await;
            assert_eq!(loops.problem("c"), None, "{case} has ended");
        }
    }
}
