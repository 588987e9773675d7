//! Messages that subscriptions have ready. They come from the database, or straight from the publisher of this process.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use super::{stored::Taken, tail::Tail};

/// More messages are fetched than were asked for if the last ones were handled within this time.
const QUICKLY: Duration = Duration::from_secs(1);
/// How many are fetched then at most.
const AHEAD: usize = 100;
/// An ordered consumer fetches ahead only for about this time, because each message keeps its key from the other processes.
const ORDERED_AHEAD: Duration = Duration::from_millis(200);

/// The subscriptions of this process.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    ready: Mutex<Vec<Weak<Ready>>>,
    tails: Mutex<Vec<Weak<Tail>>>,
    /// When any queue may last have got messages.
    changes: watch::Sender<Option<Instant>>,
}

/// The messages that a subscription has ready.
#[derive(Debug)]
pub(crate) struct Ready {
    pub(crate) queue: Arc<str>,
    pub(crate) ack_wait: Duration,
    pub(crate) ordered: bool,
    state: Mutex<State>,
    changed: Notify,
    /// Changes when a notification names this queue.
    pub(crate) wakes: watch::Sender<()>,
}

/// A subscription that asks for messages.
pub(crate) struct Asking {
    pub(crate) ready: Arc<Ready>,
    /// How many messages it accepts.
    pub(crate) room: usize,
}

#[derive(Debug)]
struct State {
    /// With the times when they were claimed.
    messages: VecDeque<(Taken, Instant)>,
    /// How many are asked for now.
    asked: usize,
    /// Messages are refused until the next pull.
    closed: bool,
    /// When the last ones came, and how many.
    last: Instant,
    count: usize,
    /// When a pull last began or took messages.
    used: Instant,
}

impl Subscriptions {
    fn ready(&self) -> MutexGuard<'_, Vec<Weak<Ready>>> {
        self.ready.lock()
    }

    /// Tells all subscriptions to look into their queues.
    pub(crate) fn look(&self) {
        self.changes.send_replace(Some(Instant::now()));
    }

    /// Tells the subscriptions to these queues to look into them.
    pub(crate) fn wake(&self, queues: &[&str]) {
        for ready in self.ready().iter().filter_map(Weak::upgrade) {
            if queues.contains(&&*ready.queue) {
                ready.wakes.send_replace(());
            }
        }
    }

    /// Changes when the queues may have new messages.
    pub(crate) fn changes(&self) -> watch::Receiver<Option<Instant>> {
        self.changes.subscribe()
    }

    pub(crate) fn add_tail(&self, tail: &Arc<Tail>) {
        let mut tails = self.tails.lock();
        tails.retain(|tail| tail.strong_count() > 0);
        tails.push(Arc::downgrade(tail));
    }

    /// The subscriptions of consumers that run on every instance.
    pub(crate) fn tails(&self) -> Vec<Arc<Tail>> {
        let tails = self.tails.lock();
        tails.iter().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn add(&self, queue: &Arc<str>, ack_wait: Duration, ordered: bool) -> Arc<Ready> {
        let ready = Arc::new(Ready {
            queue: Arc::clone(queue),
            ack_wait,
            ordered,
            state: Mutex::new(State {
                messages: VecDeque::new(),
                asked: 0,
                closed: false,
                last: Instant::now(),
                count: 0,
                used: Instant::now(),
            }),
            changed: Notify::new(),
            wakes: watch::Sender::default(),
        });
        let mut all = self.ready();
        all.retain(|ready| ready.strong_count() > 0);
        all.push(Arc::downgrade(&ready));
        ready
    }

    fn all_asking(&self) -> Vec<Asking> {
        let ready = self.ready();
        let asking = ready.iter().filter_map(Weak::upgrade).map(|ready| Asking {
            room: ready.room(),
            ready,
        });
        asking.filter(|asking| asking.room > 0).collect()
    }

    /// A subscription that asks for messages of this queue.
    pub(crate) fn asking(&self, queue: &str) -> Option<Asking> {
        self.all_asking()
            .into_iter()
            .find(|asking| *asking.ready.queue == *queue)
    }

    /// The subscriptions that can get new messages without a fetch. There is at most one per queue.
    pub(crate) fn asking_without_order(&self) -> Vec<Asking> {
        let mut all = self.all_asking();
        all.sort_by(|one, other| one.ready.queue.cmp(&other.ready.queue));
        all.dedup_by(|one, other| one.ready.queue == other.ready.queue);
        all.retain(|asking| !asking.ready.ordered);
        all
    }
}

impl Ready {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Accepts messages until some are taken.
    pub(crate) fn ask(&self, demand: usize) {
        let mut state = self.state();
        (state.asked, state.closed, state.used) = (demand, false, Instant::now());
    }

    fn room(&self) -> usize {
        let state = self.state();
        state.asked.saturating_sub(state.messages.len())
    }

    /// How many messages to fetch, even if fewer are asked for.
    pub(crate) fn ahead(&self) -> usize {
        let state = self.state();
        let growth = match state.last.elapsed() {
            elapsed if elapsed >= QUICKLY => 0.0,
            elapsed if self.ordered => ORDERED_AHEAD.div_duration_f64(elapsed).min(2.0),
            _ => 2.0,
        };
        ((state.count as f64 * growth) as usize).min(AHEAD)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state().messages.is_empty()
    }

    /// Whether the next messages should arrive while these are handled.
    pub(crate) fn runs_out(&self) -> bool {
        let state = self.state();
        state.messages.len() < state.count / 2
    }

    /// Adds messages that were claimed at this time. Messages that were fetched `ahead` are kept for the next pull. All others
    /// are refused if no pull waits. Returns the numbers of refused messages, which the caller gives back.
    pub(crate) fn add(&self, messages: Vec<Taken>, claimed: Instant, ahead: bool) -> Vec<i64> {
        if messages.is_empty() {
            return Vec::new();
        }
        let mut state = self.state();
        if state.closed || (state.asked == 0 && !ahead) {
            return messages.iter().map(|(seq, ..)| *seq).collect();
        }
        (state.last, state.count) = (claimed, messages.len());
        let messages = messages.into_iter().map(|message| (message, claimed));
        state.messages.extend(messages);
        drop(state);
        self.changed.notify_one();
        Vec::new()
    }

    pub(crate) fn take(&self, demand: usize) -> Vec<Taken> {
        let mut state = self.state();
        let count = demand.min(state.messages.len());
        if count > 0 {
            state.asked = 0;
            state.used = Instant::now();
        }
        let taken = state.messages.drain(..count);
        taken.map(|(message, _)| message).collect()
    }

    /// Takes all messages, and refuses others until the next pull.
    pub(crate) fn close(&self) -> Vec<Taken> {
        let mut state = self.state();
        (state.asked, state.closed) = (0, true);
        drop(state);
        self.take(usize::MAX)
    }

    /// Removes messages that were claimed long ago, and all messages if there was no pull for a second. Returns their numbers,
    /// and the caller gives them back. Messages whose claim has expired are left out, as other processes get them anyway.
    pub(crate) fn remove_unused(&self) -> Vec<i64> {
        let mut state = self.state();
        let unused = state.asked == 0 && state.used.elapsed() > QUICKLY;
        let mut removed = Vec::new();
        state.messages.retain(|((seq, ..), claimed)| {
            let age = claimed.elapsed();
            let stays = !unused && age <= self.ack_wait / 2;
            if !stays && age < self.ack_wait {
                removed.push(*seq);
            }
            stays
        });
        removed
    }

    /// Waits until messages have come.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }
}
