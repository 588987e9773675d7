//! Consumers: from a broker's message to its acknowledgement.
//!
//! ```text
//! fetch ──► execute: admit ──► call the layers and the handler ──► classify ──► decide ──► settle
//!                      ▲                                                          │
//!                      └──────────── several messages have failed: split ◄────────┘
//! ```

mod admit;
mod builder;
mod call;
mod classify;
mod collect;
mod database_watch;
mod decide;
mod every_instance;
mod execute;
mod fetch;
mod heartbeat;
mod in_flight;
mod isolation;
mod lifecycle;
mod overlap;
mod permits;
mod rate_limit;
mod settings;
mod settle;
mod shared;
mod status;
mod subjects;
mod unhandled;
mod unhandled_state;

pub(crate) use builder::BuiltConsumer;
pub use builder::Consumer;
pub(crate) use database_watch::DatabaseWatch;
pub(crate) use lifecycle::ConsumerSet;
pub use settings::ConsumerError;
pub(crate) use status::SharedConsumerStatus;
pub(crate) use status::retries::Totals;
pub use status::{ConsumerState, ConsumerStatus};
