//! Which held rows come back to the outbox, and when.
//!
//! There are three searches:
//!
//! * for rows that are due;
//! * for the next rows of a key, when those in memory are through;
//! * a walk over all held rows, at a takeover, when a stream takes events again, and from time to time.
//!
//! The choice need not be exact. A row that comes back too early is moved out again, because each read asks whether a lower
//! row of the same key is held.

use std::{collections::HashSet, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::scheduler::{Move, Scheduler};
use crate::{
    periods::Periods,
    store::{HeldFrom, HeldReason, HeldSummary},
};

/// The pause lasts this many times as long as the walk before it, up to [`LONGEST_PAUSE`].
const WALK_SHARE: u32 = 20;
/// A walk is slow if it returns many rows. A row whose subject has no circuit waits for the next walk.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// The pause if nothing was held. If this relay holds a row meanwhile, the next walk begins within `Periods::held_walk`.
const WALK_EVERY_IF_EMPTY: Duration = Duration::from_secs(60);
/// Rows of one key that come back together.
const OF_ONE_KEY: usize = 64;

/// A search in the held table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Search {
    Due,
    Key(Arc<str>),
    Walk(HeldFrom),
}

/// The kind of rows in the held table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Held {
    Nothing,
    /// Rows for which no others wait.
    Rows,
    /// Rows that later ones of their key may have to wait for.
    Keys,
}

#[derive(Debug)]
pub(super) struct Returning {
    /// Rows that are to come back before the next read.
    chosen: Vec<HeldSummary>,
    /// Rows are coming back. A search could still find them in the held table.
    in_flight: bool,
    due_at: Instant,
    keys: Vec<Arc<str>>,
    /// Where the current walk continues, and when it began.
    walk: Option<(HeldFrom, Instant)>,
    /// When the next walk begins; `None` during one after which none is wanted yet.
    walk_at: Option<Instant>,
    /// The rows that came back are not sent yet. More of them would only be held again, and never be tried.
    pub(super) walk_paused: bool,
    /// The kind of rows that the walk has seen.
    seen: Held,
    /// The highest kind of rows that may be held. Rows that were published with a delay do not count.
    held: Held,
}

