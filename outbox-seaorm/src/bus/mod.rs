//! Defines `Bus`, `Runtime` and `Relay` for the SeaORM store.
//!
//! These types have no type parameters, and return boxed futures. So the engine is compiled in this crate, and not in
//! each program.

mod builder;
mod handle;
mod relay;
mod runtime;

pub use self::{builder::BusBuilder, handle::Bus, relay::Relay, runtime::Runtime};
