#![doc = include_str!("../../docs/broker.md")]

mod dead_letter_id;
mod dead_letters;
mod error;
mod finding;
mod identity;
mod progress;
mod publishing;
mod reconnecting;
mod source;
mod subscribing;

pub use self::{
    dead_letter_id::{DeadLetterId, InvalidDeadLetterId},
    dead_letters::{DeadLetter, DeadLetterBroker, DeadReason, FIRST_OF_ORDERED},
    error::{BrokerError, BrokerErrorKind},
    finding::{FoundMessage, MessageQuery, ServerInfo},
    identity::{BrokerInfo, Owner},
    progress::{BlockedMessage, ConsumerProgress, StreamWindow},
    publishing::{Confirmed, FailureKind, PublishAck, PublishFailure, Publisher, PublishingBroker},
    reconnecting::{PublishRequest, PublishRequests, ReconnectingPublisher, Session},
    source::{Source, SourceBacklog, SourceBroker, SourceSpec},
    subscribing::{
        ConsumerBacklog, ConsumerSpec, Delivered, DeliveryHandle, History, Instance, StartAt,
        SubscribingBroker, Subscription,
    },
};
pub use crate::{
    message::wire_message::{StreamPosition, WireMessage},
    store::into_broker::IntoBroker,
};

/// A broker that stores messages in streams, delivers them to named consumers, and keeps dead letters.
///
/// Implemented for each type that has the three traits.
pub trait Broker: PublishingBroker + DeadLetterBroker {}

impl<B: PublishingBroker + DeadLetterBroker> Broker for B {}
