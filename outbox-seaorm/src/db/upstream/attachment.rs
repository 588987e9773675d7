//! Ties a value to the lifetime of a `DatabaseConnection` and of its transactions.
//!
//! The pools must learn when a caller has finished with a connection, and callers hold only SeaORM's types. The metric
//! callback is the only value of ours that SeaORM passes from a connection on to a transaction. So a callback that does
//! nothing owns the value.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use sea_orm::{DatabaseConnection, DbErr, RuntimeErr};

const DROPPED_EARLY: &str = "this version of SeaORM drops a connection's metric callback while a transaction is open, \
    so outbox cannot tell when the connection is free: use a version of `sea-orm` that this release of outbox was tested with";

/// Attaches one value at a time to a connection, and knows whether that value is still alive. Clones share this knowledge.
#[derive(Clone, Default)]
pub(crate) struct Attachment {
    is_alive: Arc<AtomicBool>,
}

impl Attachment {
    /// Keeps `value` alive until `db`, its later clones, and all their transactions are dropped.
    pub(crate) fn attach<T: Send + Sync + 'static>(&self, db: &mut DatabaseConnection, value: T) {
        self.is_alive.store(true, Ordering::Release);
        let attached = AttachedValue {
            attachment: self.clone(),
            _value: value,
        };
        db.set_metric_callback(move |_| {
            // The closure must mention the value in order to own it.
            let _owned = &attached;
        });
    }

    /// Fails if the value was dropped. Call this method while a transaction is open, after the `DatabaseConnection`
    /// that began it was dropped. The value must then still be alive.
    ///
    /// Without this check, a SeaORM that drops the callback early would make the pools take a running transaction for an
    /// abandoned one, and cancel its statements.
    pub(crate) fn check(&self) -> Result<(), DbErr> {
        if self.is_alive.load(Ordering::Acquire) {
            return Ok(());
        }
        Err(DbErr::Exec(RuntimeErr::Internal(DROPPED_EARLY.to_owned())))
    }
}

/// A value that reports its drop to its [`Attachment`].
struct AttachedValue<T> {
    attachment: Attachment,
    _value: T,
}

impl<T> Drop for AttachedValue<T> {
    /// Runs before the value is dropped. So the flag is cleared before the connection's next caller can set it.
    fn drop(&mut self) {
        self.attachment.is_alive.store(false, Ordering::Release);
    }
}
