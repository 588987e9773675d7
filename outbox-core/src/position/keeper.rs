//! This module has the steps with which one process advances the positions of its consumers, or returns to them.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::{
    baseline::{Baseline, RecordedPosition},
    notices,
    observation::{Observation, positions},
};
use crate::{
    broker::{
        Broker, BrokerError, BrokerErrorKind, ConsumerProgress, ConsumerSpec, History,
        PublishingBroker, ReadPosition, RecordedStart, StartAt, SubscribingBroker, Subscription,
    },
    bus::Bus,
    copy_check::CopyCheck,
    error::BoxError,
    pauses::Pauses,
    periods::Periods,
    store::{DatabaseServer, HandledAges, Loss, Process, RuntimeStore},
};

/// How often a step is tried, while other processes write the record first.
const ROUNDS: usize = 4;
/// The pause between two looks at a durable without a reader. A busy process is between two pulls for less time.
const SECOND_LOOK: Duration = Duration::from_millis(300);

/// Whether this process may advance the record of a consumer.
#[derive(Debug, Clone)]
enum Custody {
    /// The process waits for another one to change the record that it has `seen`.
    Awaited {
        since: Instant,
        seen: RecordedPosition,
    },
    /// The record must have at least this revision.
    Held { revision: u64 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Advance,
    Wait,
    Rewind,
}

/// What a write does with the position in a stream that lacks the consumer's durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MissingDurables {
    /// The durable can have been deleted by mistake.
    Keep,
    /// The consumer has just created each durable that it needs.
    Forget,
}

/// Keeps the positions of one runtime's consumers. Clones share their knowledge.
#[derive(Clone)]
pub(crate) struct PositionKeeper<S: RuntimeStore> {
    bus: Bus<S>,
    broker: Broker,
    process: Uuid,
    pauses: Pauses,
    custody: Arc<Mutex<HashMap<String, Custody>>>,
    copy_check: Option<CopyCheck<S>>,
}

impl<S: RuntimeStore> PositionKeeper<S> {
    pub(crate) fn new(bus: &Bus<S>, broker: &Broker, process: Uuid, pauses: &Pauses) -> Self {
        Self {
            bus: bus.clone(),
            broker: broker.clone(),
            process,
            pauses: pauses.clone(),
            custody: Arc::default(),
            copy_check: None,
        }
    }

    /// Opens consumers only after `copy_check` has admitted the process.
    pub(crate) fn after(self, copy_check: CopyCheck<S>) -> Self {
        Self {
            copy_check: Some(copy_check),
            ..self
        }
    }

    /// Opens a consumer where the database says that it continues.
    pub(crate) async fn subscribe(
        &self,
        spec: &ConsumerSpec,
    ) -> Result<Box<dyn Subscription>, BrokerError> {
        if let Some(copy_check) = &self.copy_check {
            copy_check.admit().await?;
        }
        let store = self.bus.store();
        let Some(direct) = store.direct_broker(&self.broker).await? else {
            return store.subscribe(&self.broker, spec).await;
        };
        let failed = |error| as_broker_error(&spec.name, error);
        let before = self
            .update(&*direct, spec, None, MissingDurables::Keep)
            .await
            .map_err(failed)?;
        let mut spec = self
            .starting_at(spec, before.streams.clone(), before.rewind)
            .await
            .map_err(failed)?;
        let subscription = match store.subscribe(&self.broker, &spec).await {
            // The inbox shows what the consumer has handled, and thus where the broker should continue.
            Err(error) if error.kind() == BrokerErrorKind::PositionLost => {
                spec.history = self.history(&spec.name).await.map_err(failed)?;
                store.subscribe(&self.broker, &spec).await?
            }
            opened => opened?,
        };
        // A new durable gets its record before its first message, so that no backup lacks it.
        let after = self
            .update(&*direct, &spec, None, MissingDurables::Forget)
            .await
            .map_err(failed)?;
        if before.streams.is_empty()
            && spec.start == StartAt::Beginning
            && spec.recorded.moved.is_empty()
        {
            self.note_late_start(&spec.name, &after.streams);
        }
        Ok(subscription)
    }

    /// Reads what [`watch`](Self::watch) must know before the broker is observed.
    pub(crate) async fn server(
        &self,
        specs: &[ConsumerSpec],
    ) -> Result<Option<DatabaseServer>, BoxError> {
        let needs_server = match &self.broker {
            Broker::Direct(_) => true,
            Broker::Source(source) => !source.can_rewind(),
            Broker::Database(_) => false,
        };
        if !needs_server || specs.is_empty() {
            return Ok(None);
        }
        Ok(Some(self.bus.store().database_server().await?))
    }

