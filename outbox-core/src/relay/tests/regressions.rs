//! Runs the engine over a store in memory, in situations in which an earlier version broke a guarantee.

use std::{
    assert_matches,
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering},
    },
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::{
    Relay,
    broker::{
        BrokerError, FailureKind, PublishAck, PublishFailure, Publisher, PublishingBroker,
        WireMessage,
    },
    error::{StoreError, StoreErrorKind},
    message::row::SUBJECT_FILTER,
    policy::{Backoff, DeadKeyPolicy},
    relay::{
        RelayOptions,
        engine::{Engine, EngineExit, EngineMode, EngineParts},
        status::SharedStatus,
    },
    store::{
        Cancellation, ConfirmedRow, HeldFrom, HeldReason, HeldRow, HeldSummary, HoldMove, Lease,
        OutboxRecord, OutboxRow, PassedHeld, PoolKind, ReadQuery, RelayStore, Store, TimerRef,
        WatermarkProbe,
    },
    wake::signal::WakeSignal,
};

fn row(seq: i64, key: Option<&str>, subject: &str, size: usize) -> OutboxRow {
    OutboxRow {
        seq,
        id: Uuid::from_u128(seq as u128),
        event_type: "t".into(),
        version: 1,
        subject: subject.into(),
        key: key.map(Into::into),
        headers: String::new(),
        payload: Bytes::from(vec![0; size]),
        occurred_at: SystemTime::UNIX_EPOCH,
        attempts: 0,
    }
}
fn held(id: i64, r: OutboxRow, reason: HeldReason) -> HeldRow {
    HeldRow {
        id,
        row: r,
        target: String::new(),
        blocks_key: true,
        reason,
        name: None,
        attempts: 0,
        due_in: Duration::ZERO,
        first_error: None,
        last_error: None,
        held_at: SystemTime::UNIX_EPOCH,
        changed_at: SystemTime::UNIX_EPOCH,
    }
}
fn unavailable() -> PublishFailure {
    PublishFailure::new(FailureKind::Unavailable, "full")
}
fn receipt(s: &str) -> PublishAck {
    PublishAck {
        stream: Arc::from(s),
        sequence: 1,
        duplicate: false,
    }
}

#[derive(Clone, Default)]
struct Fake(Arc<Inner>);
#[derive(Default)]
struct Inner {
    outbox: Mutex<BTreeMap<i64, OutboxRow>>,
    held: Mutex<BTreeMap<i64, HeldRow>>,
    /// Every statement fails.
    down: AtomicBool,
    /// The next deletion fails.
    undeletable: AtomicBool,
    /// Taking the lease is not answered.
    frozen: AtomicBool,
    /// An operator deletes the first row before the next move.
    rival: AtomicBool,
    /// Statements so far.
    asked: AtomicUsize,
    /// Bytes of all rows that were read from the outbox.
    read: AtomicUsize,
    /// Whether each read was for all rows.
    all: Mutex<Vec<bool>>,
    /// The highest low watermark of a read that left rows beyond it.
    low_watermark: AtomicI64,
    /// When failing rows are due.
    due: Mutex<BTreeMap<i64, Instant>>,
    on_walk: Mutex<Option<Arc<AtomicBool>>>,
    /// Searches for held rows that may come back.
    scans: AtomicUsize,
    /// Rows that were moved to the held table.
    moved: AtomicUsize,
    /// The time at which each row was moved to the held table.
    moved_at: Mutex<BTreeMap<i64, Instant>>,
}
impl Fake {
    fn insert(&self, row: OutboxRow) {
        self.0.outbox.lock().unwrap().insert(row.seq, row);
    }

    fn insert_held(&self, row: OutboxRow, reason: HeldReason) {
        if reason == HeldReason::Retrying {
            self.0.due.lock().unwrap().insert(row.seq, Instant::now());
        }
        let row = held(row.seq, row, reason);
        self.0.held.lock().unwrap().insert(row.id, row);
    }

    fn ask(&self) -> Result<(), StoreError> {
        self.0.asked.fetch_add(1, Ordering::SeqCst);
        if self.0.down.load(Ordering::SeqCst) {
            let cause = "connection refused";
            return Err(StoreError::new(StoreErrorKind::Unavailable, "ask", cause));
        }
        Ok(())
    }

    fn heads(&self) -> Vec<HeldSummary> {
        let held = self.0.held.lock().unwrap();
        let head = |held: &HeldRow| HeldSummary {
            id: held.id,
            seq: (held.reason != HeldReason::Dead).then_some(held.row.seq),
            key: held.row.key.clone(),
            service: None,
            subject: held.row.subject.clone(),
            reason: held.reason,
            due: self.due_in(held.id).is_zero(),
            attempts: held.attempts,
            size: held.row.payload.len(),
        };
        held.values().map(head).collect()
    }

    fn due_in(&self, id: i64) -> Duration {
        let due = self.0.due.lock().unwrap().get(&id).copied();
        due.map_or(Duration::ZERO, |due| {
            due.saturating_duration_since(Instant::now())
        })
    }
}
#[async_trait]
impl Store for Fake {
    type Tx = ();
    type Writer<'a> = &'a ();

    async fn insert(&self, _: &(), _: &str, _: &[OutboxRecord]) -> Result<(), StoreError> {
        Ok(())
    }
    fn insert_statements(
        &self,
        _: &[&str],
        _: &OutboxRecord,
    ) -> Result<Vec<crate::SqlStatement>, StoreError> {
        Ok(Vec::new())
    }
    async fn track_requests(
        &self,
        _: &(),
        _: &[OutboxRecord],
    ) -> Result<crate::store::Tracked, StoreError> {
        Ok(crate::store::Tracked::New)
    }
    async fn set_timer(&self, _: &(), _: &[&str], _: &OutboxRecord) -> Result<(), StoreError> {
        Ok(())
    }
    async fn record_cancellation(
        &self,
        _: &(),
        _: Uuid,
        _: Cancellation,
        _: Option<&str>,
    ) -> Result<(), StoreError> {
        Ok(())
    }

