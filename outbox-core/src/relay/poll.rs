//! Decides when the relay reads the outbox next: at once after a notification, and at least once per idle interval.
//!
//! A commit is silent if it does not wake the relay. The relay polls more often while a silent commit is likely:
//!
//! | a silent commit is likely | the gap between two reads |
//! |---|---|
//! | in this process, which has written an event and may commit it at any moment | 2 ms, doubled after each read |
//! | in another process, which has committed silently a short time ago | the store's poll interval |

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    periods::Periods,
    store::OutboxRow,
    wake::signal::{SignalCounts, WakeSignal},
};

/// The first pause between two reads, after this process has written an event whose commit will not wake the relay. The
/// pause doubles after each read, up to the idle interval.
const SHORTEST_GAP: Duration = Duration::from_millis(2);
/// The least time between the starts of two reads while each read finds several rows. A read costs as much as some rows.
const BUSY_GAP: Duration = Duration::from_millis(5);
/// Above 1,000 events per second, that time grows to this one.
const BUSIEST_GAP: Duration = Duration::from_millis(10);
/// How long the notification of a commit may arrive after a read has already found the commit's events. Within this
/// time, a notification shows that the writing process does notify, so the relay need not poll for its events.
const NOTIFICATION_DELAY: Duration = Duration::from_millis(250);

/// The time of the relay's next read, and the observations that decide it.
#[derive(Debug)]
pub(super) struct PollTimer {
    idle_interval: Duration,
    /// The pause that will follow the next read that returns all waiting rows.
    gap: Duration,
    next_read_at: Instant,
    /// The start of the last read, if that read has found several rows.
    busy_read_at: Option<Instant>,
    /// No signal brings the next read before this time.
    not_before: Instant,
    /// The counters of the [`WakeSignal`] as this timer has last seen them.
    counts: SignalCounts,
    /// The signal's counters when the last read began.
    counts_at_read: SignalCounts,
    cause: ReadCause,
    silent_writer: Option<SilentWriter>,
}

/// The reason why the last read began. If the read finds rows that this reason does not explain, another process
/// commits events without a notification (a [`SilentWriter`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadCause {
    /// The pause since the previous read had ended.
    Timer,
    /// This process has committed events.
    LocalCommit,
    /// Rows from elsewhere are expected: another process has notified, the relay has started, or held rows were requeued.
    OtherRows,
}

/// Another process that commits events without a notification.
#[derive(Debug)]
struct SilentWriter {
    first_seen: Instant,
    expected_until: Instant,
}

impl PollTimer {
    pub(super) const fn new(idle_interval: Duration, counts: SignalCounts, now: Instant) -> Self {
        Self {
            idle_interval,
            gap: idle_interval,
            next_read_at: now,
            busy_read_at: None,
            not_before: now,
            counts,
            counts_at_read: counts,
            cause: ReadCause::Timer,
            silent_writer: None,
        }
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        now >= self.next_read_at
    }

    pub(super) fn next_read_at(&self) -> Instant {
        self.next_read_at.max(self.not_before)
    }

    pub(super) const fn read_at_once(&mut self, now: Instant) {
        self.next_read_at = now;
    }

    /// Brings the next read forward for the commits and writes that the signal has counted since the last call.
    pub(super) fn on_signal(&mut self, counts: SignalCounts, now: Instant) {
        if counts.wakes != self.counts.wakes {
            self.next_read_at = now;
        }
        if counts.notifications != self.counts.notifications {
            // A read has just found another process's rows without a notification, and now a notification arrives. So
            // that process does notify, and the read was only faster than the notification.
            self.silent_writer
                .take_if(|writer| now < writer.first_seen + NOTIFICATION_DELAY);
        }
        if counts.silent_writes != self.counts.silent_writes {
            self.gap = SHORTEST_GAP;
            self.next_read_at = self.next_read_at.min(now + SHORTEST_GAP);
        }
        self.counts = counts;
    }

    /// Records why a read begins. The read sees all commits that were signalled so far, so they cause no further read.
    pub(super) fn on_read_started(&mut self, counts: SignalCounts, now: Instant) {
        self.on_signal(counts, now);
        let before = std::mem::replace(&mut self.counts_at_read, counts);
        self.cause = if counts.notifications != before.notifications {
            ReadCause::OtherRows
        } else if counts.wakes != before.wakes {
            ReadCause::LocalCommit
        } else {
            ReadCause::Timer
        };
    }

    /// Records that the current read is the first read, or follows a move of held rows back to the outbox. Such a read
    /// finds rows without any notification, so its rows are no sign of a [`SilentWriter`].
    pub(super) const fn expect_rows(&mut self) {
        self.cause = ReadCause::OtherRows;
    }