    /// Advances or rewinds one consumer. `rows` and `server` must have been read before `progress`.
    pub(crate) async fn watch(
        &self,
        spec: &ConsumerSpec,
        rows: &[Loss],
        server: &DatabaseServer,
        progress: &[ConsumerProgress],
    ) -> Result<(), BoxError> {
        if !self.is_sole().await {
            return Ok(());
        }
        let own = progress.iter().find(|progress| progress.name == spec.name);
        let present = own.map(|own| own.positions.clone()).unwrap_or_default();
        let observed = Observation::new(&spec.name, rows, server.clone(), present);
        match self.bus.store().direct_broker(&self.broker).await? {
            // The subscription creates missing durables, and knows what else is wrong.
            Some(_) if observed.present.is_empty() => Ok(()),
            Some(direct) => match self
                .update(&*direct, spec, Some(observed), MissingDurables::Keep)
                .await
            {
                Err(error) if error.is::<AwaitsOperator>() => Ok(()),
                updated => updated.map(drop),
            },
            None => self.watch_server(&spec.name, &observed).await,
        }
    }

    /// Makes consumers return to their positions, because a process with another database can have settled their messages.
    pub(crate) async fn doubt(&self, specs: &[ConsumerSpec]) {
        let store = self.bus.store();
        let request = async || {
            for row in store.losses().await? {
                if row.rewind.is_none() && specs.iter().any(|spec| spec.name == row.consumer) {
                    store.request_rewind(&row.consumer, Some(&row)).await?;
                }
            }
            Ok::<_, BoxError>(())
        };
        while request().await.is_err() {
            sleep(Periods::current().recovery).await;
        }
    }

    async fn is_sole(&self) -> bool {
        match &self.copy_check {
            Some(check) => check.is_sole().await,
            None => true,
        }
    }

    /// Writes the last position of a consumer that has stopped, so that the next start reads nothing again.
    pub(crate) async fn record_last(&self, spec: &ConsumerSpec) -> Result<(), BoxError> {
        if !self.is_sole().await {
            return Ok(());
        }
        let store = self.bus.store();
        let Some(direct) = store.direct_broker(&self.broker).await? else {
            return Ok(());
        };
        for _ in 0..ROUNDS {
            let observed = Observation::take(store, &*direct, spec).await?;
            if self.judge(&*direct, spec, &observed).await? != Verdict::Advance
                || self
                    .advance(spec, &observed, MissingDurables::Keep)
                    .await?
                    .is_some()
            {
                break;
            }
        }
        Ok(())
    }

    /// Brings the record and the broker into agreement, and returns the record.
    async fn update(
        &self,
        broker: &dyn SubscribingBroker,
        spec: &ConsumerSpec,
        mut first: Option<Observation>,
        missing: MissingDurables,
    ) -> Result<RecordedPosition, BoxError> {
        let store = self.bus.store();
        for _ in 0..ROUNDS * 2 {
            let observed = match first.take() {
                Some(observed) => observed,
                None => Observation::take(store, broker, spec).await?,
            };
            let updated = match self.judge(broker, spec, &observed).await? {
                Verdict::Wait => Some(observed.recorded),
                Verdict::Advance => self.advance(spec, &observed, missing).await?,
                Verdict::Rewind => Box::pin(self.rewind(broker, spec, &observed)).await?,
            };
            if let Some(recorded) = updated {
                return Ok(recorded);
            }
        }
        Err(
            BrokerError::unavailable("other processes keep changing the consumer's position")
                .into(),
        )
    }

