//! The broker or the database returns to an earlier state, and each message still has one effect.

mod broker;
mod database;
mod durables;
mod large_events;
mod late_transactions;
mod own_transactions;
mod streams;
mod support;
mod upgrade;
