//! This module carries out the decisions of `observation.rs` and `comparison.rs` for one consumer.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use async_trait::async_trait;
use parking_lot::Mutex;
use uuid::Uuid;

use super::{
    baseline::{self, Baseline, Doubt, RecordedPosition},
    comparison::{ConsumerKind, CopyPlan, RangeComparison},
    failover, notices,
    observation::{MissingDurables, Observation, Seen},
    scan::{Identify, Scan},
};
use crate::{
    broker::{
        Broker, BrokerError, Comparer, ConsumerSpec, DeliveryMode, History, ReadPosition,
        RecordedStart, Resume, StreamChange, SubscribingBroker,
    },
    bus::Bus,
    error::BoxError,
    pauses::Pauses,
    periods::Periods,
    store::{Component, Copies, DatabaseServer, HandledAges, Loss, Process, RuntimeStore},
};

/// How often a step is tried, while other processes write the record first.
const ROUNDS: usize = 8;

/// The position of one consumer on JetStream, as one process knows it.
pub(super) struct ConsumerPosition<S: RuntimeStore> {
    pub(super) bus: Bus<S>,
    pub(super) broker: Broker,
    pub(super) direct: Arc<dyn SubscribingBroker>,
    pub(super) pauses: Pauses,
    pub(super) spec: ConsumerSpec,
    /// `None` if this process does not run the consumer.
    pub(super) handlers: Option<Arc<dyn Identify>>,
    pub(super) knowledge: Mutex<Knowledge>,
    pub(super) is_due: AtomicBool,
}

#[derive(Default)]
pub(super) struct Knowledge {
    seen: Option<Seen>,
    /// A doubt that no observation shows, and that the record still lacks. Each one has a new id.
    raised: Option<(Uuid, Doubt)>,
}

/// An observation, and the row that has its record.
pub(super) struct Look {
    row: Option<Loss>,
    observed: Observation,
}

