//! The statements of a relay. Each runs in a separate task.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use tokio::time::Instant;

use super::{
    Engine, Mode,
    done::{Done, Found, PRUNE_ROWS, Pruned, Read, delete},
};
use crate::{
    error::StoreError,
    relay::{returning::Search, skip::Extent},
    store::{HeldFrom, OutboxRow, ReadQuery, RelayStore},
};

/// Rows in one fenced transaction.
const FENCED_ROWS: usize = 1000;
/// The time between two deletions, unless [`SETTLE_ROWS`] are confirmed earlier. In steady traffic, each event would otherwise cost a commit.
const SETTLE_INTERVAL: Duration = Duration::from_millis(50);
const SETTLE_ROWS: usize = 500;
const MINUTE: Duration = Duration::from_mins(1);

impl<S: RelayStore> Engine<S> {
    pub(super) fn start_statements(&mut self, now: Instant) {
        if self.scheduler.take_may_return() {
            self.returning.wanted(now);
        }
        self.returning.free(self.scheduler.take_free_keys());
        self.returning.walk_paused = self.scheduler.probes.has_returned();
        if let Some(at) = self.scheduler.take_next_due() {
            self.returning.due(at);
        }
        self.start_renewal(now);
        if self.store_retry_at.is_some_and(|at| at > now) {
            return;
        }
        self.store_retry_at = None;
        self.start_deletion(now);
        self.start_move(now);
        if !self.stopping {
            self.start_search(now);
            self.admit_offered(now);
            self.start_read(now);
            self.start_probe(now);
            self.start_prune(now);
        }
    }

    pub(super) fn start_renewal(&mut self, now: Instant) {
        let retry = self.store_retry_at.is_some_and(|at| at > now);
        if !self.busy.renew && !retry && now >= self.lease_until - self.lease.length * 2 / 3 {
            self.busy.renew = true;
            self.count_minute(now);
            self.lease.first_seq = self.skip.first_seq(&self.scheduler.numbers());
            let (store, lease) = (self.parts.store.clone(), self.lease.clone());
            self.tasks
                .spawn(async move { Done::Renewed(now, store.renew(&lease).await) });
        }
    }

    /// Counts the events of the last minute, for operators.
    fn count_minute(&mut self, now: Instant) {
        let published = self.scheduler.tally.published;
        self.published.push_back((published, now));
        while let Some((_, next)) = self.published.get(1)
            && now - *next >= MINUTE
        {
            self.published.pop_front();
        }
        if let Some((before, since)) = self.published.front() {
            // With a long lease, the moments are further apart.
            let millis = (now - *since).max(MINUTE).as_millis();
            let per_minute = u128::from(published - before) * MINUTE.as_millis() / millis;
            self.lease.per_minute = per_minute.try_into().unwrap_or(u32::MAX);
        }
    }

    pub(super) fn start_deletion(&mut self, now: Instant) {
        let confirmed = self.scheduler.confirmed_len();
        let is_awaited =
            !self.scheduler.has_ready() && (self.mode == Mode::Once || !self.has_room());
        let due = confirmed >= SETTLE_ROWS || self.stopping || is_awaited || now >= self.delete_at;
        if !self.busy.delete && confirmed > 0 && due {
            self.busy.delete = true;
            self.delete_at = now + SETTLE_INTERVAL;
            let rows = self.scheduler.take_confirmed();
            let (store, target) = (self.parts.store.clone(), self.lease.target.clone());
            let keep = self.keeps();
            self.tasks.spawn(async move {
                let result = delete(&store, &target, keep, &rows).await;
                Done::Deleted(rows, result)
            });
        }
    }

    pub(super) fn start_move(&mut self, now: Instant) {
        if self.busy.read_or_move {
            return;
        }
        // The queue of a busy key empties as fast as any other rows, if its rows go together.
        let is_draining =
            self.scheduler.has_ready() || self.queue_writer.is_some() && self.in_flight > 0;
        if !self.has_room() && !is_draining && self.broker_down_since.is_none() {
            self.scheduler.make_room(now);
        }
        let moves = self.scheduler.take_moves(FENCED_ROWS);
        if !moves.is_empty() {
            self.busy.read_or_move = true;
            let (store, lease) = (self.parts.store.clone(), self.lease.clone());
            let on_dead_event = self.scheduler.on_dead_event;
            self.tasks.spawn(async move {
                let rows: Vec<_> = moves.iter().map(|one| one.hold.clone()).collect();
                let result = store.hold(&lease, &rows, on_dead_event).await;
                Done::Moved(moves, result)
            });
        }
    }

    /// Looks for held rows that may come back.
    pub(super) fn start_search(&mut self, now: Instant) {
        if !self.searches_now() {
            return;
        }
        let Some(search) = self.returning.search(now) else {
            return;
        };
        self.busy.search = true;
        self.scheduler.circuits.close_empty(now);
        let (store, target) = (self.parts.store.clone(), self.lease.target.clone());
        let circuits = self.scheduler.circuits.iter();
        let open: Vec<_> = circuits.map(|(subject, _)| subject.to_owned()).collect();
        let limit = self.returning_rows();
        self.tasks.spawn(async move {
            let found = async {
                Ok(match &search {
                    Search::Due => {
                        let next_due = store.next_due(&target).await?;
                        let heads = match next_due {
                            Some(Duration::ZERO) => store.held_due(&target, &open, limit).await?,
                            _ => Vec::new(),
                        };
                        Found { heads, next_due }
                    }
                    Search::Key(key) => {
                        let from = HeldFrom::Key(key.to_string());
                        Found {
                            heads: store.held_from(&target, &from, limit).await?,
                            next_due: None,
                        }
                    }
                    Search::Walk(from) => Found {
                        heads: store.held_from(&target, from, limit).await?,
                        next_due: None,
                    },
                })
            };
            let found = found.await;
            Done::Searched(search, found)
        });
    }