    async fn follow_cancellation(
        &self,
        _: &(),
        _: crate::store::MessageKey,
    ) -> Result<Option<Uuid>, StoreError> {
        Ok(None)
    }

    async fn cancel_timer(
        &self,
        _: &(),
        _: &TimerRef,
        _: Option<&str>,
    ) -> Result<Cancellation, StoreError> {
        Ok(Cancellation::TooLate)
    }
    async fn begin(&self, _: PoolKind) -> Result<(), StoreError> {
        Ok(())
    }
    async fn commit(&self, _: ()) -> Result<(), StoreError> {
        Ok(())
    }
    async fn rollback(&self, _: ()) -> Result<(), StoreError> {
        Ok(())
    }
    async fn ping(&self) -> Result<u64, StoreError> {
        Ok(0)
    }
    fn classify(&self, _: &(dyn std::error::Error + 'static)) -> Option<StoreErrorKind> {
        None
    }
    async fn check_schema(&self) -> Result<(), StoreError> {
        Ok(())
    }
}
#[async_trait]
impl RelayStore for Fake {
    fn poll_interval(&self, _: &str) -> Duration {
        Duration::from_millis(60)
    }
    async fn read(&self, _: &str, q: &ReadQuery) -> Result<Vec<OutboxRow>, StoreError> {
        self.ask()?;
        self.0.all.lock().unwrap().push(q.all);
        let mut bytes = 0;
        let rows = self
            .0
            .outbox
            .lock()
            .unwrap()
            .values()
            .filter(|r| r.seq > q.low_watermark)
            .filter(|r| {
                !q.exclude
                    .as_slice()
                    .iter()
                    .any(|(a, b)| (*a..=*b).contains(&r.seq))
            })
            .take(q.limit as usize)
            .enumerate()
            .take_while(|(i, r)| {
                bytes += r.payload.len();
                *i == 0 || bytes <= q.max_bytes
            })
            .map(|(_, r)| r.clone())
            .collect::<Vec<_>>();
        let size = rows.iter().map(|r| r.payload.len()).sum();
        self.0.read.fetch_add(size, Ordering::SeqCst);
        let end = self.0.outbox.lock().unwrap().keys().next_back().copied();
        if rows.last().is_some_and(|last| Some(last.seq) < end) {
            self.0
                .low_watermark
                .fetch_max(q.low_watermark, Ordering::SeqCst);
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
        Ok(rows)
    }
    async fn delete_confirmed(&self, _: &str, rows: &[ConfirmedRow]) -> Result<u64, StoreError> {
        self.ask()?;
        if self.0.undeletable.swap(false, Ordering::SeqCst) {
            return Err(StoreError::new(StoreErrorKind::Busy, "delete", "deadlock"));
        }
        let mut o = self.0.outbox.lock().unwrap();
        for r in rows {
            o.remove(&r.seq);
        }
        Ok(rows.len() as u64)
    }
    async fn hold(
        &self,
        _: &Lease,
        moves: &[HoldMove],
        _: DeadKeyPolicy,
    ) -> Result<(), StoreError> {
        self.ask()?;
        tokio::time::sleep(Duration::from_millis(2)).await;
        self.0.moved.fetch_add(moves.len(), Ordering::SeqCst);
        let mut o = self.0.outbox.lock().unwrap();
        let mut h = self.0.held.lock().unwrap();
        if self.0.rival.swap(false, Ordering::SeqCst) {
            o.pop_first();
        }
        if moves.iter().any(|m| !o.contains_key(&m.seq)) {
            let cause = "not all rows were there; nothing was moved";
            return Err(StoreError::new(StoreErrorKind::Other, "move", cause));
        }
        for m in moves {
            let r = o.remove(&m.seq).unwrap();
            let mut moved_at = self.0.moved_at.lock().unwrap();
            moved_at.insert(m.seq, Instant::now());
            let mut x = held(r.seq, r, m.reason);
            x.attempts = m.attempts;
            if m.reason == HeldReason::Retrying {
                let due = Instant::now() + m.due_in;
                self.0.due.lock().unwrap().insert(x.id, due);
            }
            h.insert(x.id, x);
        }
        Ok(())
    }
    async fn held_due(
        &self,
        _: &str,
        except: &[String],
        limit: u32,
    ) -> Result<Vec<HeldSummary>, StoreError> {
        self.ask()?;
        self.0.scans.fetch_add(1, Ordering::SeqCst);
        let mut heads = self.heads();
        heads.retain(|h| h.reason == HeldReason::Retrying && h.due && !except.contains(&h.subject));
        heads.truncate(limit as usize);
        tokio::time::sleep(Duration::from_millis(2)).await;
        Ok(heads)
    }
    async fn held_from(
        &self,
        _: &str,
        from: &HeldFrom,
        limit: u32,
    ) -> Result<Vec<HeldSummary>, StoreError> {
        self.ask()?;
        self.0.scans.fetch_add(1, Ordering::SeqCst);
        let mut heads = self.heads();
        heads.retain(|h| match from {
            HeldFrom::Number(seq) => h.key.is_none() && h.seq >= Some(*seq),
            HeldFrom::Key(key) => h.key.as_ref() >= Some(key) && h.seq.is_some(),
        });
        heads.sort_by_key(|h| (h.key.clone(), h.seq));
        heads.truncate(limit as usize);
        tokio::time::sleep(Duration::from_millis(2)).await;
        // This walk's snapshot is taken; the stream comes back while its answer is on the way.
        let hook = self.0.on_walk.lock().unwrap().take();
        if let Some(open) = hook {
            open.store(true, Ordering::SeqCst);
            tokio::time::sleep(Duration::from_millis(6000)).await;
        }
        Ok(heads)
    }
    async fn lowest_held(&self, _: &str, keys: &[&str]) -> Result<Vec<(String, i64)>, StoreError> {
        self.ask()?;
        let heads = self.heads();
        let lowest = |key: &&str| {
            let of_key = heads.iter().filter(|h| h.key.as_deref() == Some(*key));
            Some(((*key).to_owned(), of_key.filter_map(|h| h.seq).min()?))
        };
        Ok(keys.iter().filter_map(lowest).collect())
    }
    async fn passing(&self, _: &str, _: &[i64], _: &[String]) -> Result<Vec<i64>, StoreError> {
        Ok(Vec::new())
    }
    async fn held_behind(
        &self,
        _: &str,
        _: &str,
        _: i64,
        _: &PassedHeld,
        _: u32,
    ) -> Result<Vec<HeldSummary>, StoreError> {
        Ok(Vec::new())
    }
    async fn requeue(&self, _: &Lease, heads: &[HeldSummary]) -> Result<(), StoreError> {
        self.ask()?;
        let mut held = self.0.held.lock().unwrap();
        let mut outbox = self.0.outbox.lock().unwrap();
        for head in heads {
            let row = held.remove(&head.id).unwrap();
            let attempts = row.attempts;
            outbox.insert(
                row.row.seq,
                OutboxRow {
                    attempts,
                    ..row.row
                },
            );
        }
        Ok(())
    }
    async fn next_due(&self, _: &str) -> Result<Option<Duration>, StoreError> {
        self.ask()?;
        let held = self.0.held.lock().unwrap();
        let failing = held.values().filter(|r| r.reason == HeldReason::Retrying);
        Ok(failing.map(|r| self.due_in(r.id)).min())
    }
    async fn probe_watermark(
        &self,
        _: &str,
        last: Option<WatermarkProbe>,
    ) -> Result<Option<WatermarkProbe>, StoreError> {
        self.ask()?;
        let c = self
            .0
            .outbox
            .lock()
            .unwrap()
            .keys()
            .next_back()
            .copied()
            .unwrap_or(0);
        Ok(Some(match last {
            Some(p) => WatermarkProbe { passed: true, ..p },
            None => WatermarkProbe {
                candidate: c,
                marker: 1,
                passed: false,
            },
        }))
    }

    async fn acquire(&self, _: &str, _: Uuid, _: Duration) -> Result<bool, StoreError> {
        self.ask()?;
        while self.0.frozen.load(Ordering::SeqCst) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(true)
    }
    async fn renew(&self, _: &Lease) -> Result<(), StoreError> {
        self.ask()?;
        Ok(())
    }
    async fn release(&self, _: &Lease) -> Result<(), StoreError> {
        self.ask()?;
        Ok(())
    }
}
/// The fake publisher never confirms the events with ids from this number on.
const SILENT: u128 = 1_000_000;
/// The events with ids from this number on break the fake publisher's connection.
const FATAL: u128 = 2_000_000;
/// Answers by subject: `good` is confirmed, `refused` refused, and all else unavailable until it is open.
#[derive(Debug, Default)]
struct Pub {
    open: Arc<AtomicBool>,
    delay: Duration,
    down: bool,
    /// How many connections have ended.
    ended: watch::Sender<u64>,
    sent: Arc<Mutex<Vec<Uuid>>>,
    /// When each event was confirmed.
    confirmed: Arc<Mutex<BTreeMap<u128, Instant>>>,
}
#[async_trait]
impl Publisher for Pub {
    fn publish(&self, m: WireMessage) -> BoxFuture<'static, Result<PublishAck, PublishFailure>> {
        let open = self.open.clone();
        let delay = self.delay;
        let confirmed = Arc::clone(&self.confirmed);
        self.sent.lock().unwrap().extend(m.id);
        let ended = self.ended.clone();
        let mut link = ended.subscribe();
        Box::pin(async move {
            let id = m.id.map_or(0, |id| id.as_u128());
            let silent = (SILENT..FATAL).contains(&id);
            let delay = if silent {
                Duration::from_secs(5)
            } else {
                delay
            };
            tokio::select! {
                biased;
                _ = link.changed() => {
                    return Err(PublishFailure::new(FailureKind::Disconnected, "reset"));
                }
                () = tokio::time::sleep(delay) => {}
            }
            if id >= FATAL {
                ended.send_modify(|ended| *ended += 1);
                return Err(PublishFailure::new(FailureKind::Disconnected, "reset"));
            }
            if m.subject == "refused" {
                return Err(PublishFailure::new(FailureKind::Rejected, "too large"));
            }
            if silent {
                return Err(PublishFailure::new(FailureKind::TimedOut, "no answer"));
            }
            if m.subject.ends_with("good") || open.load(Ordering::SeqCst) {
                let mut confirmed = confirmed.lock().unwrap();
                confirmed.entry(id).or_insert_with(Instant::now);
                Ok(receipt(if m.subject == "good" { "G" } else { "S" }))
            } else {
                Err(unavailable())
            }
        })
    }
    fn connection(&self) -> Option<u64> {
        (!self.down).then(|| *self.ended.borrow())
    }
}
#[derive(Clone)]
struct FakeBroker;
#[async_trait]
impl PublishingBroker for FakeBroker {
    async fn publisher(&self) -> Result<Arc<dyn Publisher>, BrokerError> {
        Ok(Arc::new(Pub::default()))
    }
}
fn engine(
    store: &Fake,
    publisher: Pub,
    options: RelayOptions,
    status: SharedStatus,
) -> Engine<Fake> {
    let lease = Lease {
        target: "t".into(),
        owner: Uuid::nil(),
        length: Duration::from_secs(10),
        per_minute: 0,
        first_seq: 0,
    };
    Engine::new(
        EngineParts {
            store: store.clone(),
            publisher: Arc::new(publisher),
            signal: Arc::new(WakeSignal::default()),
            options,
            source_name: "x".into(),
            messaging_system: "outbox",
            metrics: Default::default(),
            status,
        },
        lease,
        Instant::now(),
        EngineMode::Continuous,
    )
}

#[tokio::test(start_paused = true)]
async fn the_low_watermark_never_passes_rows_that_the_byte_limit_left_out() {
    let store = Fake::default();
    let body = Bytes::from(vec![0; 20_000]);
    for s in 1..=20_000 {
        let mut r = row(s, None, "good", 0);
        r.payload = body.clone();
        store.0.outbox.lock().unwrap().insert(s, r);
    }
    let p = Pub {
        open: Arc::default(),
        delay: Duration::from_millis(60),
        ..Pub::default()
    };
    let mut e = engine(&store, p, RelayOptions::default(), SharedStatus::default());
    let stop = CancellationToken::new();
    let _ = tokio::time::timeout(Duration::from_secs(120), e.run(&stop)).await;
    assert_eq!(
        store.0.outbox.lock().unwrap().len(),
        0,
        "rows that are never read"
    );
}

/// If the next row went earlier, a relay that takes over could publish the dead row after the next row.
#[tokio::test(start_paused = true)]
async fn a_key_goes_on_when_the_death_of_its_row_is_stored() {
    let store = Fake::default();
    store.insert(row(1, Some("a"), "refused", 10));
    store.insert(row(2, Some("a"), "good", 10));
    let publisher = Pub::default();
    let confirmed = Arc::clone(&publisher.confirmed);
    let options = RelayOptions::default()
        .max_attempts(1)
        .on_dead_event(DeadKeyPolicy::Skip);
    let mut e = engine(&store, publisher, options, SharedStatus::default());
    let stop = CancellationToken::new();
    let _ = tokio::time::timeout(Duration::from_secs(5), e.run(&stop)).await;
    let dead = store.0.moved_at.lock().unwrap().get(&1).copied();
    let next = confirmed.lock().unwrap().get(&2).copied();
    assert!(dead.is_some() && next >= dead, "{next:?} {dead:?}");
}

/// Dead row versions before a long backlog are not scanned again with each read of it.
#[tokio::test(start_paused = true)]
async fn the_low_watermark_follows_the_reads_of_a_backlog() {
    let store = Fake::default();
    for seq in 1..=100_000 {
        store.insert(row(seq, None, "good", 10));
    }
    let publisher = Pub {
        delay: Duration::from_millis(1),
        ..Pub::default()
    };
    let mut e = engine(
        &store,
        publisher,
        RelayOptions::default(),
        SharedStatus::default(),
    );
    let stop = CancellationToken::new();
    let _ = tokio::time::timeout(Duration::from_secs(60), e.run(&stop)).await;
    assert_eq!(store.0.outbox.lock().unwrap().len(), 0);
    let low_watermark = store.0.low_watermark.load(Ordering::SeqCst);
    assert!(
        low_watermark > 90_000,
        "the last read but one began at {low_watermark}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_scan_that_is_in_flight_when_a_stream_comes_back_strands_nothing() {
    let store = Fake::default();
    for s in 1..=100 {
        store
            .0
            .outbox
            .lock()
            .unwrap()
            .insert(s, row(s, None, "full", 10));
    }
    let open = Arc::new(AtomicBool::new(false));
    let p = Pub {
        open: open.clone(),
        delay: Duration::from_millis(1),
        ..Pub::default()
    };
    let mut e = engine(
        &store,
        p,
        RelayOptions::default()
            .read_batch_size(20)
            .max_buffered_rows(40),
        SharedStatus::default(),
    );
    let stop = CancellationToken::new();
    {
        let run = e.run(&stop);
        tokio::pin!(run);
        let _ = tokio::time::timeout(Duration::from_secs(20), &mut run).await;
        *store.0.on_walk.lock().unwrap() = Some(open.clone());
        let _ = tokio::time::timeout(Duration::from_secs(600), &mut run).await;
    }
    let left = store.0.held.lock().unwrap().len();
    assert!(open.load(Ordering::SeqCst));
    assert_eq!(
        (left, store.0.outbox.lock().unwrap().len()),
        (0, 0),
        "waiting rows that are never taken up, ten minutes after the stream came back"
    );
}

#[tokio::test(start_paused = true)]
async fn health_names_the_unavailable_stream() {
    let store = Fake::default();
    store
        .0
        .outbox
        .lock()
        .unwrap()
        .insert(1, row(1, None, "full", 10));
    let status = SharedStatus::default();
    let p = Pub {
        open: Arc::default(),
        delay: Duration::from_millis(1),
        ..Pub::default()
    };
    let mut e = engine(&store, p, RelayOptions::default(), status.clone());
    let stop = CancellationToken::new();
    let _ = tokio::time::timeout(Duration::from_secs(60), e.run(&stop)).await;
    assert!(
        !status.get().unavailable.is_empty(),
        "a minute of nothing but `unavailable`: {:?}",
        status.get()
    );
}

/// Of a batch, one row is refused and one never answered: each goes its own way, and the others go once.
#[tokio::test(start_paused = true)]
async fn a_failing_row_of_a_batch_sends_no_other_again() {
    let store = Fake::default();
    for seq in 1..=10 {
        let subject = if seq == 3 { "refused" } else { "good" };
        let mut row = row(seq, None, subject, 10);
        if seq == 7 {
            row.id = Uuid::from_u128(SILENT);
        }
        store.insert(row);
    }
    let publisher = Pub::default();
    let sent = Arc::clone(&publisher.sent);
    let options = RelayOptions::default().read_batch_size(10).max_attempts(3);
    let mut engine = engine(&store, publisher, options, SharedStatus::default());
    let stop = CancellationToken::new();
    // Whether a time-out concerns the row or its stream is known by what is confirmed after it.
    let others = async {
        for seq in 100..220 {
            store.insert(row(seq, None, "good", 10));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        end = engine.run(&stop) => panic!("{end:?}"),
        () = others => {}
    }
    let sent = sent.lock().unwrap();
    let times = |seq: u128| sent.iter().filter(|id| id.as_u128() == seq).count();
    let good: Vec<usize> = [1, 2, 4, 5, 6, 8, 9, 10].map(times).into();
    assert_eq!(good, [1; 8]);
    assert_eq!(times(3), 3, "as often as it may fail");
    assert_eq!(times(SILENT), 4, "its first time-out is not counted");
    let held = store.0.held.lock().unwrap();
    let dead: Vec<_> = held
        .values()
        .map(|r| (r.id, r.reason, r.attempts))
        .collect();
    assert_eq!(dead, [(3, HeldReason::Dead, 3), (7, HeldReason::Dead, 3)]);
    let counts = engine.counts();
    assert_eq!((counts.failed, counts.dead), (6, 2));
}

/// Memory does not grow with what waits while the broker is unavailable, or answers nobody.
#[tokio::test(start_paused = true)]
async fn a_backlog_of_a_gigabyte_is_not_read_ahead() {
    let body = Bytes::from(vec![0; 20_000]);
    for down in [true, false] {
        let store = Fake::default();
        for seq in 1..=50_000 {
            let mut large = row(seq, None, "good", 0);
            large.payload = body.clone();
            store.insert(large);
        }
        let publisher = Pub {
            delay: Duration::from_secs(60),
            down,
            ..Pub::default()
        };
        let options = RelayOptions::default();
        let mut engine = engine(&store, publisher, options, SharedStatus::default());
        let stop = CancellationToken::new();
        let _ = tokio::time::timeout(Duration::from_secs(50), engine.run(&stop)).await;
        let read = store.0.read.load(Ordering::SeqCst) >> 20;
        assert!(
            read <= 40,
            "{read} MiB in memory, broker unavailable: {down}"
        );
    }
}

/// Many more keys are due than are taken up at a time, and nothing gets on.
#[tokio::test(start_paused = true)]
async fn held_rows_that_cannot_go_are_not_read_in_a_loop() {
    for down in [true, false] {
        let store = Fake::default();
        for seq in 0..1_000 {
            let key = format!("k{seq}");
            store.insert_held(row(seq, Some(&key), "good", 10), HeldReason::Retrying);
        }
        let publisher = Pub {
            delay: Duration::from_secs(60),
            down,
            ..Pub::default()
        };
        let mut engine = engine(
            &store,
            publisher,
            RelayOptions::default(),
            SharedStatus::default(),
        );
        let stop = CancellationToken::new();
        let _ = tokio::time::timeout(Duration::from_secs(8), engine.run(&stop)).await;
        let scans = store.0.scans.load(Ordering::SeqCst);
        assert!(
            scans <= 50,
            "{scans} scans in 8 s, broker unavailable: {down}"
        );
    }
}

/// Counts what is logged as a warning or an error.
struct Warnings(Arc<AtomicUsize>);

impl tracing::Subscriber for Warnings {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= tracing::Level::WARN
    }

    fn event(&self, _: &tracing::Event<'_>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }

    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }

    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}

    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}