    async fn judge(
        &self,
        broker: &dyn SubscribingBroker,
        spec: &ConsumerSpec,
        observed: &Observation,
    ) -> Result<Verdict, BoxError> {
        let recorded = &observed.recorded;
        let is_due = observed
            .row
            .as_ref()
            .is_some_and(|row| row.rewind.is_some());
        if is_due || observed.has_invalid_durable(broker).await? {
            return Ok(Verdict::Rewind);
        }
        let custody = self.custody.lock().get(&spec.name).cloned();
        let is_of_old_release = recorded.revision == 0 && !recorded.streams.is_empty();
        let has_new_server = observed
            .recorded_server()
            .is_some_and(|server| *server != observed.server);
        let verdict = match custody {
            _ if !observed.can_read_again() => Verdict::Advance,
            _ if has_new_server => Verdict::Rewind,
            _ if is_of_old_release => Verdict::Advance,
            Some(Custody::Held { revision }) if recorded.revision < revision => Verdict::Rewind,
            Some(Custody::Held { .. }) => Verdict::Advance,
            Some(Custody::Awaited { seen, .. }) if seen != *recorded => Verdict::Advance,
            // A process with custody has had two occasions to advance the record.
            Some(Custody::Awaited { since, .. })
                if since.elapsed() > Periods::current().consumer_watch * 2 =>
            {
                Verdict::Rewind
            }
            _ if recorded.revision == 0 && self.history(&spec.name).await? != History::Empty => {
                Verdict::Advance
            }
            _ if self.may_have_peer(broker, spec, observed).await? => Verdict::Wait,
            _ => Verdict::Rewind,
        };
        let mut all = self.custody.lock();
        match verdict {
            Verdict::Advance => drop(all.insert(
                spec.name.clone(),
                Custody::Held {
                    revision: recorded.revision,
                },
            )),
            Verdict::Wait => {
                all.entry(spec.name.clone())
                    .or_insert_with(|| Custody::Awaited {
                        since: Instant::now(),
                        seen: recorded.clone(),
                    });
            }
            Verdict::Rewind => {}
        }
        Ok(verdict)
    }

    /// Returns whether another process may run the consumer. Its entry is no proof, because a recent backup has live entries.
    async fn may_have_peer(
        &self,
        broker: &dyn SubscribingBroker,
        spec: &ConsumerSpec,
        observed: &Observation,
    ) -> Result<bool, BoxError> {
        let is_peer = |process: &Process| {
            process.id != self.process
                && process.service == self.bus.service()
                && process.is_live()
                && process.consumer(&spec.name).is_some()
        };
        if !self.bus.store().processes().await?.iter().any(is_peer) {
            return Ok(false);
        }
        if !observed.looks_unread() {
            return Ok(true);
        }
        sleep(SECOND_LOOK).await;
        let work =
            |position: &ReadPosition| (position.window.deliveries, position.activity.has_reader);
        let later = positions(broker, spec).await?;
        Ok(!later.iter().map(work).eq(observed.present.iter().map(work)))
    }

    /// Records the observed positions. Returns `None` if the record or the server has changed meanwhile.
    async fn advance(
        &self,
        spec: &ConsumerSpec,
        observed: &Observation,
        missing: MissingDurables,
    ) -> Result<Option<RecordedPosition>, BoxError> {
        let forgets = missing == MissingDurables::Forget
            && !observed.present.is_empty()
            && observed.unobserved().next().is_some();
        if !observed.is_outdated() && !forgets {
            return Ok(Some(observed.recorded.clone()));
        }
        let mut streams = observed.advanced();
        streams.extend(observed.unobserved().filter(|_| !forgets).cloned());
        let saved = self.save(&spec.name, observed, streams, None).await?;
        if saved.is_some()
            && observed
                .ahead()
                .any(|(present, _)| present.window.deletes_handled)
        {
            self.report_failover(&spec.name, observed).await?;
        }
        Ok(saved)
    }

    /// Returns the consumer to its record. Returns `None` if the caller must observe the consumer again.
    async fn rewind(
        &self,
        broker: &dyn SubscribingBroker,
        spec: &ConsumerSpec,
        observed: &Observation,
    ) -> Result<Option<RecordedPosition>, BoxError> {
        let store = self.bus.store();
        let name = &spec.name;
        let Some(id) = observed.row.as_ref().and_then(|row| row.rewind) else {
            store.request_rewind(name, observed.row.as_ref()).await?;
            return Ok(None);
        };
        if observed.exceeds_limit() && !store.confirm_rewind(name).await? {
            self.pauses.replace(store.operator_state().await?.pauses);
            return Err(AwaitsOperator.into());
        }
        let mut rewinding = self
            .starting_at(spec, observed.rewind_target(), Some(id))
            .await?;
        rewinding.history = self.history(name).await?;
        drop(broker.subscribe(&rewinding).await?);

        let mut streams = positions(broker, spec).await?;
        let is_missing = |recorded: &&ReadPosition| {
            streams
                .iter()
                .all(|present| present.window.stream != recorded.window.stream)
        };
        let missing = Vec::from_iter(observed.recorded.streams.iter().filter(is_missing).cloned());
        let is_replaced = |present: &ReadPosition| {
            present.activity.rewind == Some(id) || present.window.deletes_handled
        };
        if !streams.iter().all(is_replaced) {
            return Ok(None);
        }
        streams.extend(missing);
        let saved = self.save(name, observed, streams, Some(id)).await?;
        let messages = observed.messages_ahead();
        if messages > 0 {
            store.add_notice(notices::read_again(name, messages));
        }
        Ok(saved)
    }