    /// Rows that are found while memory is full or the broker is unavailable would be found again and again.
    pub(super) fn searches_now(&self) -> bool {
        !self.busy.search
            && self.has_room()
            && self.broker_down_since.is_none()
            && (self.mode == Mode::Run || self.reads == 0)
    }

    /// How many rows come back before one read: half of what it takes, so that new events keep their share.
    pub(super) fn returning_rows(&self) -> u32 {
        (self.parts.options.batch / 2).max(1)
    }

    pub(super) fn start_read(&mut self, now: Instant) {
        let due = self.poll.due(now) || self.returning.has_chosen();
        if self.busy.read_or_move || !due || !self.has_room() {
            return;
        }
        // The only read waits until a search has chosen rows, or until nothing is left to search.
        if self.mode == Mode::Once && (self.reads > 0 || self.busy.search) {
            return;
        }
        self.busy.read_or_move = true;
        self.reads += 1;
        self.poll.reading(self.parts.signal.seen(), now);
        let heads = self.returning.take_chosen();
        if self.reads == 1 || !heads.is_empty() {
            self.poll.expect_rows();
        }
        let returned: HashSet<i64> = heads.iter().filter_map(|head| head.seq).collect();
        self.skip.returned(returned.iter().copied());
        let look = self.skip.look(self.scheduler.numbers(), now);
        let query = ReadQuery {
            low_watermark: look.low_watermark,
            exclude: look.exclude,
            limit: self.parts.options.batch,
            max_bytes: self.parts.options.read_bytes(),
            all: self.reread,
        };
        let ask = heads.is_empty() && look.began.extent == Extent::Remaining && !self.reread;
        let (store, lease) = (self.parts.store.clone(), self.lease.clone());
        let keys_held = self.returning.keys_held();
        self.tasks.spawn(async move {
            if !heads.is_empty()
                && let Err(error) = store.requeue(&lease, &heads).await
            {
                return Done::Moved(Vec::new(), Err(error));
            }
            let (target, limit) = (&lease.target, query.limit);
            let received = match ask {
                true => store.received(target, limit, query.max_bytes).await,
                false => Ok(None),
            };
            let from_table = matches!(received, Ok(None));
            let rows = match received.transpose() {
                Some(rows) => rows,
                None => store.read(target, &query).await,
            };
            Done::Read {
                began: look.began,
                from_table,
                returned,
                read: with_lowest_held(&store, target, rows, keys_held).await,
            }
        });
    }

    /// Whether one more batch fits into memory.
    pub(super) fn has_room(&self) -> bool {
        self.scheduler
            .has_room_for(self.parts.options.batch as usize)
    }

    pub(super) fn start_probe(&mut self, now: Instant) {
        if !self.busy.watermark && now >= self.watermark_at && self.skip.wants_proof() {
            self.busy.watermark = true;
            let (store, target) = (self.parts.store.clone(), self.lease.target.clone());
            let last = self.skip.last_probe();
            self.tasks
                .spawn(async move { Done::Watermark(store.probe_watermark(&target, last).await) });
        }
    }

    /// Checks each stream with kept events. If the stream has lost nothing, deletes those that are old enough.
    pub(super) fn start_prune(&mut self, now: Instant) {
        if let Some(age) = self.parts.options.keep_confirmed
            && self.prunes_now()
            && now >= self.prune_at
        {
            self.busy.prune = true;
            let (store, target) = (self.parts.store.clone(), self.lease.target.clone());
            let (check, end) = (Arc::downgrade(&self.loss_check), self.end_checks.clone());
            let prune = async move {
                let streams = store.kept_streams(&target).await?;
                // Not earlier: a slow statement must not keep the publisher alive after the lease has ended.
                let Some(check) = check.upgrade() else {
                    return Ok(Pruned::default());
                };
                let checks = join_all(streams.iter().map(|stream| check.check(stream)));
                let checked = end.run_until_cancelled(checks).await.unwrap_or_default();
                drop(check);
                let mut pruned = Pruned::default();
                for (stream, checked) in streams.into_iter().zip(checked) {
                    match checked {
                        Ok(()) => {
                            pruned.rows +=
                                store.prune_kept(&target, &stream, age, PRUNE_ROWS).await?
                        }
                        Err(reason) => pruned.unchecked.push((stream, reason)),
                    }
                }
                Ok(pruned)
            };
            self.tasks.spawn(async move { Done::Pruned(prune.await) });
        }
    }

    pub(super) fn prunes_now(&self) -> bool {
        self.keeps() && !self.busy.prune && self.broker_down_since.is_none()
    }
}

/// Asks which keys of these rows have lower rows that are held. No row is held or comes back meanwhile, as only this relay
/// does that.
async fn with_lowest_held<S: RelayStore>(
    store: &S,
    target: &str,
    rows: Result<Vec<OutboxRow>, StoreError>,
    keys_held: bool,
) -> Result<Read, StoreError> {
    let rows = rows?;
    let mut lowest = HashMap::new();
    if keys_held {
        let keys: HashSet<&str> = rows.iter().filter_map(|row| row.key.as_deref()).collect();
        if !keys.is_empty() {
            let keys: Vec<&str> = keys.into_iter().collect();
            lowest.extend(store.lowest_held(target, &keys).await?);
        }
    }
    Ok(Read { rows, lowest })
}
