//! A consumer takes each message from its broker to its handler, and then to its acknowledgement.
//!
//! The fetch loop (`fetch.rs`) pulls messages, and starts executor tasks for them. Start reading at `execute.rs`, which
//! lists the executor's steps with their files. A step returns what it has decided, as a type of `settlement.rs` or
//! `outcome.rs`. `settle.rs` carries the decision out. `mode.rs` has the differences between the kinds of consumers.

mod admit;
mod attempt_log;
mod builder;
mod call;
mod cancel;
mod checkpoint;
mod classify;
mod collect;
mod database_watch;
mod dead_letter;
mod decide;
mod decode;
mod every_instance;
mod execute;
mod fail;
mod fetch;
mod group;
mod heartbeat;
mod in_flight;
mod isolation;
mod just_in_time;
mod lifecycle;
mod limit_options;
mod mode;
mod moved;
mod outcome;
mod pacing;
mod permits;
mod process_list;
mod rate_limit;
mod read_ahead;
mod replace;
mod report;
mod reread;
mod running_consumer;
mod settings;
mod settle;
mod settlement;
mod status;
mod stay_dead;
mod subjects;
mod subscription_cache;

mod unhandled;
mod unhandled_state;

pub use builder::Consumer;
pub use builder::ConsumerNeeds;
pub(crate) use builder::{BuiltConsumer, RuntimeLayers};
pub(crate) use database_watch::DatabaseWatch;
pub(crate) use lifecycle::ConsumerSet;
pub use settings::{ConsumerError, DeadDetails};
pub(crate) use settings::{ConsumerSettings, Declarations};
pub(crate) use status::SharedConsumerStatus;
pub(crate) use status::retries::Totals;
pub use status::{ConsumerState, ConsumerStatus};
