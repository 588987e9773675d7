#![doc = include_str!("../docs/crate.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod api;
mod broker;
mod builder;
mod connection;
mod consumer;
mod credentials;
mod dlq;
#[cfg(fuzzing)]
#[doc(hidden)]
#[allow(missing_docs, reason = "for `tests/fuzz` only")]
pub mod fuzzing;

mod durable;
mod erase;
mod inspect;
mod layout;
mod namespace;
mod ownership;
mod peers;
mod provision;
mod publisher;
mod rights;
mod scope;
mod servers;
mod stream;
mod subscription;
mod text;
mod topology;
mod version;
mod wire;

pub use broker::JetStream;
pub use builder::JetStreamBuilder;
pub use rights::Rights;
pub use stream::spec::StreamSpec;
pub use topology::Topology;
