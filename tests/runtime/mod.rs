//! A runtime as a whole: its start, its stop, its telemetry, and its formats.

mod formats;
mod observing;
mod prometheus;
mod round_trips;
mod settings;
mod starting;
mod statements;
mod stopping;
mod tracing;