    fn enter(&self, _: &tracing::span::Id) {}

    fn exit(&self, _: &tracing::span::Id) {}
}

/// Ten minutes without a database: neither a loop of statements nor a flood of lines, and an end to it.
#[tokio::test(start_paused = true)]
async fn a_database_that_is_unavailable_is_asked_ever_less_often() {
    // With a single subscriber, `tracing` asks the thread that reaches a log line first whether the line is wanted, and
    // keeps that answer for all threads. That thread may run another test.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let lines = Arc::new(AtomicUsize::new(0));
    let _guard = tracing::subscriber::set_default(Warnings(Arc::clone(&lines)));
    let store = Fake::default();
    let relay = Relay::new(
        crate::BusBuilder::new("shop".to_owned(), store.clone(), Default::default()).build(),
        FakeBroker,
    );
    let stop = CancellationToken::new();
    let running = tokio::spawn({
        let stop = stop.clone();
        async move { relay.run_until(stop).await }
    });
    store.insert(row(1, None, "good", 10));
    let left = || store.0.outbox.lock().unwrap().len();
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(left(), 0);

    store.0.down.store(true, Ordering::SeqCst);
    let before = store.0.asked.load(Ordering::SeqCst);
    tokio::time::sleep(Duration::from_secs(600)).await;
    let asked = store.0.asked.load(Ordering::SeqCst) - before;
    let logged = lines.load(Ordering::SeqCst);
    assert!(
        (100..=300).contains(&asked),
        "{asked} statements in ten minutes"
    );
    assert!((2..=30).contains(&logged), "{logged} lines in ten minutes");

    store.0.down.store(false, Ordering::SeqCst);
    store.insert(row(2, None, "good", 10));
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(left(), 0, "it continues");
    stop.cancel();
    assert!(running.await.unwrap());
}

