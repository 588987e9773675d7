//! When to read next: at once after a notification, often while commits without a notification are likely, and at least
//! once per idle interval.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    bus::{Seen, Signal},
    store::OutboxRow,
};

/// The first gap of dense polling; it doubles up to the idle interval.
const DENSE: Duration = Duration::from_millis(2);
/// Another process that has committed without a notification is expected to do so again for this long.
const SILENT_WRITER: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Poll {
    idle: Duration,
    gap: Duration,
    next: Instant,
    seen: Seen,
    /// The count of notifications when the last read began, and whether it had changed since the read before.
    wakes_at_read: u64,
    was_woken: bool,
    silent_writer_until: Instant,
}

impl Poll {
    pub(super) const fn new(idle: Duration, seen: Seen, now: Instant) -> Self {
        Self {
            idle,
            gap: idle,
            next: now,
            seen,
            wakes_at_read: seen.wakes,
            was_woken: false,
            silent_writer_until: now,
        }
    }

    pub(super) fn due(&self, now: Instant) -> bool {
        now >= self.next
    }

    pub(super) const fn next(&self) -> Instant {
        self.next
    }

    /// Something was signalled.
    pub(super) fn signalled(&mut self, seen: Seen, now: Instant) {
        if seen.wakes != self.seen.wakes {
            self.next = now;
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
        self.was_woken = std::mem::replace(&mut self.wakes_at_read, seen.wakes) != seen.wakes;
    }

    /// Chooses the gap after a read that has found rows.
    pub(super) fn found(&mut self, rows: &[OutboxRow], signal: &Signal, now: Instant) {
        let mut unread = signal.unread.lock();
        let own = unread.remove(rows.iter().map(|row| row.id), now);
        // A notification explains the events of other processes only if the read has none of this process.
        if own < rows.len() && (own > 0 || !self.was_woken) {
            self.silent_writer_until = now + SILENT_WRITER;
        }
        self.gap = match unread.needs_polling() || now < self.silent_writer_until {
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
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::SystemTime};

    use uuid::Uuid;

    use super::*;

    const IDLE: Duration = Duration::from_secs(1);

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
        poll.next() - now
    }

    #[test]
    fn polls_are_frequent_only_while_a_silent_commit_is_likely() {
        assert_eq!(pause(&[(1, true), (2, true)], true, &[1]), IDLE);
        assert_eq!(pause(&[(1, false)], false, &[1]), IDLE);
        assert_eq!(pause(&[], true, &[9]), IDLE);
        assert_eq!(pause(&[(1, false)], true, &[9]), DENSE);
        assert_eq!(pause(&[], false, &[9]), DENSE);
        assert_eq!(pause(&[(1, true)], true, &[1, 9]), DENSE);
    }
}
