//! The settings of PostgreSQL's planner on the system's own sessions.
//!
//! PostgreSQL keeps the plan of a prepared statement. A plan that was made while a queue was nearly empty would later read
//! the whole table. A transaction can forbid such plans for itself, but a single statement needs a setting of its session.

/// Turns sequential scans off. Without JIT, because an unavoidable scan then has a cost that would start the compiler.
/// The earlier values are saved, since a hook of the user can have set them.
pub(super) const SET: &str = "SELECT set_config('outbox.' || name, current_setting(name), false), set_config(name, 'off', false) \
    FROM unnest(ARRAY['enable_seqscan', 'jit']) AS name";

/// Undoes [`SET`], before handlers get the session.
pub(super) const RESTORE: &str = "SELECT set_config(name, saved, false) \
    FROM unnest(ARRAY['enable_seqscan', 'jit']) AS name, current_setting('outbox.' || name, true) AS saved WHERE saved <> ''";

/// The condition that a statement runs as it would in a [`SystemTransaction`](crate::db::system_transaction::SystemTransaction).
/// A hook of the user can reset the session, and the server can have another default isolation.
pub(crate) const SESSION_FITS: &str = "current_setting('enable_seqscan') = 'off' AND current_setting('transaction_isolation') = 'read committed'";