/// A row that is to be moved is gone, so that nothing of its batch is moved: all others get on.
#[tokio::test(start_paused = true)]
async fn a_move_that_fails_holds_up_no_other_row() {
    let store = Fake::default();
    for seq in 1..=6 {
        let subject = if seq <= 3 { "refused" } else { "good" };
        store.insert(row(seq, None, subject, 10));
    }
    store.0.rival.store(true, Ordering::SeqCst);
    let options = RelayOptions::default().max_attempts(1);
    let stop = CancellationToken::new();
    let mut first = engine(
        &store,
        Pub::default(),
        options.clone(),
        SharedStatus::default(),
    );
    let end = tokio::time::timeout(Duration::from_secs(10), first.run(&stop)).await;
    assert_matches!(end, Ok(EngineExit::Rebuild));
    first.into_undeleted().delete().await;
    let mut second = engine(&store, Pub::default(), options, SharedStatus::default());
    let _ = tokio::time::timeout(Duration::from_secs(10), second.run(&stop)).await;
    assert_eq!(store.0.outbox.lock().unwrap().len(), 0);
    let held: Vec<i64> = store.0.held.lock().unwrap().keys().copied().collect();
    assert_eq!(held, [2, 3]);
}

/// An engine can end during an outage of the broker, for example because the broker returns without some events.
#[tokio::test(start_paused = true)]
async fn a_new_engine_does_not_report_the_outage_of_the_one_before() {
    let status = SharedStatus::default();
    let store = Fake::default();
    let stop = CancellationToken::new();
    for down in [true, false] {
        let publisher = Pub {
            down,
            ..Pub::default()
        };
        let mut e = engine(&store, publisher, RelayOptions::default(), status.clone());
        let _ = tokio::time::timeout(Duration::from_secs(1), e.run(&stop)).await;
        let now = status.get();
        assert_eq!(now.broker_connected, !down);
        assert!(down || now.broker_error.is_none());
        status.update(|status| status.broker_error = Some("reset".to_owned()));
    }
}

