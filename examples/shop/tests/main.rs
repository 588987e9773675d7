//! The tests of the shop. Only `system` needs servers.

#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    reason = "a test fails by panicking"
)]

mod crashes;
mod golden;
mod handlers;
mod system;