impl Returning {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            chosen: Vec::new(),
            in_flight: false,
            due_at: now,
            keys: Vec::new(),
            walk: None,
            walk_at: Some(now),
            walk_paused: false,
            seen: Held::Nothing,
            held: Held::Keys,
        }
    }

    /// Whether a read has to ask for the lowest held rows of its keys.
    pub(super) fn keys_held(&self) -> bool {
        self.held == Held::Keys
    }

    /// These rows are held now.
    pub(super) fn held(&mut self, moves: &[Move], now: Instant) {
        let held = if moves.iter().any(|one| one.key.is_some()) {
            Held::Keys
        } else {
            Held::Rows
        };
        if self.held == Held::Nothing {
            self.walk_at = self
                .walk_at
                .map(|at| at.min(now + Periods::current().held_walk));
        }
        self.held = self.held.max(held);
        self.seen = self.seen.max(held);
    }

    /// The next rows of these keys may come back.
    pub(super) fn free(&mut self, keys: Vec<Arc<str>>) {
        self.keys.extend(keys);
    }

    /// Rows of any key may come back.
    pub(super) const fn wanted(&mut self, now: Instant) {
        self.walk_at = Some(now);
    }

    /// A row is due then.
    pub(super) fn due(&mut self, at: Instant) {
        self.due_at = self.due_at.min(at);
    }

    /// When there is something to look for, if not now.
    pub(super) fn next(&self) -> Instant {
        let walk_at = self.walk_at.filter(|_| !self.walk_paused);
        walk_at.map_or(self.due_at, |at| at.min(self.due_at))
    }

    /// The next search, if one is due.
    pub(super) fn search(&mut self, now: Instant) -> Option<Search> {
        if !self.may_search() {
            return None;
        }
        if now >= self.due_at {
            return Some(Search::Due);
        }
        if let Some(key) = self.keys.pop() {
            return Some(Search::Key(key));
        }
        if self.walk_paused {
            return None;
        }
        if self.walk.is_none() && self.walk_at.is_none_or(|at| now >= at) {
            self.walk_at = None;
            self.walk = Some((HeldFrom::Number(0), now));
            self.seen = Held::Nothing;
        }
        self.walk
            .as_ref()
            .map(|(place, _)| Search::Walk(place.clone()))
    }

    /// A search failed and is made again later.
    pub(super) fn failed(&mut self, now: Instant) {
        self.walk = None;
        self.walk_at = Some(now);
    }

    /// A search has found these rows, all that there are unless they are `limit`. Chooses those that come back, of about
    /// so many bytes.
    pub(super) fn found(
        &mut self,
        search: Search,
        heads: Vec<HeldSummary>,
        limit: usize,
        bytes: usize,
        scheduler: &mut Scheduler,
        now: Instant,
    ) {
        let full = heads.len() >= limit;
        let mut left_behind = false;
        let mut last = None;
        let mut left = bytes;
        let mut stay: HashSet<String> = HashSet::new();
        let mut of_key = 0;
        for head in heads {
            let place = match &head.key {
                None => HeldFrom::Number(head.seq.unwrap_or_default() + 1),
                // Keys have no control characters, so this is the place right behind the key.
                Some(key) => HeldFrom::Key(format!("{key}\u{1}")),
            };
            if last.as_ref() != Some(&place) {
                of_key = 0;
            }
            last = Some(place);
            let kind = match (&head.key, head.seq) {
                (Some(_), Some(_)) => Held::Keys,
                _ => Held::Rows,
            };
            self.seen = self.seen.max(kind);
            if head.key.as_ref().is_some_and(|key| stay.contains(key)) {
                continue;
            }
            let goes = head.due && head.reason != HeldReason::Dead && scheduler.takes(&head, now);
            let fits = head.size <= left || self.chosen.is_empty();
            left_behind |= goes && !fits;
            if goes && fits {
                left = left.saturating_sub(head.size);
                of_key += 1;
            }
            if let Some(key) = &head.key
                && (!goes || !fits || of_key >= OF_ONE_KEY || scheduler.comes_alone(&head))
            {
                stay.insert(key.clone());
            }
            if goes && fits {
                self.chosen.push(head);
            }
        }
        let place = match search {
            Search::Due => {
                if left_behind || full && !self.chosen.is_empty() {
                    self.due_at = now;
                }
                return;
            }
            // The key's other rows are searched for after the chosen rows are published.
            Search::Key(_) => return,
            Search::Walk(place) => place,
        };
        if left_behind {
            self.walk_at = Some(now);
        }
        let next = match (place, last) {
            (_, Some(last)) if full => Some(last),
            (HeldFrom::Number(_), _) => Some(HeldFrom::Key(String::new())),
            (HeldFrom::Key(_), _) => None,
        };
        let Some((place, began)) = &mut self.walk else {
            return;
        };
        match next {
            Some(next) => *place = next,
            None => {
                scheduler.circuits.close_unused(*began);
                let took = now.saturating_duration_since(*began);
                let pause = match self.seen {
                    Held::Nothing => WALK_EVERY_IF_EMPTY,
                    Held::Rows | Held::Keys => (took * WALK_SHARE)
                        .min(LONGEST_PAUSE)
                        .max(Periods::current().held_walk),
                };
                // The next walk begins at once, and finds the rows that became free behind this one.
                self.walk_at.get_or_insert(now + pause);
                self.walk = None;
                self.held = self.seen;
            }
        }
    }

    /// When the next row is due, as the database says; looked at again after `every` at the latest.
    pub(super) fn next_due(&mut self, due_in: Option<Duration>, every: Duration, now: Instant) {
        // A due row stays while its circuit is open. That is no reason to search again at once.
        let due_in = due_in.map_or(
            every,
            |due| if due.is_zero() { every } else { due.min(every) },
        );
        self.due_at = now + due_in;
    }

    pub(super) fn take_chosen(&mut self) -> Vec<HeldSummary> {
        self.in_flight = !self.chosen.is_empty();
        std::mem::take(&mut self.chosen)
    }

    /// The chosen rows are back in the outbox.
    pub(super) const fn arrived(&mut self) {
        self.in_flight = false;
    }

    /// Whether a search could find what is not chosen already.
    pub(super) const fn may_search(&self) -> bool {
        self.chosen.is_empty() && !self.in_flight
    }

    pub(super) const fn has_chosen(&self) -> bool {
        !self.chosen.is_empty()
    }
}