/// A database that answers nothing is a problem before its statements are given up.
#[tokio::test(start_paused = true)]
async fn a_database_that_does_not_answer_is_soon_a_problem() {
    let store = Fake::default();
    store.0.frozen.store(true, Ordering::SeqCst);
    let relay = Arc::new(Relay::new(
        crate::BusBuilder::new("shop".to_owned(), store.clone(), Default::default()).build(),
        FakeBroker,
    ));
    let stop = CancellationToken::new();
    let running = tokio::spawn({
        let relay = Arc::clone(&relay);
        let stop = stop.clone();
        async move { relay.run_until(stop).await }
    });
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(
        relay.shared_status().get().store_error,
        None,
        "it may just be slow"
    );
    tokio::time::sleep(Duration::from_secs(5)).await;
    let error = relay.shared_status().get().store_error;
    assert!(
        error
            .as_deref()
            .is_some_and(|error| error.contains("no answer")),
        "{error:?}"
    );
    store.0.frozen.store(false, Ordering::SeqCst);
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(relay.shared_status().get().store_error, None);
    stop.cancel();
    assert!(running.await.unwrap());
}

/// Writes an event for a working stream every ten milliseconds, for `seconds`. Returns the longest wait of these events.
async fn slowest(store: &Fake, publisher: Pub, seconds: i64) -> Duration {
    const FIRST: i64 = 500_000;
    let confirmed = Arc::clone(&publisher.confirmed);
    let options = RelayOptions::default()
        .max_attempts(3)
        .backoff(Backoff::fixed(Duration::from_secs(1)));
    let mut engine = engine(store, publisher, options, SharedStatus::default());
    let stop = CancellationToken::new();
    let mut written = Vec::new();
    let others = async {
        for seq in FIRST..FIRST + seconds * 100 {
            store.insert(row(seq, None, "good", 10));
            written.push((seq, Instant::now()));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
    };
    tokio::select! {
        end = engine.run(&stop) => panic!("{end:?}"),
        () = others => {}
    }
    let confirmed = confirmed.lock().unwrap();
    let waited = |(seq, at): &(i64, Instant)| match confirmed.get(&(*seq as u128)) {
        Some(done) => *done - *at,
        None => panic!("{seq} was never published"),
    };
    written.iter().map(waited).max().unwrap()
}

/// A key has more rows than fit into memory. Its stream is unavailable, or works.
#[tokio::test(start_paused = true)]
async fn a_key_that_fills_memory_stops_no_other() {
    for subject in ["full", "good"] {
        let store = Fake::default();
        for seq in 1..=10_000 {
            store.insert(row(seq, Some("hot"), subject, 10));
        }
        let publisher = Pub {
            delay: Duration::from_millis(5),
            ..Pub::default()
        };
        let waited = slowest(&store, publisher, 8).await;
        assert!(waited < Duration::from_secs(1), "{subject}: {waited:?}");
    }
}

/// A stream is back, and its rows return from the held table.
#[tokio::test(start_paused = true)]
async fn rows_that_come_back_leave_room_for_new_ones() {
    let store = Fake::default();
    for seq in 1..=40_000 {
        let key = format!("k{}", seq % 1_000);
        let key = (seq % 2 == 0).then_some(key.as_str());
        store.insert_held(row(seq, key, "back", 10), HeldReason::Blocked);
    }
    let publisher = Pub {
        open: Arc::new(AtomicBool::new(true)),
        delay: Duration::from_millis(20),
        ..Pub::default()
    };
    let confirmed = Arc::clone(&publisher.confirmed);
    let waited = slowest(&store, publisher, 10).await;
    assert!(waited < Duration::from_millis(500), "{waited:?}");
    assert_eq!(store.0.held.lock().unwrap().len(), 0);
    assert_eq!(confirmed.lock().unwrap().len(), 41_000);
}

/// Publishes `events` failing events, whose `ids` are `SILENT` or `FATAL`. Asserts that other events wait for less than a second.
async fn beside_good_ones(events: i64, ids: u128) -> Fake {
    let store = Fake::default();
    for seq in 1..=events {
        let mut row = row(seq, None, "good", 10);
        row.id = Uuid::from_u128(ids + seq as u128);
        store.insert(row);
    }
    let publisher = Pub {
        delay: Duration::from_millis(1),
        ..Pub::default()
    };
    let waited = slowest(&store, publisher, 60).await;
    assert!(waited < Duration::from_secs(1), "{waited:?}");
    store
}

/// Some events of a subject are never answered. The others go on, and those end as dead letters.
#[tokio::test(start_paused = true)]
async fn events_that_are_never_answered_do_not_stop_their_subject() {
    let store = beside_good_ones(20, SILENT).await;
    let held = store.0.held.lock().unwrap();
    assert_eq!(
        held.values()
            .filter(|r| r.reason == HeldReason::Dead)
            .count(),
        20
    );
}

/// A stream that is full has a subject for each event, and more of them than fit into memory. Or its events are large.
#[tokio::test(start_paused = true)]
async fn a_full_stream_with_many_subjects_stops_no_other() {
    for (events, size) in [(6_000, 10), (40, 1 << 20)] {
        let store = Fake::default();
        for seq in 1..=events {
            store.insert(row(seq, None, &format!("full.{seq}"), size));
        }
        let publisher = Pub {
            delay: Duration::from_millis(1),
            ..Pub::default()
        };
        let waited = slowest(&store, publisher, 30).await;
        assert!(waited < Duration::from_secs(1), "{waited:?}");
        let moved = store.0.moved.load(Ordering::SeqCst);
        assert!(moved < 10 * events as usize, "moved {moved} times");
    }
}

/// An event whose subject has a field. Every second one has a key.
fn of_tenant(seq: i64, tenant: &str, ids: u128) -> OutboxRow {
    let key = (seq % 2 == 0).then(|| format!("k{seq}"));
    OutboxRow {
        id: Uuid::from_u128(ids + seq as u128),
        headers: format!("{SUBJECT_FILTER}: shop.*\n"),
        ..row(seq, key.as_deref(), &format!("shop.{tenant}"), 10)
    }
}

/// The stream of thousands of tenants never answers. Only the first time-out delays other events.
#[tokio::test(start_paused = true)]
async fn a_silent_stream_with_many_subjects_stops_no_other() {
    const TENANTS: i64 = 5_000;
    let store = Fake::default();
    for seq in 1..=TENANTS {
        store.insert(of_tenant(seq, &seq.to_string(), SILENT));
    }
    let behind = [TENANTS + 1, TENANTS + 2];
    for seq in behind {
        store.insert(of_tenant(seq, "good", 0));
    }
    let publisher = Pub {
        delay: Duration::from_millis(1),
        ..Pub::default()
    };
    let confirmed = Arc::clone(&publisher.confirmed);
    let options = RelayOptions::default();
    let status = SharedStatus::default();
    let mut engine = engine(&store, publisher, options, status);
    let stop = CancellationToken::new();
    let is_confirmed = |seq: i64| confirmed.lock().unwrap().contains_key(&(seq as u128));
    let others = async {
        tokio::time::sleep(Duration::from_secs(6)).await;
        for seq in 10_000..10_100 {
            store.insert(row(seq, None, "good", 10));
            tokio::time::sleep(Duration::from_millis(1500)).await;
            assert!(is_confirmed(seq), "event {seq} waits");
        }
    };
    tokio::select! {
        end = engine.run(&stop) => panic!("{end:?}"),
        () = others => {}
    }
    assert_eq!(behind.map(is_confirmed), [true; 2]);
}

/// More tenants fail than a filter has circuits. Their events are tried again after a pause that has a limit.
#[tokio::test(start_paused = true)]
async fn events_without_a_circuit_are_tried_again_after_a_pause() {
    // A slow broker makes the walk over the held rows slow.
    for (delay, seconds, tries) in [(1, 20, 2..10), (4_000, 180, 3..10)] {
        let store = Fake::default();
        for seq in 1..=2_000 {
            store.insert(of_tenant(seq, &seq.to_string(), 0));
        }
        let publisher = Pub {
            delay: Duration::from_millis(delay),
            ..Pub::default()
        };
        let sent = Arc::clone(&publisher.sent);
        let options = RelayOptions::default().max_buffered_rows(2_000);
        let mut engine = engine(&store, publisher, options, SharedStatus::default());
        let stop = CancellationToken::new();
        let time = Duration::from_secs(seconds);
        assert!(tokio::time::timeout(time, engine.run(&stop)).await.is_err());
        let sent = sent.lock().unwrap();
        assert!(sent.len() < 2_000 * tries.end, "{} were sent", sent.len());
        for id in [999, 1000].map(Uuid::from_u128) {
            let count = sent.iter().filter(|it| **it == id).count();
            assert!(tries.contains(&count), "{id} was sent {count} times");
        }
    }
}

/// A backlog of large events fills the memory. A stream that takes events again does not wait for its end.
#[tokio::test(start_paused = true)]
async fn a_backlog_of_large_events_keeps_no_stream_shut() {
    let store = Fake::default();
    for seq in 1..=10 {
        store.insert(row(seq, None, "back", 10));
    }
    for seq in 1_000..21_000 {
        store.insert(row(seq, None, "good", 100_000));
    }
    let publisher = Pub {
        delay: Duration::from_millis(500),
        ..Pub::default()
    };
    let open = Arc::clone(&publisher.open);
    let confirmed = Arc::clone(&publisher.confirmed);
    let options = RelayOptions::default();
    let mut engine = engine(&store, publisher, options, SharedStatus::default());
    let stop = CancellationToken::new();
    let others = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        open.store(true, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_secs(5)).await;
    };
    tokio::select! {
        end = engine.run(&stop) => panic!("{end:?}"),
        () = others => {}
    }
    assert_eq!(confirmed.lock().unwrap().range(1..=10).count(), 10);
    assert!(!store.0.outbox.lock().unwrap().is_empty());
}

