//! Decides which held rows are requeued, and when. A requeue moves a row from the held table back to the outbox.
//!
//! Three kinds of search find such rows:
//!
//! | search | finds | runs |
//! |---|---|---|
//! | due | retrying and scheduled rows whose time has come | when a row is due, and at least once per idle poll |
//! | key | the next rows of one key | when the key's rows in memory are published |
//! | walk | all held rows that have a number, page by page | after a takeover, when a circuit closes, and periodically |
//!
//! The choice need not be exact. A row that is requeued too early is held again, because each read asks whether an earlier row
//! of the same key is held.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;

use super::{
    options::RequeueLimits,
    passing::{PassedRows, Turn, waits_for_queue},
    scheduler::{PendingMove, RelayScheduler},
};
use crate::{
    periods::Periods,
    store::{HeldFrom, HeldReason, HeldSummary},
};

/// The pause after a walk (a scan of the held table) lasts this many times as long as the walk, so that walks take a
/// small share of the time.
const WALK_PAUSE_FACTOR: u32 = 20;
/// The longest pause after a slow walk over the held table. The pause needs a limit, because only a walk retries a row
/// that was held when the limit on open circuits was reached.
const MAX_WALK_PAUSE: Duration = Duration::from_secs(60);
/// The pause after a walk has found the held table empty. The pause ends early if the relay moves a row there
/// meanwhile.
const PAUSE_AFTER_EMPTY_WALK: Duration = Duration::from_secs(60);
/// The most rows of one key that are requeued together.
const MAX_ROWS_PER_KEY: usize = 64;

/// A search in the held table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum HeldSearch {
    /// A search for the retrying and scheduled rows whose time has come.
    Due,
    /// A search for the next rows of this ordering key.
    Key(Arc<str>),
    /// One page of a walk, which is a scan of the held table. The page begins at this position.
    Walk(HeldFrom),
}

/// The kinds of rows in the held table. Each variant includes the variants before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum HeldContents {
    Empty,
    /// The table has rows, but none that later rows must wait for.
    UnorderedRows,
    /// The table has rows that later rows of their key may have to wait for.
    KeyedRows,
}

impl HeldContents {
    const fn of(row: &HeldSummary) -> Self {
        if row.key.is_some() && row.seq.is_some() {
            Self::KeyedRows
        } else {
            Self::UnorderedRows
        }
    }
}

/// A scan of the held table that is in progress, page by page. It first visits the rows without an ordering key, sorted
/// by `seq`, and then the other rows, sorted by key.
#[derive(Debug)]
struct HeldWalk {
    position: HeldFrom,
    began: Instant,
}

/// The part of a search's result that decides how the search continues.
struct PageSummary {
    /// `true` if the search has reached its limit of rows, so more rows may follow.
    is_full: bool,
    /// `true` if a row could have been requeued, but exceeded the limit of bytes.
    has_oversized_row: bool,
    /// The position behind the page's last row, or behind that row's key.
    end: Option<HeldFrom>,
}

/// The schedule of the searches, and the rows that they have chosen.
#[derive(Debug)]
pub(super) struct Requeuer {
    /// The rows to requeue before the next read.
    chosen: Vec<HeldSummary>,
    /// `true` while a statement requeues rows. A search could still find those rows in the held table.
    is_requeueing: bool,
    next_due_search_at: Instant,
    /// The ordering keys whose rows in memory are all published, so that their next held rows can be requeued.
    freed_keys: Vec<Arc<str>>,
    walk: Option<HeldWalk>,
    /// The start of the next walk. During a walk, the value is `None` unless another walk has been requested.
    next_walk_at: Option<Instant>,
    /// `true` while requeued rows wait in memory to be sent as probes (see the module `probes`). The walk pauses
    /// meanwhile, because further rows would fill the memory and return to the held table without being sent.
    pub(super) is_walk_paused: bool,
    /// The kinds of rows that the current walk has found, or that the relay has held during the walk.
    seen_by_walk: HeldContents,
    /// The kinds of rows that the held table may contain. Scheduled rows, which `publish` writes for delayed events, do
    /// not count: they have no `seq` yet, so no other row waits for them.
    contents: HeldContents,
}

