#![doc = include_str!("../../docs/broker.md")]

mod dead_letter_id;
mod dead_letters;
mod error;
mod finding;
mod identity;
mod message;
mod progress;
mod publishing;
mod subscribing;

pub(crate) use message::{ORDERING_KEY, SPEC_VERSION};
pub use {
    dead_letter_id::{DeadLetterId, InvalidDeadLetterId},
    dead_letters::{DeadLetter, DeadLetterBroker, DeadReason, FIRST_OF_ORDERED},
    error::{BrokerError, BrokerErrorKind},
    finding::{FoundMessage, MessageQuery, ServerInfo},
    identity::{BrokerInfo, Owner},
    message::{StreamPosition, WireMessage},
    progress::{BlockedMessage, ConsumerProgress, StreamWindow},
    publishing::{Confirmed, FailureKind, PublishAck, PublishFailure, Publisher, PublishingBroker},
    subscribing::{
        ConsumerBacklog, ConsumerSpec, Delivered, DeliveryHandle, History, Instance, StartAt,
        SubscribingBroker, Subscription,
    },
};

/// A broker that stores messages in streams, delivers them to named consumers, and keeps dead letters.
///
/// Implemented for each type that has the three traits.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a broker",
    label = "not a broker",
    note = "for NATS, enable the feature `nats` and write `.broker(JetStream::connect(\"nats://localhost:4222\").await?)`",
    note = "for the broker in the database, leave out `.broker(..)`"
)]
pub trait Broker: PublishingBroker + DeadLetterBroker {}

impl<B: PublishingBroker + DeadLetterBroker> Broker for B {}