/// The connection ends each time that one of two events is sent. The others go on.
#[tokio::test(start_paused = true)]
async fn events_that_end_the_connection_stop_no_other() {
    let store = beside_good_ones(2, FATAL).await;
    let held = store.0.held.lock().unwrap();
    assert!(
        held.values()
            .all(|r| r.reason == HeldReason::Retrying && r.attempts == 0)
    );
    // One of them may have come back to be tried.
    let outbox = store.0.outbox.lock().unwrap();
    assert_eq!(held.len() + outbox.range(..=2).count(), 2);
}

/// The relay may have lost rows that the store had received, by its start or an error. It reads all of the table again.
#[tokio::test(start_paused = true)]
async fn the_relay_reads_again_what_it_may_lack() {
    let store = Fake::default();
    let options = RelayOptions::default();
    let mut engine = engine(&store, Pub::default(), options, SharedStatus::default());
    let stop = CancellationToken::new();
    let reads = || std::mem::take(&mut *store.0.all.lock().unwrap());
    let others = async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        let before = reads();
        assert!(before[0] && !before[1..].contains(&true), "{before:?}");
        store.0.down.store(true, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_secs(2)).await;
        store.0.down.store(false, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_secs(10)).await;
        let after = reads();
        assert!(after[0] && !after[1..].contains(&true), "{after:?}");
    };
    tokio::select! {
        end = engine.run(&stop) => panic!("{end:?}"),
        () = others => {}
    }
}

