//! This module reads the record of the service, compares the starting runtime with it, and writes the result.

use std::collections::BTreeSet;

use uuid::Uuid;

use super::RuntimeError;
use crate::{
    broker::{Broker, BrokerError, BrokerErrorKind, ConsumerSpec, StartAt},
    bus::Bus,
    consumer::ConsumerSettings,
    error::StoreError,
    position::baseline::Baseline,
    record::{self, Accepted, Program, ProgramConsumer, Refused, Usage},
    store::{
        Process, ProcessDescription, RecordedHandler, RuntimeStore, ServiceRecord, ServiceRecords,
        SubjectRecord,
    },
};

/// A runtime on its way into the record of its service.
#[derive(Clone)]
pub(super) struct Recording<S: RuntimeStore> {
    bus: Bus<S>,
    program: Program,
    specs: Vec<ConsumerSpec>,
    /// The consumers whose inbox shows whether they have had a message.
    with_inbox: BTreeSet<String>,
    /// The change that a refusal of the broker takes back.
    change: Option<RecordChange>,
}

#[derive(Clone)]
struct RecordChange {
    before: ServiceRecord,
    after: ServiceRecord,
}

impl From<Refused> for RuntimeError {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Broker(conflict) => conflict.into(),
            Refused::Consumer(error) => error.into(),
        }
    }
}

impl<S: RuntimeStore> Recording<S> {
    pub(super) fn new(
        bus: &Bus<S>,
        description: &ProcessDescription,
        consumers: &[&ConsumerSettings],
        replaced_brokers: Vec<String>,
    ) -> Self {
        let durable = || {
            consumers
                .iter()
                .filter(|settings| !settings.is_every_instance())
        };
        let consumer = |settings: &&ConsumerSettings| ProgramConsumer {
            name: settings.name.to_string(),
            subjects: settings.subjects.clone(),
            handlers: RecordedHandler::all_of(&settings.describe()),
            declared: settings.declared.clone(),
            starts_now: settings.start_at == StartAt::Now,
        };
        let with_inbox = durable().filter(|settings| settings.has_inbox());
        Self {
            bus: bus.clone(),
            program: Program {
                service: bus.service().to_owned(),
                targets: description.used_targets().cloned().collect(),
                replaced_brokers,
                consumers: durable().map(consumer).collect(),
            },
            specs: durable().map(|settings| settings.spec()).collect(),
            with_inbox: with_inbox
                .map(|settings| settings.name.to_string())
                .collect(),
            change: None,
        }
    }

    /// Fails if the record refuses the runtime. If the runtime changes the record, also fails for the refusals of the broker
    /// that show before a consumer is created. Changes nothing.
    pub(super) async fn check(&self, broker: &Broker) -> Result<(), RuntimeError> {
        let store = self.bus.store();
        let stored = store.service_records().await?;
        if compare(store, &self.program, &stored, &self.with_inbox)
            .await?
            .record
            == self.own(&stored)
        {
            return Ok(());
        }
        let checking = async {
            if let Some(direct) = store.direct_broker(broker).await? {
                direct.check(&self.specs).await?;
            }
            Ok::<_, BrokerError>(())
        };
        match checking.await {
            Err(error) if error.kind() == BrokerErrorKind::Configuration => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Records the runtime, and gives moved handlers their unhandled messages. Returns the subjects of the service.
    pub(super) async fn write(&mut self, broker: &Broker) -> Result<SubjectRecord, RuntimeError> {
        let store = self.bus.store();
        loop {
            let stored = store.service_records().await?;
            let Accepted { record, moves } =
                compare(store, &self.program, &stored, &self.with_inbox).await?;
            let before = self.own(&stored);
            if record == before {
                return Ok(record.subjects);
            }
            for spec in &self.specs {
                for planned in moves.iter().filter(|planned| planned.to == spec.name) {
                    store.prepare_move(broker, spec, planned).await?;
                }
            }
            if store.replace_record(&stored, &record, &moves).await? {
                let after = self.own(&store.service_records().await?);
                // A move has copied messages, and stays. It repeats no effect, whichever build runs next.
                if moves.is_empty() {
                    self.change = Some(RecordChange { before, after });
                }
                return Ok(record.subjects);
            }
        }
    }

    /// Takes back what [`write`](Self::write) has recorded, after the broker has refused the runtime `id`.
    pub(super) async fn undo(&self, id: Uuid) -> Result<(), StoreError> {
        let Some(RecordChange { before, after }) = &self.change else {
            return Ok(());
        };
        self.exchange(after, before).await?;
        // A runtime writes its entry before it reads the record. So it has found the old record, or is found here.
        let processes = self.bus.store().processes().await?;
        let relies_on_it = |other: &Process| {
            let is_peer =
                other.id != id && other.service == self.program.service && other.is_live();
            is_peer
                && record::lacks(before, &other.description)
                && !record::lacks(after, &other.description)
        };
        if processes.iter().any(relies_on_it) {
            self.exchange(before, after).await?;
        }
        Ok(())
    }

    /// Replaces the service's record by `new`, if it is `old`.
    async fn exchange(&self, old: &ServiceRecord, new: &ServiceRecord) -> Result<(), StoreError> {
        let store = self.bus.store();
        loop {
            let stored = store.service_records().await?;
            if self.own(&stored) != *old || store.replace_record(&stored, new, &[]).await? {
                return Ok(());
            }
        }
    }

    /// Describes a change of the broker that no operator has ended.
    pub(super) async fn unfinished_change(&self) -> Result<Option<String>, StoreError> {
        Ok(record::unfinished_change(
            &self.own(&self.bus.store().service_records().await?),
        ))
    }

    fn own(&self, stored: &ServiceRecords) -> ServiceRecord {
        stored
            .get(&self.program.service)
            .cloned()
            .unwrap_or_default()
    }
}

/// Compares `program` with the records. Before a refusal, looks up whether the consumers and sagas are in use.
pub(super) async fn compare(
    store: &impl RuntimeStore,
    program: &Program,
    stored: &ServiceRecords,
    with_inbox: &BTreeSet<String>,
) -> Result<Accepted, RuntimeError> {
    let processes = store.processes().await?;
    let installation = store.installation().await?;
    if let Ok(accepted) = record::compare(program, &installation, stored, &processes, None) {
        return Ok(accepted);
    }
    let mut usage = Usage::default();
    let positions = store.losses().await?;
    for consumer in program
        .consumers
        .iter()
        .filter(|consumer| !consumer.declared.moves.is_empty())
    {
        let name = &consumer.name;
        // A process that declares the move has not begun to use the separate inbox.
        let runs = |process: &Process| {
            let described = process
                .consumer(name)
                .filter(|described| !described.declares_move);
            process.service == program.service && process.is_live() && described.is_some()
        };
        let position = Baseline::of(positions.iter().find(|row| row.consumer == *name)).position();
        let has_deliveries = position
            .streams
            .iter()
            .any(|stream| stream.window.deliveries > 0);
        if with_inbox.contains(name)
            && !has_deliveries
            && !processes.iter().any(runs)
            && store.handled(name).await?.is_none()
        {
            usage.unused_consumers.insert(name.clone());
        }
    }
    let mut handlers = program
        .consumers
        .iter()
        .flat_map(|consumer| &consumer.handlers);
    if handlers.any(|handler| handler.saga.is_some()) {
        usage.open_sagas = store
            .open_sagas()
            .await?
            .into_iter()
            .map(|open| open.name)
            .collect();
    }
    Ok(record::compare(
        program,
        &installation,
        stored,
        &processes,
        Some(&usage),
    )?)
}