impl Look {
    /// `row` and `server` must have been read before `present`.
    pub(super) fn new(
        row: Option<Loss>,
        server: DatabaseServer,
        present: Vec<ReadPosition>,
    ) -> Self {
        let observed = Observation {
            recorded: Baseline::of(row.as_ref()).position(),
            earlier_server: row.as_ref().and_then(|row| row.server.clone()),
            server,
            present,
            now: baseline::now(),
        };
        Self { row, observed }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the consumer is paused, because it would repeat over an hour of its work")]
pub(super) struct AwaitsOperator;

fn contended() -> BoxError {
    BrokerError::unavailable("other processes keep changing the consumer's position").into()
}

impl<S: RuntimeStore> ConsumerPosition<S> {
    pub(super) fn has_transfer(&self) -> bool {
        self.spec.delivery_mode() != DeliveryMode::Plain
    }

    fn kind(&self) -> ConsumerKind {
        ConsumerKind {
            has_transfer: self.has_transfer(),
            has_inbox: self
                .handlers
                .as_ref()
                .is_none_or(|handlers| handlers.has_inbox()),
        }
    }

    pub(super) fn is_paused(&self) -> bool {
        self.pauses
            .of(&Component::Consumer(self.spec.name.clone()).to_string())
            .is_some()
    }

    pub(super) fn raise(&self, doubt: Doubt) {
        let raised = &mut self.knowledge.lock().raised;
        *raised = Some((
            Uuid::new_v4(),
            raised.map_or(doubt, |(_, earlier)| earlier.max(doubt)),
        ));
        // A transfer must compare before it moves later messages.
        self.is_due.store(true, Relaxed);
    }

    async fn positions(&self) -> Result<Vec<ReadPosition>, BrokerError> {
        let progress = self
            .direct
            .progress(&self.spec.name, &self.spec.subjects)
            .await?;
        Ok(progress
            .map(|progress| progress.positions)
            .unwrap_or_default())
    }

    /// Records a new doubt or the consumer's advance, and returns the record.
    pub(super) async fn record(
        &self,
        first: Option<Look>,
        missing: MissingDurables,
    ) -> Result<RecordedPosition, BoxError> {
        Ok(self.update(first, missing).await?.observed.recorded)
    }

    async fn update(
        &self,
        mut first: Option<Look>,
        missing: MissingDurables,
    ) -> Result<Look, BoxError> {
        let store = self.bus.store();
        for _ in 0..ROUNDS {
            let raised = self.knowledge.lock().raised;
            // A raised doubt covers each delivery until now.
            let mut look = match first.take().filter(|_| raised.is_none()) {
                Some(look) => look,
                None => Look::new(
                    store.loss(&self.spec.name).await?,
                    store.database_server().await?,
                    self.positions().await?,
                ),
            };
            if look.row.as_ref().is_some_and(|row| row.rewind.is_some())
                || self.has_invalid_durable(&look.observed).await?
            {
                Box::pin(self.rewind(&look)).await?;
                continue;
            }
            let doubt = self
                .new_doubt(&look.observed)
                .await?
                .max(raised.map(|(_, doubt)| doubt));
            if let Some(record) = look.observed.next_record(doubt, missing) {
                let has_lost_deleted = has_failed_over_with_deletions(&look.observed);
                if !self.write(&mut look, record, None).await? {
                    continue;
                }
                if has_lost_deleted {
                    failover::report(store, &self.broker, &self.spec.name).await?;
                }
            }
            let mut knowledge = self.knowledge.lock();
            knowledge.seen = Some(look.observed.seen());
            knowledge.raised = knowledge.raised.filter(|later| Some(*later) != raised);
            self.is_due.store(
                knowledge.raised.is_some() || RangeComparison::is_due(&look.observed, self.kind()),
                Relaxed,
            );
            return Ok(look);
        }
        Err(contended())
    }

    async fn new_doubt(&self, observed: &Observation) -> Result<Option<Doubt>, BoxError> {
        let seen = self.knowledge.lock().seen.clone();
        // Release 0.1 has recorded no position, and its inbox has forgotten the older messages of its durable.
        let lacks_position =
            seen.is_none() && observed.recorded.revision == 0 && !observed.present.is_empty();
        if lacks_position
            && (!observed.recorded.streams.is_empty() || self.history().await? != History::Empty)
        {
            return Ok(None);
        }
        Ok(observed.new_doubt(seen.as_ref()))
    }

    /// Replaces the record of `look`. Returns `false` if the record or the server has changed meanwhile.
    async fn write(
        &self,
        look: &mut Look,
        mut record: RecordedPosition,
        copies: Option<Copies<'_>>,
    ) -> Result<bool, BoxError> {
        record.write = Some(Uuid::new_v4());
        let store = self.bus.store();
        let Look { row, observed } = look;
        let earlier = &observed.recorded;
        record.key_scheme = self
            .handlers
            .as_ref()
            .map(|handlers| handlers.key_scheme())
            .or_else(|| earlier.key_scheme.clone());
        record.key_scheme_changed_at = match &earlier.key_scheme {
            Some(_) if earlier.key_scheme != record.key_scheme => Some(observed.now),
            _ => earlier.key_scheme_changed_at,
        };
        loop {
            let new = Loss {
                consumer: self.spec.name.clone(),
                checkpoint: Baseline::of(row.as_ref()).with_record(record.clone()),
                // Release 0.2 knows no doubt, and rewinds if this server is an old one.
                server: record.doubt.is_none().then(|| observed.server.clone()),
                ..Loss::default()
            };
            if store
                .save_position(row.as_ref(), &new, &observed.server, copies)
                .await?
            {
                *row = Some(new);
                observed.recorded = record;
                self.knowledge.lock().seen = Some(observed.seen());
                return Ok(true);
            }
            // The search for lost messages writes the same row.
            let present = store.loss(&self.spec.name).await?;
            let text = |row: &Option<Loss>| row.as_ref().map(|row| row.checkpoint.clone());
            let is_requested = |row: &Option<Loss>| row.as_ref().and_then(|row| row.rewind);
            if text(&present) == text(row)
                || is_requested(&present) != is_requested(row)
                || Baseline::of(present.as_ref()).position()
                    != Baseline::of(row.as_ref()).position()
            {
                return Ok(false);
            }
            *row = present;
        }
    }

    /// Compares the doubted ranges. Returns `false` if another process has changed the record meanwhile.
    pub(super) async fn try_compare(&self) -> Result<bool, BoxError> {
        let mut look = self.update(None, MissingDurables::Keep).await?;
        let (Some(handlers), Some(mut comparison)) = (
            self.handlers.as_deref(),
            RangeComparison::begin(&look.observed, self.kind()),
        ) else {
            return Ok(true);
        };
        let store = self.bus.store();
        let name = &self.spec.name;
        if let Some(mut survey) =
            Scan::open(store, &*self.direct, name, handlers, &comparison.ranges()).await?
        {
            while let page @ [_, ..] = &*survey.next_page().await? {
                page.iter()
                    .for_each(|compared| comparison.count(compared.finding()));
            }
        }
        if let Some(repair) = comparison.repair(Periods::current().longest_repeat)
            && (comparison.follows_loss()
                || !self
                    .has_had_other_keys(&look.observed.recorded, &handlers.key_scheme())
                    .await?)
            && !Box::pin(self.repair(&mut look, &mut comparison, repair, handlers)).await?
        {
            return Ok(false);
        }
        let is_written = self.write(&mut look, comparison.finish(), None).await?;
        self.is_due.store(!is_written, Relaxed);
        Ok(is_written)
    }

    /// Returns whether a build with another key scheme than `own` can have handled messages after the `recorded` position. They all
    /// look lost. The record knows the earlier builds, and the list of processes those that have not yet written it.
    async fn has_had_other_keys(
        &self,
        recorded: &RecordedPosition,
        own: &str,
    ) -> Result<bool, BoxError> {
        let heartbeat = Periods::current().heartbeat;
        let reach = recorded.reach(heartbeat).unwrap_or_default() + heartbeat;
        let is_recent = |at| baseline::now().saturating_sub(at) <= reach.as_secs();
        if recorded.key_scheme.as_ref().is_some_and(|last| last != own)
            || recorded.key_scheme_changed_at.is_some_and(is_recent)
        {
            return Ok(true);
        }
        let differs = |process: &Process| {
            process.service == self.bus.service()
                && process.heartbeat_age <= reach
                && process
                    .consumer(&self.spec.name)
                    .is_some_and(|consumer| consumer.key_scheme() != own)
        };
        Ok(self.bus.store().processes().await?.iter().any(differs))
    }

    /// Copies the missing messages into the consumer's queue.
    async fn repair(
        &self,
        look: &mut Look,
        comparison: &mut RangeComparison,
        repair: CopyPlan,
        handlers: &dyn Identify,
    ) -> Result<bool, BoxError> {
        let store = self.bus.store();
        let name = &self.spec.name;
        if repair.needs_operator && !store.confirm_repeat(name, repair.lost).await? {
            self.pauses.replace(store.operator_state().await?.pauses);
            return Err(AwaitsOperator.into());
        }
        let Some(mut scan) = Scan::open(
            store,
            &*self.direct,
            name,
            handlers,
            &comparison.ranges_to_copy(),
        )
        .await?
        else {
            return Ok(true);
        };
        let mut unreported = repair.lost;
        loop {
            let page = scan.next_page().await?;
            if page.is_empty() {
                return Ok(true);
            }
            let missing = page
                .into_iter()
                .filter(|compared| repair.copies(compared.finding()));
            let mut messages = Vec::from_iter(
                missing.map(|compared| (compared.passed.message, compared.passed.origin)),
            );
            if messages.is_empty() {
                continue;
            }
            for (message, origin) in &mut messages {
                self.spec.keys.apply(message, origin);
            }
            if !self
                .write(
                    look,
                    comparison.record_page(),
                    Some(Copies {
                        spec: &self.spec,
                        messages: &messages,
                    }),
                )
                .await?
            {
                return Ok(false);
            }
            if unreported > 0 {
                store.add_notice(notices::delivered_again(
                    name,
                    std::mem::take(&mut unreported),
                    self.kind(),
                ));
            }
        }
    }

    /// Returns whether the record no longer describes a durable: the durable has missed a rewind or has false
    /// acknowledgements, or its stream has lost messages and uses their sequences again.
    async fn has_invalid_durable(&self, observed: &Observation) -> Result<bool, BrokerError> {
        for present in observed
            .present
            .iter()
            .filter(|present| !present.window.deletes_handled)
        {
            let has_missed_rewind = observed
                .recorded
                .rewind
                .is_some_and(|rewind| present.activity.rewind != Some(rewind));
            if present.activity.has_false_acknowledgements || has_missed_rewind {
                return Ok(true);
            }
            let recorded = observed.recorded_for(present);
            if matches!(recorded.resume, Resume::After(_))
                && !present.window.ends_like(&recorded.window)
                && matches!(
                    self.direct.stream_change(&recorded.window).await?,
                    StreamChange::Truncated | StreamChange::Recreated
                )
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Does the next step of replacing the consumer's durables by ones that begin at its record.
    async fn rewind(&self, Look { row, observed }: &Look) -> Result<(), BoxError> {
        let store = self.bus.store();
        let name = &self.spec.name;
        let Some(id) = row.as_ref().and_then(|row| row.rewind) else {
            return Ok(store.request_rewind(name, row.as_ref()).await?);
        };
        let recorded = observed
            .present
            .iter()
            .map(|present| observed.recorded_for(present));
        let mut rewinding = self
            .starting_at(
                recorded.chain(observed.unobserved().cloned()).collect(),
                Some(id),
            )
            .await?;
        rewinding.history = self.history().await?;
        drop(self.direct.subscribe(&rewinding).await?);

        let replaced = Observation {
            present: self.positions().await?,
            ..observed.clone()
        };
        if !replaced
            .present
            .iter()
            .all(|present| present.activity.rewind == Some(id) || present.window.deletes_handled)
        {
            return Ok(());
        }
        let streams = replaced
            .present
            .iter()
            .chain(replaced.unobserved())
            .cloned()
            .collect();
        let record = RecordedPosition {
            rewind: Some(id),
            ..replaced.record(streams, observed.recorded.doubt)
        };
        let is_written = self
            .write(
                &mut Look {
                    row: row.clone(),
                    observed: replaced,
                },
                record,
                None,
            )
            .await?;
        let passed = |present: &ReadPosition| {
            let settled = observed.recorded_for(present).settled();
            present
                .window
                .delivered_sequence
                .saturating_sub(settled)
                .min(present.window.deliveries)
        };
        let messages = observed
            .present
            .iter()
            .filter(|present| !present.window.deletes_handled)
            .map(passed)
            .sum();
        if is_written && messages > 0 {
            store.add_notice(notices::read_again(name, messages));
        }
        Ok(())
    }

    pub(super) async fn starting_at(
        &self,
        positions: Vec<ReadPosition>,
        rewind: Option<Uuid>,
    ) -> Result<ConsumerSpec, BoxError> {
        let moved = self.bus.store().inherited_subjects(&self.spec.name).await?;
        Ok(ConsumerSpec {
            recorded: RecordedStart {
                positions,
                rewind,
                moved,
                comparer: None,
            },
            ..self.spec.clone()
        })
    }

    pub(super) async fn history(&self) -> Result<History, BoxError> {
        Ok(match self.bus.store().handled(&self.spec.name).await? {
            Some(HandledAges { oldest, latest }) => History::Handled { oldest, latest },
            None => History::Empty,
        })
    }

    /// The fetcher tries again after an error of the database, which is why that error counts as `Unavailable`.
    pub(super) fn as_broker_error(&self, error: BoxError) -> BrokerError {
        match error.downcast::<BrokerError>() {
            Ok(error) => *error,
            Err(error) => BrokerError::unavailable(format!(
                "the position of consumer `{}` is not known",
                self.spec.name
            ))
            .with_source(error),
        }
    }
}

/// Returns whether another server has the database, and a stream has deleted messages that were acknowledged since the record.
fn has_failed_over_with_deletions(observed: &Observation) -> bool {
    let earlier = observed
        .recorded
        .server
        .as_ref()
        .or(observed.earlier_server.as_ref());
    let has_deleted = |present: &ReadPosition| {
        present.window.deletes_handled && present.is_ahead_of(&observed.recorded_for(present))
    };
    earlier.is_some_and(|earlier| earlier.identity != observed.server.identity)
        && observed.present.iter().any(has_deleted)
}

#[async_trait]
impl<S: RuntimeStore> Comparer for ConsumerPosition<S> {
    fn is_due(&self) -> bool {
        self.is_due.load(Relaxed)
    }

    fn note_loss(&self) {
        self.raise(Doubt::Loss);
    }

    async fn compare(&self) -> Result<(), BrokerError> {
        for _ in 0..ROUNDS {
            if self
                .try_compare()
                .await
                .map_err(|error| self.as_broker_error(error))?
            {
                return Ok(());
            }
        }
        Err(self.as_broker_error(contended()))
    }
}

impl<S: RuntimeStore> fmt::Debug for ConsumerPosition<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ConsumerPosition")
            .field(&self.spec.name)
            .finish()
    }
}
