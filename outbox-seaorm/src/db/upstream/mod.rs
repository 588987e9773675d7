//! The behaviour of SeaORM and sqlx on which outbox depends, although their documentation does not promise it.
//!
//! Users can take each compatible version of both libraries. Each assumption has a test that asserts it directly, and
//! the weekly workflow runs these tests with the newest and the oldest versions. A *unit* test is in `tests.rs` beside this file, and a *server* test is in
//! `tests/store/upstream.rs`. Add a row and a test before you rely on more.
//!
//! # Assumptions that could lose an effect
//!
//! The [`probe`] checks these once per store: at the start of a runtime, or before the application's first transaction.
//!
//! | assumption | used by | a change would | test |
//! |---|---|---|---|
//! | `execute_unprepared` runs all statements of a text. On PostgreSQL, it adds up their rows | `inbox::record`, `guard` | take a new message for a duplicate | server: `the_rows_of_all_statements_are_added_up` |
//! | While a nested transaction is open, `commit` only releases its savepoint | `guard` | commit half of the nested work | server: `a_commit_releases_the_innermost_savepoint` |
//! | On PostgreSQL, `query_one_raw` reports an error that follows the first row | `unguarded`, `outbox::transaction` | report success for a transaction that rolls back | server: `a_query_for_one_row_reports_a_later_error` |
//!
//! # Assumptions that would break silently
//!
//! Only the tests protect users from a change of these.
//!
//! | assumption | used by | a change would | test |
//! |---|---|---|---|
//! | sqlx's `get_transaction_depth` counts nested transactions | `guard` | commit half of the nested work | `tests/publish/sqlx_traps.rs` |
//! | sqlx rolls a dropped transaction back before it reuses the connection | `guard`, after `COMMIT AND CHAIN` | leave a connection inside a transaction | `tests/drivers/combined.rs` |
//! | sqlx closes a returning connection that has an unread error | `echo` | leave a connection out of step | `tests/drivers/in_step.rs` |
//! | sqlx closes a connection that returns in a runtime that has ended | `AnyTransaction::close` | let the user's pool lose a connection to MySQL | `tests/drivers/in_step.rs` |
//! | The driver for PostgreSQL counts the answers of each operation of SeaORM | `echo`, which SeaORM's transactions skip there | take another statement's answer for a commit | `tests/drivers/in_step.rs` |
//! | A clone of a pool's options keeps the hooks | [`sqlx_pool::derive`] | run without the user's role or search path | unit: `a_derived_pool_keeps_the_hooks` |
//! | A connection becomes idle only after its statement has ended | [`sqlx_pool::returned`] | leave abandoned statements running | server: `a_connection_is_idle_only_after_its_statement` |
//! | A returning connection wakes a queued `acquire` | [`sqlx_pool::returned`] | close each connection after a wait | unit: `a_returning_connection_wakes_its_waiter`, `a_closing_connection_wakes_its_waiter` |
//! | `close` marks a pool as closed before its future is polled | [`sqlx_pool::close`] | keep the sockets of dead connections | unit: `a_pool_is_closed_before_the_future_is_polled` |
//! | A closed pool drops a connection without waiting for its answer | [`sqlx_pool::close`] | exceed the limit on connections | server: `a_closed_pool_does_not_wait_for_an_answer` |
//! | A pool's connect options are one `Arc` until they are replaced | [`sqlx_pool::connect_options`] | keep connections with old options, or reuse none | unit: `connect_options_keep_their_address_until_replaced` |
//! | Only a private database in memory has the file name `:memory:` | [`sqlx_pool::is_private_memory`] | give outbox an empty database | unit: `only_a_private_database_is_named_memory` |
//!
//! # Assumptions that would break with an error
//!
//! | assumption | used by | a change would | test |
//! |---|---|---|---|
//! | A transaction keeps its connection's metric callback | [`Attachment`] | fail each `BEGIN` in [`Attachment::check`] | unit: `a_transaction_keeps_the_attached_value`; server: `a_transaction_keeps_the_metric_callback` |
//! | Earlier clones of a connection do not get its callback | [`Attachment`] | exhaust the pools | unit: `an_earlier_clone_does_not_keep_the_attached_value` |
//! | A nested transaction is the savepoint `_sqlx_savepoint_<depth>` | [`NestedSavepoint`], in `guard`, `unguarded` and `rollback` | refuse commits, because the probes find a nested transaction | unit and server: `a_nested_transaction_is_named_by_its_depth` |
//! | The `Debug` text of PostgreSQL's options has the capacity of the cache | [`sqlx_pool`] | mix up statements behind a pooler, if the user has turned the cache off | `tests/drivers/poolers.rs` |
//! | sqlx counts open transactions itself, and ends one that outbox has replaced | `rollback`, `guard`, `system_transaction` | fail rollbacks, and commits on MySQL | server: `the_driver_ends_a_replaced_transaction`, `a_commit_after_a_manual_commit_succeeds` |
//!
//! # Workarounds
//!
//! These defects need no test here, because each workaround stays correct when its defect is fixed.
//!
//! | defect | workaround |
//! |---|---|
//! | A cancelled `BEGIN` leaves a connection to MySQL inside a transaction | `uncancelled` |
//! | A cancelled nested `begin` makes the driver count one transaction too few | `rollback` |
//! | The error of a cancelled statement arrives as the result of the next one | `rollback`, `system_transaction` |
//! | A cancelled prepare makes the driver for MySQL misread the next answer | `echo` |
//! | The driver for PostgreSQL does not count the answer of an abandoned `COPY` | `echo` |
//! | The driver for SQLite can miss an automatic rollback | `auto_rollback` |
//! | A pool retries until its time-out when PostgreSQL is full | `pools::pool::grow` |
//! | A pool's task for time-outs can loop forever | [`sqlx_pool::derive`] |

mod attachment;
pub(crate) mod probe;
mod savepoint;
pub(crate) mod sqlx_pool;
#[cfg(test)]
#[cfg(feature = "sqlite")]
mod tests;

pub(crate) use attachment::Attachment;
pub(crate) use savepoint::NestedSavepoint;
