//! Services that do not use SeaORM: those with sqlx, and those that run outbox's statements with another library.

mod any_transaction;
mod combined;
mod in_step;
mod kit;
mod poolers;
mod sessions;
mod sqlx_handlers;
mod sqlx_mistakes;
mod sqlx_sagas;
mod statements;
mod support;
