//! Turns the requests that a saga's handler publishes into steps, and counts what the handler sends.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    mem::take,
    sync::Arc,
};

use parking_lot::Mutex;
use uuid::Uuid;

use crate::message::{
    dead::announcement_type,
    row::{OutboxRecord, RequestTracking},
    saga_address::SagaAddress,
};

/// The types of the events that a runtime handles for each saga that has started, by the saga's name.
#[derive(Debug, Default)]
pub(crate) struct SagaEvents(pub(crate) HashMap<&'static str, HashSet<&'static str>>);

/// One call of a handler that has locked a saga.
#[derive(Debug)]
pub struct SagaScope {
    address: SagaAddress,
    events: Arc<SagaEvents>,
    sent: Mutex<SentEvents>,
}

/// The events that one call of a saga's handler has published.
#[derive(Debug, Default)]
pub struct SentEvents {
    /// The number of events of each type, including the steps.
    pub counts: BTreeMap<String, u64>,
    /// The steps, by the type of their request.
    pub steps: BTreeMap<String, SentSteps>,
}

/// The steps with one type of request.
#[derive(Debug)]
pub struct SentSteps {
    /// The stable name of the reply.
    pub reply_type: &'static str,
    /// The ids of the requests.
    pub ids: Vec<Uuid>,
}

impl SagaScope {
    pub(crate) fn new(address: SagaAddress, events: Arc<SagaEvents>) -> Self {
        Self {
            address,
            events,
            sent: Mutex::default(),
        }
    }

    /// Returns the saga's address.
    #[must_use]
    pub const fn address(&self) -> &SagaAddress {
        &self.address
    }

    /// Returns whether a handler of this runtime takes events of this type for the saga, after its start.
    #[must_use]
    pub fn handles(&self, event_type: &str) -> bool {
        let types = self.events.0.get(self.address.name.as_str());
        types.is_some_and(|types| types.contains(event_type))
    }

    /// Returns whether a request is a step, because the saga handles one of its outcomes.
    pub(super) fn is_step(&self, request_type: &str, reply_type: &str) -> bool {
        self.handles(reply_type) || self.handles(&announcement_type(request_type))
    }

    /// Counts an event that has been written.
    pub(super) fn record(&self, record: &OutboxRecord) {
        let mut sent = self.sent.lock();
        *sent.counts.entry(record.event_type.clone()).or_default() += 1;
        if let Some(RequestTracking::Opens {
            saga: Some(_),
            reply_type,
            ..
        }) = record.tracking
        {
            let steps = sent.steps.entry(record.event_type.clone());
            let steps = steps.or_insert_with(|| SentSteps {
                reply_type,
                ids: Vec::new(),
            });
            steps.ids.push(record.id);
        }
    }

    /// Returns the number of steps so far whose reply the saga waits for.
    #[must_use]
    pub fn awaited_steps(&self) -> u64 {
        let sent = self.sent.lock();
        let awaited = sent
            .steps
            .values()
            .filter(|steps| self.handles(steps.reply_type));
        awaited.map(|steps| steps.ids.len() as u64).sum()
    }

    /// Returns whether the handler has published a request so far.
    #[must_use]
    pub fn has_asked(&self) -> bool {
        !self.sent.lock().steps.is_empty()
    }

    /// Removes and returns the events that were counted so far.
    #[must_use]
    pub fn take_sent(&self) -> SentEvents {
        take(&mut self.sent.lock())
    }
}
