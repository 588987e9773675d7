#![doc = include_str!("../docs/crate.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod api;
mod broker;
mod builder;
mod connection;
mod consumer;
mod credentials;
mod dead_letter;
#[cfg(fuzzing)]
#[doc(hidden)]
#[allow(missing_docs, reason = "for `tests/fuzz` only")]
pub mod fuzzing;

mod inspect;
mod namespace;
mod provision;
mod publisher;
mod recovery;
mod scope;
mod servers;
mod subscription;
mod text;
mod topology;
mod version;
mod wire;

pub use self::{
    broker::JetStream,
    builder::JetStreamBuilder,
    consumer::JetStreamSubscription,
    publisher::JetStreamPublisher,
    subscription::JetStreamDelivery,
    topology::{StreamSpec, Topology},
};
