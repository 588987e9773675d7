//! `Bus` and `Runtime` for the SeaORM store.
//!
//! These types have no parameters, and return boxed futures. So the engine is compiled in this crate, and not in each program.

mod builder;
mod handle;
mod runtime;

pub use self::{builder::BusBuilder, handle::Bus, runtime::Runtime};