    /// Chooses the pause after a read that has found rows. If this process has not written the rows and no wake-up
    /// explains them, a [`SilentWriter`] has committed them, and the relay polls more often for a while.
    pub(super) fn on_rows_found(&mut self, rows: &[OutboxRow], signal: &WakeSignal, now: Instant) {
        let mut unread = signal.unread.lock();
        let own_rows = unread.remove(rows.iter().map(|row| row.id), now);
        let is_explained = match self.cause {
            ReadCause::Timer => own_rows == rows.len(),
            // A read without any row of this process's bus is explained too: the application may have inserted the rows
            // with its own SQL, and then called `notify_relay`.
            ReadCause::LocalCommit => own_rows == rows.len() || own_rows == 0,
            ReadCause::OtherRows => true,
        };
        if !is_explained {
            self.expect_silent_writer(now);
        }
        self.gap = if unread.needs_polling() {
            SHORTEST_GAP.min(self.idle_interval)
        } else {
            self.idle_interval
        };
    }

    fn expect_silent_writer(&mut self, now: Instant) {
        let first_seen = self
            .expected_silent_writer(now)
            .map_or(now, |writer| writer.first_seen);
        self.silent_writer = Some(SilentWriter {
            first_seen,
            expected_until: now + Periods::current().flow,
        });
    }

    fn expected_silent_writer(&self, now: Instant) -> Option<&SilentWriter> {
        self.silent_writer
            .as_ref()
            .filter(|writer| now < writer.expected_until)
    }

    /// Schedules the next read after a read that has returned all waiting rows. If a signal has already scheduled a read since
    /// `read_began`, that earlier time stays.
    pub(super) fn on_caught_up(&mut self, rows: usize, read_began: Instant, now: Instant) {
        let earlier = std::mem::replace(&mut self.busy_read_at, (rows > 1).then_some(read_began));
        let gap = Duration::from_millis(rows as u64).clamp(BUSY_GAP, BUSIEST_GAP);
        if rows > 1 && earlier.is_some_and(|earlier| read_began < earlier + 2 * gap) {
            self.not_before = read_began + gap;
        }
        if self.next_read_at <= read_began {
            self.next_read_at = now + self.gap;
            self.gap = (self.gap * 2).min(self.idle_interval);
        }
    }

    /// Limits the time until the next read to `interval`, if another process has recently committed events without a
    /// notification. Only polling finds the next events of such a process.
    pub(super) fn follow_silent_writer(
        &mut self,
        interval: impl FnOnce() -> Duration,
        now: Instant,
    ) {
        if self.expected_silent_writer(now).is_some() {
            self.next_read_at = self.next_read_at.min(now + interval());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::SystemTime};

    use uuid::Uuid;

    use self::Wakeup::{Polling, Woken};
    use super::*;
    use crate::wake::unread::CommitKind::{self, Notifying, Silent};

    const IDLE: Duration = Duration::from_secs(1);
    const FLOWING: Duration = Duration::from_millis(60);

    #[derive(Clone, Copy, PartialEq)]
    enum Wakeup {
        Woken,
        Polling,
    }

    /// Returns the pause after a read that finds the events `found`, when this process has written the events `written`.
    fn pause(written: &[(u128, CommitKind)], wakeup: Wakeup, found: &[u128]) -> Duration {
        let signal = Arc::<WakeSignal>::default();
        let now = Instant::now();
        let _leader = signal.lead();
        let mut poll = PollTimer::new(IDLE, signal.counts(), now);
        for (id, commit) in written {
            signal.record_write([Uuid::from_u128(*id)].into_iter(), *commit);
        }
        if wakeup == Woken {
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
        poll.on_read_started(signal.counts(), now);
        poll.on_rows_found(&Vec::from_iter(found.iter().map(row)), &signal, now);
        poll.on_caught_up(found.len(), now, now);
        poll.follow_silent_writer(|| FLOWING, now);
        poll.next_read_at() - now
    }

    #[test]
    fn only_a_busy_relay_pauses_after_a_notification() {
        let pause_after = |reads: &[usize]| {
            let signal = WakeSignal::default();
            let now = Instant::now();
            let mut poll = PollTimer::new(IDLE, signal.counts(), now);
            for rows in reads {
                poll.on_caught_up(*rows, now, now);
            }
            signal.wake();
            poll.on_signal(signal.counts(), now);
            poll.next_read_at() - now
        };
        assert_eq!(pause_after(&[3, 2]), BUSY_GAP);
        for reads in [[0, 9], [1, 1], [9, 1]] {
            assert_eq!(pause_after(&reads), Duration::ZERO);
        }
    }

    #[test]
    fn polls_are_frequent_only_while_a_silent_commit_is_likely() {
        assert_eq!(pause(&[(1, Notifying), (2, Notifying)], Woken, &[1]), IDLE);
        assert_eq!(pause(&[(1, Silent)], Polling, &[1]), IDLE);
        assert_eq!(pause(&[], Woken, &[9]), IDLE);
        assert_eq!(pause(&[(1, Silent)], Woken, &[9]), SHORTEST_GAP);
        assert_eq!(pause(&[], Polling, &[9]), FLOWING);
        assert_eq!(pause(&[(1, Notifying)], Woken, &[1, 9]), FLOWING);
    }
}