/// There is a new connection, and some streams do not answer. The others do not wait for them.
#[tokio::test(start_paused = true)]
async fn silent_streams_stop_no_other_after_a_reconnect() {
    let store = Fake::default();
    for seq in 1..=20 {
        let mut row = row(seq, None, &format!("silent.{seq}"), 10);
        row.id = Uuid::from_u128(SILENT + seq as u128);
        store.insert(row);
    }
    let publisher = Pub {
        delay: Duration::from_millis(1),
        ..Pub::default()
    };
    let link = publisher.ended.clone();
    let reset = tokio::spawn(async move {
        tokio::time::sleep(Duration::from_secs(2)).await;
        link.send_modify(|ended| *ended += 1);
    });
    let waited = slowest(&store, publisher, 20).await;
    assert!(waited < Duration::from_secs(1), "{waited:?}");
    reset.await.unwrap();
}

/// Large rows that waited for their stream come back as fast as others.
#[tokio::test(start_paused = true)]
async fn large_rows_come_back_without_a_pause() {
    let store = Fake::default();
    for seq in 1..=2_000 {
        let key = format!("k{seq}");
        let key = (seq % 2 == 0).then_some(key.as_str());
        store.insert_held(row(seq, key, "back", 100_000), HeldReason::Blocked);
    }
    let publisher = Pub {
        open: Arc::new(AtomicBool::new(true)),
        delay: Duration::from_millis(1),
        ..Pub::default()
    };
    let mut engine = engine(
        &store,
        publisher,
        RelayOptions::default(),
        SharedStatus::default(),
    );
    let stop = CancellationToken::new();
    let _ = tokio::time::timeout(Duration::from_secs(3), engine.run(&stop)).await;
    assert_eq!(store.0.held.lock().unwrap().len(), 0);
}