    async fn save(
        &self,
        consumer: &str,
        observed: &Observation,
        streams: Vec<ReadPosition>,
        rewind: Option<Uuid>,
    ) -> Result<Option<RecordedPosition>, BoxError> {
        let old = observed.row.as_ref();
        let new = Loss {
            consumer: consumer.to_owned(),
            checkpoint: Baseline::of(old).with_position(streams, rewind),
            server: Some(observed.server.clone()),
            ..Loss::default()
        };
        if !self.bus.store().save_position(old, &new).await? {
            return Ok(None);
        }
        let recorded = Baseline::of(Some(&new)).position();
        let revision = recorded.revision;
        self.custody
            .lock()
            .insert(new.consumer, Custody::Held { revision });
        Ok(Some(recorded))
    }

    /// Records the database's server for a consumer whose broker keeps no acknowledged messages.
    async fn watch_server(&self, consumer: &str, observed: &Observation) -> Result<(), BoxError> {
        if observed.recorded_server() == Some(&observed.server) {
            return Ok(());
        }
        self.report_failover(consumer, observed).await?;
        let old = observed.row.as_ref();
        let new = Loss {
            consumer: consumer.to_owned(),
            server: Some(observed.server.clone()),
            ..old.cloned().unwrap_or_default()
        };
        self.bus.store().save_position(old, &new).await?;
        Ok(())
    }

    /// Records a loss if another server has the database now. A restart alone loses no durable commit.
    async fn report_failover(
        &self,
        consumer: &str,
        observed: &Observation,
    ) -> Result<(), BoxError> {
        if observed
            .recorded_server()
            .is_none_or(|server| server.identity == observed.server.identity)
        {
            return Ok(());
        }
        let store = self.bus.store();
        let mut rows = store.losses().await?.into_iter();
        let Some(row) = rows.find(|row| row.consumer == consumer) else {
            return Ok(());
        };
        let reason = format!(
            "the database has failed over or was restored, and {} has deleted the acknowledged messages. If the database \
             lacks its last commits, their messages are lost",
            self.broker.describe().kind
        );
        let loss = Loss {
            reason: Some(reason),
            count: 0,
            ..row
        };
        store.save_checkpoint(Some(&loss.checkpoint), &loss).await?;
        Ok(())
    }

    async fn starting_at(
        &self,
        spec: &ConsumerSpec,
        positions: Vec<ReadPosition>,
        rewind: Option<Uuid>,
    ) -> Result<ConsumerSpec, BoxError> {
        let moved = self.bus.store().subscriptions().await?.moved_to(&spec.name);
        Ok(ConsumerSpec {
            recorded: RecordedStart {
                positions,
                rewind,
                moved,
            },
            ..spec.clone()
        })
    }

    async fn history(&self, consumer: &str) -> Result<History, BoxError> {
        Ok(match self.bus.store().handled(consumer).await? {
            Some(HandledAges { oldest, latest }) => History::Handled { oldest, latest },
            None => History::Empty,
        })
    }

    fn note_late_start(&self, consumer: &str, positions: &[ReadPosition]) {
        for ReadPosition { window, .. } in positions {
            if window.first_sequence > 1 && window.deliveries == 0 && !window.deletes_handled {
                let notice =
                    notices::late_start(consumer, &window.stream, window.first_sequence - 1);
                self.bus.store().add_notice(notice);
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the consumer is paused, because it would read over an hour of its work again")]
struct AwaitsOperator;

/// The fetcher tries again after an error of the database, which is why that error counts as `Unavailable`.
fn as_broker_error(consumer: &str, error: BoxError) -> BrokerError {
    match error.downcast::<BrokerError>() {
        Ok(error) => *error,
        Err(error) => BrokerError::unavailable(format!(
            "the position of consumer `{consumer}` is not known"
        ))
        .with_source(error),
    }
}
