//! Consumers: the matrix of their guarantees, and the tests of single features.

mod cancel;
mod cell;
mod changes;
mod child;
mod clock;
#[cfg(feature = "all")]
mod connections;
mod database_broker;
mod database_trouble;
mod dlq;
mod duplicates;
mod entity_kinds;
mod entity_versions;
mod error_texts;
pub(crate) mod formats;
mod idempotency_keys;
pub(crate) mod isolation;
mod job_service;
mod jobs;
mod layers;
#[cfg(feature = "all")]
mod lost_hosts;
mod matrix;
mod missing_rows;
mod modes;
#[cfg(feature = "all")]
mod positions;
#[cfg(feature = "all")]
mod procedures;
mod publish;
mod read_ahead;
#[cfg(feature = "all")]
mod retries;
pub(crate) mod sagas;
mod second_transaction;
#[cfg(feature = "all")]
mod server_limits;
mod shared_constraints;
mod shop_orders;
mod side_paths;
#[cfg_attr(not(any(feature = "kafka", feature = "rabbitmq")), allow(unused))]
mod source;
mod sqlx_service;
#[cfg(feature = "all")]
mod stalls;
mod stops;
#[cfg(feature = "all")]
mod stream_limits;
#[cfg(feature = "all")]
mod streams;
mod tenants;
mod tower_services;
mod world;
