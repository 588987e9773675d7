//! When to read next: at once after a notification, often while commits without a notification are likely, and at least
//! once per idle interval.
//!
//! | a commit without a notification is likely | the gap between two reads |
//! |---|---|
//! | in this process, which has written an event and may commit it at any moment | 2 ms, doubled after each read |
//! | in another process, which has done so a short time ago | the store's poll interval |

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    bus::{Seen, Signal},
    periods::Periods,
    store::OutboxRow,
};

/// The first gap of dense polling; it doubles up to the idle interval.
const DENSE: Duration = Duration::from_millis(2);
/// A read can find an event so long before its notification arrives.
const NOTIFICATION_DELAY: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) struct Poll {
    idle: Duration,
    gap: Duration,
    next: Instant,
    seen: Seen,
    /// The signals when the last read began.
    seen_at_read: Seen,
    cause: Cause,
    silent_writer: Option<SilentWriter>,
}

/// Why the last read began.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    Timer,
    /// A commit of this process.
    Commit,
    /// A notification of another process, the relay's start, or the return of held rows.
    OtherRows,
}

/// Another process that commits events without a notification.
#[derive(Debug)]
struct SilentWriter {
    first_seen: Instant,
    expected_until: Instant,
}

impl Poll {
    pub(super) const fn new(idle: Duration, seen: Seen, now: Instant) -> Self {
        Self {
            idle,
            gap: idle,
            next: now,
            seen,
            seen_at_read: seen,
            cause: Cause::Timer,
            silent_writer: None,
        }
    }

    pub(super) fn due(&self, now: Instant) -> bool {
        now >= self.next
    }

    pub(super) const fn next(&self) -> Instant {
        self.next
    }

    pub(super) const fn read_at_once(&mut self, now: Instant) {
        self.next = now;
    }

    /// Something was signalled.
    pub(super) fn signalled(&mut self, seen: Seen, now: Instant) {
        if seen.wakes != self.seen.wakes {
            self.next = now;
        }
        if seen.notifications != self.seen.notifications {
            self.silent_writer
                .take_if(|writer| now < writer.first_seen + NOTIFICATION_DELAY);
        }
        if seen.silent_touches != self.seen.silent_touches {
            self.gap = DENSE;
            self.next = self.next.min(now + DENSE);
        }
        self.seen = seen;
    }

    /// A read begins: what was signalled before it, it will see.
    pub(super) fn reading(&mut self, seen: Seen, now: Instant) {
        self.signalled(seen, now);
        let before = std::mem::replace(&mut self.seen_at_read, seen);
        self.cause = if seen.notifications != before.notifications {
            Cause::OtherRows
        } else if seen.wakes != before.wakes {
            Cause::Commit
        } else {
            Cause::Timer
        };
    }

    /// The read that has begun is the first one, or gets held rows. So its rows are no sign of a silent writer.
    pub(super) const fn expect_rows(&mut self) {
        self.cause = Cause::OtherRows;
    }

    /// Chooses the gap after a read that has found rows.
    pub(super) fn found(&mut self, rows: &[OutboxRow], signal: &Signal, now: Instant) {
        let mut unread = signal.unread.lock();
        let own = unread.remove(rows.iter().map(|row| row.id), now);
        let is_explained = match self.cause {
            Cause::Timer => own == rows.len(),
            // The application also calls `notify_relay` for rows that it has inserted in another way.
            Cause::Commit => own == rows.len() || own == 0,
            Cause::OtherRows => true,
        };
        if !is_explained {
            let known = self
                .silent_writer
                .take()
                .filter(|writer| now < writer.expected_until);
            self.silent_writer = Some(SilentWriter {
                first_seen: known.map_or(now, |writer| writer.first_seen),
                expected_until: now + Periods::current().flow,
            });
        }
        self.gap = match unread.needs_polling() {
            true => DENSE.min(self.idle),
            false => self.idle,
        };
    }

    /// A read is done. One that is not full has seen everything that was committed when it began.
    pub(super) fn read(&mut self, full: bool, began: Instant, now: Instant) {
        if full {
            self.next = now;
            return;
        }
        if self.next <= began {
            self.next = now + self.gap;
            self.gap = (self.gap * 2).min(self.idle);
        }
    }

    /// While a silent writer is expected, the next read begins after `interval` at the latest.
    pub(super) fn follow_silent_writer(
        &mut self,
        interval: impl FnOnce() -> Duration,
        now: Instant,
    ) {
        if self
            .silent_writer
            .as_ref()
            .is_some_and(|writer| now < writer.expected_until)
        {
            self.next = self.next.min(now + interval());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::SystemTime};

    use uuid::Uuid;

    use super::*;

    const IDLE: Duration = Duration::from_secs(1);
    const FLOWING: Duration = Duration::from_millis(60);

    /// The pause after a read that finds the events `found`. This process has `written` some, with or without a notification.
    fn pause(written: &[(u128, bool)], is_woken: bool, found: &[u128]) -> Duration {
        let (signal, now) = (Arc::<Signal>::default(), Instant::now());
        let (_leader, mut poll) = (signal.lead(), Poll::new(IDLE, signal.seen(), now));
        for (id, notifies) in written {
            signal.touch([Uuid::from_u128(*id)].into_iter(), *notifies);
        }
        if is_woken {
            signal.wake();
        }
        let row = |id: &u128| OutboxRow {
            seq: 1,
            id: Uuid::from_u128(*id),
            event_type: String::new(),
            version: 1,
            subject: String::new(),
            key: None,
            headers: String::new(),
            payload: Vec::new().into(),
            occurred_at: SystemTime::now(),
            attempts: 0,
        };
        poll.reading(signal.seen(), now);
        poll.found(&Vec::from_iter(found.iter().map(row)), &signal, now);
        poll.read(false, now, now);
        poll.follow_silent_writer(|| FLOWING, now);
        poll.next() - now
    }

    #[test]
    fn polls_are_frequent_only_while_a_silent_commit_is_likely() {
        assert_eq!(pause(&[(1, true), (2, true)], true, &[1]), IDLE);
        assert_eq!(pause(&[(1, false)], false, &[1]), IDLE);
        assert_eq!(pause(&[], true, &[9]), IDLE);
        assert_eq!(pause(&[(1, false)], true, &[9]), DENSE);
        assert_eq!(pause(&[], false, &[9]), FLOWING);
        assert_eq!(pause(&[(1, true)], true, &[1, 9]), FLOWING);
    }
}
