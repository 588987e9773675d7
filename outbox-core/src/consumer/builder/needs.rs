//! This module describes what a consumer needs in its broker.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Consumer;
use crate::{
    broker::StartAt,
    consumer::{settings::Declarations, subjects::subscribed},
    message::subject::overlaps,
};

/// The settings of a consumer from which its state in the broker follows.
#[doc(hidden)]
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ConsumerNeeds {
    pub name: String,
    pub subjects: Vec<String>,
    pub is_on_every_instance: bool,
    pub ack_wait: Duration,
    pub(crate) starts_now: bool,
    pub(crate) declared: Declarations,
}

impl ConsumerNeeds {
    /// Returns whether the handler of `subject` names a consumer that it came from.
    #[must_use]
    pub fn is_moved(&self, subject: &str) -> bool {
        self.declared
            .moves
            .iter()
            .any(|(filter, _)| overlaps(filter, subject))
    }

    pub(crate) fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            subjects: Vec::new(),
            is_on_every_instance: false,
            ack_wait: super::ACK_WAIT,
            starts_now: false,
            declared: Declarations::default(),
        }
    }
}

impl Consumer {
    pub(crate) fn needs(&self) -> ConsumerNeeds {
        let handlers = Vec::from_iter(self.handlers());
        ConsumerNeeds {
            name: self.name().to_owned(),
            // The start refuses a consumer whose subjects are wrong.
            subjects: subscribed(&handlers, self.filters.as_deref()).unwrap_or_default(),
            is_on_every_instance: !self.mode.is_durable(),
            ack_wait: self.ack_wait,
            starts_now: self.start_at == Some(StartAt::Now),
            declared: self.declarations(),
        }
    }

    /// Returns the subjects on which the consumer announces its dead letters and its failed requests.
    pub(crate) fn announced_subjects(&self) -> impl Iterator<Item = String> {
        let announced = self
            .handlers()
            .filter_map(|handler| self.announcements.of(handler));
        announced.map(|event| event.filter())
    }
}
