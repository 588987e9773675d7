//! The settings of PostgreSQL's planner on the sessions of the system's pool.
//!
//! PostgreSQL keeps the plan of a prepared statement. A plan that was made while a queue was nearly empty would later
//! read the whole table. A transaction can forbid such plans with a local setting, but a statement outside a
//! transaction needs a setting of its session.

/// Turns sequential scans off for the session.
///
/// PostgreSQL then gives an unavoidable scan a huge estimated cost, which would start the slow JIT compiler. So the
/// statement turns JIT off too. It saves the earlier values for [`RESTORE`], because the user's `after_connect` hook
/// may have set them.
pub(super) const SET: &str = "SELECT set_config('outbox.' || name, current_setting(name), false), set_config(name, 'off', false) \
    FROM unnest(ARRAY['enable_seqscan', 'jit']) AS name";

/// Undoes [`SET`] before a session moves to the handlers' pool.
pub(super) const RESTORE: &str = "SELECT set_config(name, saved, false) \
    FROM unnest(ARRAY['enable_seqscan', 'jit']) AS name, current_setting('outbox.' || name, true) AS saved WHERE saved <> ''";

/// The condition that the session has the settings that outbox gives its own transactions: no sequential scans, and
/// READ COMMITTED.
///
/// A statement outside a transaction relies on the session's settings, and so must check them. A hook of the user's
/// pool can reset the session, and the server can have another default isolation level.
pub(crate) const SESSION_FITS: &str = "current_setting('enable_seqscan') = 'off' \
    AND current_setting('transaction_isolation') = 'read committed'";
