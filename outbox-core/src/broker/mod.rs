#![doc = include_str!("../../docs/broker.md")]

mod choice;
mod dead_letter_id;
mod dead_letters;
mod error;
mod identity;
mod inspect;
mod limits;
mod peers;
mod position;
mod progress;
mod publishing;
mod reconnecting;
mod search;
mod source;
mod subscribing;
mod window;

#[doc(no_inline)]
pub use async_trait::async_trait;

pub use self::{
    choice::{Broker, IntoBroker},
    dead_letter_id::{DeadLetterId, InvalidDeadLetterId},
    dead_letters::{DeadLetter, DeadReason, Replayed},
    error::{BrokerError, BrokerErrorKind},
    identity::{BrokerInfo, Owner},
    inspect::{Inspect, ServerInfo},
    limits::{ConsumerLimits, DeliveryMode, KeyLimit, Replace, TenantReader},
    peers::{PeerAnswer, Peers},
    position::{
        Comparer, DurableActivity, InheritedSubject, PassedMessage, PassedRange, ReadPosition,
        RecordedStart, Resume, ServerMark,
    },
    progress::ConsumerProgress,
    publishing::{Confirmed, FailureKind, PublishAck, PublishFailure, Publisher, PublishingBroker},
    reconnecting::{PublishRequest, PublishRequests, ReconnectingPublisher, Session},
    search::{Causality, FoundMessage, MessageQuery, SearchResult},
    source::{Rewound, Source, SourceBacklog, SourceBroker, SourceSpec},
    subscribing::{
        ConsumerBacklog, ConsumerSpec, Delivered, DeliveryHandle, History, Instance, StartAt,
        SubscribingBroker, Subscription,
    },
    window::{StreamChange, StreamWindow},
};
pub use crate::message::saga::SagaRouting;
pub use crate::message::wire_message::{StreamPosition, WireMessage};
