//! The statements that keep a handler's `SET` of the search path or the role from outlasting its message.

use super::super::transactions::SessionKeeper;

/// `RESET` would not do, because the user's pool can have set other values than the server's defaults. A rollback undoes a
/// `SET` anyway. The remembered role is empty only after a `RESET ALL`.
pub(super) const TEXT: SessionKeeper = SessionKeeper {
    save: "SELECT WHERE set_config('outbox.search_path', current_setting('search_path'), true) = \
           set_config('outbox.role', current_setting('role'), true) IS NULL",
    restore: "SELECT WHERE CASE WHEN current_setting('outbox.role') <> '' THEN \
              set_config('search_path', current_setting('outbox.search_path'), false) = \
              set_config('role', current_setting('outbox.role'), false) IS NULL END",
    // A local value hides the session's value until the commit.
    restore_at_commit: "SELECT WHERE CASE WHEN current_setting('outbox.role') <> '' THEN \
        set_config('search_path', (ARRAY[current_setting('search_path'), \
        set_config('search_path', current_setting('outbox.search_path'), false)])[1], true) = \
        set_config('role', (ARRAY[current_setting('role'), \
        set_config('role', current_setting('outbox.role'), false)])[1], true) IS NULL END",
};

/// The server would plan [`TEXT`] anew for each message, which takes longer than the insertion of the inbox row.
pub(super) const PREPARED: SessionKeeper = SessionKeeper {
    save: "EXECUTE outbox_save",
    restore: "EXECUTE outbox_restore",
    restore_at_commit: "EXECUTE outbox_restore_at_commit",
};

/// Returns the statements after which a session can run [`PREPARED`].
pub(super) fn prepare() -> String {
    format!(
        "PREPARE outbox_save AS {}; PREPARE outbox_restore AS {}; PREPARE outbox_restore_at_commit AS {}",
        TEXT.save, TEXT.restore, TEXT.restore_at_commit
    )
}