/// The followers of an event that was refused for a while come back without a walk over all others that are held.
#[tokio::test(start_paused = true)]
async fn followers_come_back_without_a_walk() {
    let store = Fake::default();
    for seq in 1..=1_000 {
        store.insert_held(row(seq, Some("z"), "good", 10), HeldReason::Blocked);
    }
    for seq in 1_001..=10_000 {
        store.insert_held(
            row(seq, Some(&format!("k{seq}")), "full", 10),
            HeldReason::Blocked,
        );
    }
    let publisher = Pub {
        delay: Duration::from_millis(1),
        ..Pub::default()
    };
    let confirmed = Arc::clone(&publisher.confirmed);
    let mut engine = engine(
        &store,
        publisher,
        RelayOptions::default(),
        SharedStatus::default(),
    );
    let stop = CancellationToken::new();
    let _ = tokio::time::timeout(Duration::from_secs(4), engine.run(&stop)).await;
    let confirmed = confirmed.lock().unwrap().len();
    assert_eq!(confirmed, 1_000);
    let scans = store.0.scans.load(Ordering::SeqCst);
    assert!(scans < 100, "{scans} searches");
}

#[tokio::test(start_paused = true)]
async fn rows_whose_deletion_failed_are_deleted_later() {
    let store = Fake::default();
    for seq in 1..=3 {
        store.insert(row(seq, None, "good", 10));
    }
    store.0.undeletable.store(true, Ordering::SeqCst);
    let status = SharedStatus::default();
    let options = RelayOptions::default();
    let mut e = engine(&store, Pub::default(), options, status);
    let stop = CancellationToken::new();
    let _ = tokio::time::timeout(Duration::from_secs(20), e.run(&stop)).await;
    assert!(
        !store.0.undeletable.load(Ordering::SeqCst),
        "one has failed"
    );
    assert!(store.0.outbox.lock().unwrap().is_empty());
}

/// Rows that wait for one that is refused stay where they are while that one is tried again.
#[tokio::test(start_paused = true)]
async fn followers_do_not_travel_with_each_attempt() {
    const FOLLOWERS: i64 = 100;
    let store = Fake::default();
    store.insert(row(1, Some("k"), "refused", 10));
    for seq in 2..2 + FOLLOWERS {
        store.insert(row(seq, Some("k"), "good", 10));
    }
    let publisher = Pub::default();
    let sent = Arc::clone(&publisher.sent);
    let status = SharedStatus::default();
    let mut e = engine(&store, publisher, RelayOptions::default(), status);
    let stop = CancellationToken::new();
    let _ = tokio::time::timeout(Duration::from_secs(60), e.run(&stop)).await;
    let attempts = sent.lock().unwrap().len();
    assert!(attempts > 3, "{attempts}");
    let moved = store.0.moved.load(Ordering::SeqCst);
    let once = usize::try_from(FOLLOWERS).unwrap();
    assert!(
        moved <= once + attempts,
        "{moved} moves, {attempts} attempts"
    );
}
