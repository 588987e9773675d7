//! This module describes what a service needs in its broker, and creates the consumers before the service starts.

use serde::{Deserialize, Serialize};

use super::{AddedConsumer, Runtime, recording};
use crate::{
    broker::{Broker, BrokerInfo, ConsumerSpec, History, PublishingBroker, RecordedStart, StartAt},
    bus::Bus,
    consumer::ConsumerNeeds,
    error::BoxError,
    message::{dead::AnnouncedEvent, event::IntegrationEvent, subject::overlaps},
    pauses::Pauses,
    position::PositionKeeper,
    record::{Program, ProgramConsumer},
    store::RuntimeStore,
};

/// The consumers and the published subjects of a service.
#[doc(hidden)]
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ServiceNeeds {
    pub consumers: Vec<ConsumerNeeds>,
    /// Subjects, which can have wildcards.
    pub publishes: Vec<String>,
}

impl<S: RuntimeStore> Runtime<S> {
    /// Returns the consumers, and the subjects that the runtime publishes without the application's code.
    #[doc(hidden)]
    #[must_use]
    pub fn needs(&self) -> ServiceNeeds {
        let mut needs = ServiceNeeds::default();
        for AddedConsumer { consumer, .. } in &self.consumers {
            needs.consumers.push(consumer.needs());
            needs.publishes.extend(consumer.announced_subjects());
        }
        let schedules = self.schedules.iter().flatten();
        needs
            .publishes
            .extend(schedules.map(|schedule| schedule.subject().to_owned()));
        needs
    }

    /// Describes the broker of the consumers.
    #[doc(hidden)]
    #[must_use]
    pub fn broker_info(&self) -> BrokerInfo {
        self.broker.describe()
    }
}

impl ServiceNeeds {
    /// Adds a handler that a contract names, to a consumer with the default settings.
    pub fn add_handler<E: IntegrationEvent>(&mut self, consumer: &str) {
        if self.consumers.iter().all(|known| known.name != consumer) {
            self.consumers.push(ConsumerNeeds::named(consumer));
        }
        for known in self
            .consumers
            .iter_mut()
            .filter(|known| known.name == consumer)
        {
            if !known
                .subjects
                .iter()
                .any(|subject| overlaps(subject, E::SUBJECT))
            {
                known.subjects.push(E::SUBJECT.to_owned());
            }
        }
        if E::REPLY_TYPE.is_some() {
            self.publishes.push(AnnouncedEvent::of::<E>().filter());
        }
    }

    /// Creates the consumers in `broker`, or adds their new subjects. Returns the names of the consumers.
    ///
    /// A subject that moves between consumers is left out, because the start records the position at which it moves.
    ///
    /// # Errors
    ///
    /// The start would refuse a consumer, or the broker or the database fails.
    pub async fn provision<S: RuntimeStore>(
        &self,
        bus: &Bus<S>,
        broker: &Broker,
    ) -> Result<Vec<String>, BoxError> {
        let store = bus.store();
        let durable = Vec::from_iter(
            self.consumers
                .iter()
                .filter(|consumer| !consumer.is_on_every_instance),
        );
        let consumers = durable.iter().map(|consumer| ProgramConsumer {
            name: consumer.name.clone(),
            subjects: consumer.subjects.clone(),
            handlers: Vec::new(),
            declared: consumer.declared.clone(),
            starts_now: consumer.starts_now,
        });
        let program = Program {
            service: bus.service().to_owned(),
            consumers: consumers.collect(),
            ..Program::default()
        };
        let stored = store.service_records().await?;
        // Only the start replaces an entry, and decides whether it may.
        let names = durable
            .iter()
            .map(|consumer| consumer.name.clone())
            .collect();
        let plan = recording::compare(store, &program, &stored, &names).await?;
        let keeper = PositionKeeper::new(bus, broker, &Pauses::default());
        let mut names = Vec::new();
        for consumer in durable {
            let mut spec = spec_of(consumer);
            for planned in plan.moves.iter().filter(|planned| planned.to == spec.name) {
                spec.subjects
                    .retain(|subject| !planned.subjects.contains(subject));
            }
            if !spec.subjects.is_empty() {
                Box::pin(keeper.subscribe(&spec, None)).await?.close().await;
                names.push(spec.name);
            }
        }
        Ok(names)
    }
}

fn spec_of(consumer: &ConsumerNeeds) -> ConsumerSpec {
    ConsumerSpec {
        name: consumer.name.clone(),
        subjects: consumer.subjects.clone(),
        ack_wait: consumer.ack_wait,
        start: if consumer.starts_now {
            StartAt::Now
        } else {
            StartAt::Beginning
        },
        order: None,
        history: History::Unknown,
        recorded: RecordedStart::default(),
        keys: Default::default(),
        limits: Default::default(),
        sagas: Default::default(),
    }
}
