//! Defines events and messages: their types, their subjects, and their forms in the outbox and on the wire.

pub mod binding;
pub mod codec;
pub(crate) mod dead;
pub(crate) mod envelope;
pub(crate) mod event;
mod fields;
pub mod foreign;
pub(crate) mod headers;
pub mod media_type;
pub(crate) mod percent;
pub(crate) mod request;
pub(crate) mod round_trip;
pub(crate) mod route;
pub(crate) mod row;
pub(crate) mod saga;
pub(crate) mod saga_address;
mod sorted_maps;
pub mod subject;
pub(crate) mod taken_request;
mod unanswered;
pub(crate) mod unread;
pub mod wire;
pub(crate) mod wire_message;