impl Requeuer {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            chosen: Vec::new(),
            is_requeueing: false,
            next_due_search_at: now,
            freed_keys: Vec::new(),
            walk: None,
            next_walk_at: Some(now),
            is_walk_paused: false,
            seen_by_walk: HeldContents::Empty,
            // The previous leader may have held rows of any kind. Only a complete walk can rule that out.
            contents: HeldContents::KeyedRows,
        }
    }

    /// Returns whether the held table may have rows that later rows of the same ordering key must wait for. Only then
    /// does a read have to look up its keys in the held table.
    pub(super) fn keys_may_be_held(&self) -> bool {
        self.contents == HeldContents::KeyedRows
    }

    /// Records that rows have moved to the held table.
    pub(super) fn on_moved(&mut self, moves: &[PendingMove], now: Instant) {
        let added = if moves.iter().any(|moved| moved.key.is_some()) {
            HeldContents::KeyedRows
        } else {
            HeldContents::UnorderedRows
        };
        if self.contents == HeldContents::Empty
            && let Some(next_walk_at) = &mut self.next_walk_at
        {
            *next_walk_at = (*next_walk_at).min(now + Periods::current().held_walk);
        }
        self.contents = self.contents.max(added);
        self.seen_by_walk = self.seen_by_walk.max(added);
    }

    /// Schedules a search for the next held rows of each of these keys.
    pub(super) fn add_freed_keys(&mut self, keys: Vec<Arc<str>>) {
        self.freed_keys.extend(keys);
    }

    /// Schedules a walk. If a walk is in progress, the new walk follows it.
    pub(super) const fn request_walk(&mut self, now: Instant) {
        self.next_walk_at = Some(now);
    }

    /// Makes sure that a search for due rows runs no later than `due_at`.
    pub(super) fn on_row_due_at(&mut self, due_at: Instant) {
        self.next_due_search_at = self.next_due_search_at.min(due_at);
    }

    /// Returns when the relay next searches the held table for rows that can return to the outbox.
    ///
    /// Returns `None` while the rows of the last search have not moved yet, because a search would find them again.
    pub(super) fn search_due(&self, now: Instant) -> Option<Instant> {
        if self.has_chosen() || self.is_requeueing {
            return None;
        }
        let key_search_due = (!self.freed_keys.is_empty()).then_some(now);
        let deadlines = [
            Some(self.next_due_search_at),
            key_search_due,
            self.walk_due(now),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Returns when the next page of a walk is due.
    fn walk_due(&self, now: Instant) -> Option<Instant> {
        if self.is_walk_paused {
            return None;
        }
        match self.walk {
            Some(_) => Some(now),
            None => Some(self.next_walk_at.unwrap_or(now)),
        }
    }

    /// Returns the search to run now, if any is due. Due rows come first, then freed keys, then the walk.
    pub(super) fn next_search(&mut self, now: Instant) -> Option<HeldSearch> {
        if now < self.search_due(now)? {
            return None;
        }
        if now >= self.next_due_search_at {
            return Some(HeldSearch::Due);
        }
        if let Some(key) = self.freed_keys.pop() {
            return Some(HeldSearch::Key(key));
        }
        if self.walk.is_none() {
            self.begin_walk(now);
        }
        self.walk
            .as_ref()
            .map(|walk| HeldSearch::Walk(walk.position.clone()))
    }

    fn begin_walk(&mut self, now: Instant) {
        self.next_walk_at = None;
        self.walk = Some(HeldWalk {
            position: HeldFrom::Number(0),
            began: now,
        });
        self.seen_by_walk = HeldContents::Empty;
    }

    /// Restarts the walk after a search has failed. The walk also finds the rows of a key whose search has failed.
    pub(super) fn on_search_failed(&mut self, now: Instant) {
        self.walk = None;
        self.next_walk_at = Some(now);
    }

    /// Chooses the rows to requeue from the result of a search, and schedules the search's continuation.
    pub(super) fn on_found(
        &mut self,
        search: HeldSearch,
        rows: Vec<HeldSummary>,
        limits: RequeueLimits,
        scheduler: &mut RelayScheduler,
        now: Instant,
    ) {
        let page = self.choose(rows, limits, scheduler, now);
        match search {
            HeldSearch::Due => {
                // More due rows may remain, so the search repeats at once. It does not repeat after a full page of
                // which no row was chosen, because it would find the same page again.
                if page.has_oversized_row || page.is_full && self.has_chosen() {
                    self.next_due_search_at = now;
                }
            }
            // Nothing is scheduled here. The scheduler requests the key's next search when the chosen rows are
            // published.
            HeldSearch::Key(_) => {}
            HeldSearch::Walk(position) => self.continue_walk(&position, page, scheduler, now),
        }
    }

    fn choose(
        &mut self,
        rows: Vec<HeldSummary>,
        limits: RequeueLimits,
        scheduler: &mut RelayScheduler,
        now: Instant,
    ) -> PageSummary {
        let mut page = PageSummary {
            is_full: rows.len() >= limits.rows as usize,
            has_oversized_row: false,
            end: None,
        };
        let mut bytes_left = limits.bytes;
        // The later rows of these keys stay in the held table.
        let mut finished_keys: HashSet<String> = HashSet::new();
        let mut passed_by_key: HashMap<String, PassedRows> = HashMap::new();
        let mut chosen_of_key = 0;
        for row in rows {
            let position = position_after(&row);
            if page.end.as_ref() != Some(&position) {
                chosen_of_key = 0;
            }
            page.end = Some(position);
            self.seen_by_walk = self.seen_by_walk.max(HeldContents::of(&row));
            scheduler.circuits.on_held_row(&row.subject);
            if row
                .key
                .as_ref()
                .is_some_and(|key| finished_keys.contains(key))
            {
                continue;
            }

            let mut without_key = PassedRows::default();
            let passed = match &row.key {
                Some(key) => passed_by_key.entry(key.clone()).or_default(),
                None => &mut without_key,
            };
            let is_eligible = match passed.turn_of(&row, &scheduler.circuits) {
                Turn::Now => {
                    row.due && row.reason != HeldReason::Dead && scheduler.permit_requeue(&row, now)
                }
                Turn::Passed => continue,
                Turn::Never => false,
            };
            if !is_eligible && waits_for_queue(&row, &scheduler.circuits) {
                passed.has_unbound = true;
                continue;
            }
            // The first row always fits. Otherwise, a row above the limit would never be requeued.
            let fits = row.size <= bytes_left || self.chosen.is_empty();
            page.has_oversized_row |= is_eligible && !fits;
            if !is_eligible || !fits {
                finished_keys.extend(row.key);
                continue;
            }
            bytes_left = bytes_left.saturating_sub(row.size);
            chosen_of_key += 1;
            if let Some(key) = &row.key
                && (chosen_of_key >= MAX_ROWS_PER_KEY || scheduler.must_requeue_alone(&row))
            {
                finished_keys.insert(key.clone());
            }
            self.chosen.push(row);
        }
        page
    }

    /// Moves the walk behind the page that began at `position`, or ends the walk after its last page.
    fn continue_walk(
        &mut self,
        position: &HeldFrom,
        page: PageSummary,
        scheduler: &mut RelayScheduler,
        now: Instant,
    ) {
        if page.has_oversized_row {
            self.request_walk(now);
        }
        let next_position = match (position, page.end) {
            (_, Some(end)) if page.is_full => Some(end),
            (HeldFrom::Number(_), _) => Some(HeldFrom::Key(String::new())),
            (HeldFrom::Key(_), _) => None,
        };
        let Some(walk) = &mut self.walk else {
            return;
        };
        match next_position {
            Some(next_position) => walk.position = next_position,
            None => {
                let began = walk.began;
                scheduler.circuits.close_unused(began);
                self.end_walk(now.saturating_duration_since(began), now);
            }
        }
    }

    fn end_walk(&mut self, took: Duration, now: Instant) {
        let pause = match self.seen_by_walk {
            HeldContents::Empty => PAUSE_AFTER_EMPTY_WALK,
            HeldContents::UnorderedRows | HeldContents::KeyedRows => (took * WALK_PAUSE_FACTOR)
                .min(MAX_WALK_PAUSE)
                .max(Periods::current().held_walk),
        };
        // If another walk was requested during this walk, that walk begins without a pause. It finds the rows that
        // could not be requeued yet when this walk visited them.
        self.next_walk_at.get_or_insert(now + pause);
        self.walk = None;
        self.contents = self.seen_by_walk;
    }

    /// Schedules the next search for due rows: after `due_in`, which comes from the database, or after `max_pause` if that is
    /// earlier.
    pub(super) fn schedule_due_search(
        &mut self,
        due_in: Option<Duration>,
        max_pause: Duration,
        now: Instant,
    ) {
        let pause = match due_in {
            // A row that is already due stays held while its circuit is open. Searching again at once would be a busy loop.
            None | Some(Duration::ZERO) => max_pause,
            Some(due_in) => due_in.min(max_pause),
        };
        self.next_due_search_at = now + pause;
    }

    /// Returns the rows that the next read requeues first. No search starts until that read has ended.
    pub(super) fn take_chosen(&mut self) -> Vec<HeldSummary> {
        self.is_requeueing = self.has_chosen();
        std::mem::take(&mut self.chosen)
    }

    pub(super) const fn on_requeue_ended(&mut self) {
        self.is_requeueing = false;
    }

    pub(super) const fn has_chosen(&self) -> bool {
        !self.chosen.is_empty()
    }
}

/// Returns the position of a walk behind a row without a key, or behind all rows of the row's key.
fn position_after(row: &HeldSummary) -> HeldFrom {
    match &row.key {
        None => HeldFrom::Number(row.seq.unwrap_or_default() + 1),
        // `\u{1}` is appended to get the first position after the key. Keys have no control characters, so no other key
        // sorts between the key and this text.
        Some(key) => HeldFrom::Key(format!("{key}\u{1}")),
    }
}
