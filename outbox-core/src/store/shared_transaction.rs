//! Transactions in which handlers run one after the other.

use std::{future::Future, time::Duration};

use super::{
    Store,
    inbox_writer::InboxWriter,
    message_key::{MessageKey, Recorded},
};
use crate::error::StoreError;

/// Transactions of several messages, for
/// [`Consumer::messages_per_transaction`](crate::Consumer::messages_per_transaction).
pub trait SharedTransactionStore: Store {
    /// Begins a guarded transaction on the handlers' connections, and [records](super::InboxStore::record) the first
    /// of `messages`. Returns one result per recorded message.
    ///
    /// A store can record all messages at once only if it prevents a handler's COMMIT. Otherwise that COMMIT would save
    /// the inbox rows of messages that were not handled.
    ///
    /// # Errors
    ///
    /// As [`begin`](Store::begin) and [`record`](super::InboxStore::record).
    fn begin_shared(
        &self,
        writer: &InboxWriter,
        messages: &[MessageKey],
    ) -> impl Future<Output = Result<(Self::Tx, Vec<Recorded>), StoreError>> + Send;

    /// Checks that a guarded transaction is still open and has no error. Then marks the rows of `writer` as finished,
    /// and records `next`, if it is given.
    ///
    /// `lock_wait` limits how long the later statements of `tx` wait for a lock, if the database can do that.
    ///
    /// # Errors
    ///
    /// `TransactionLost` if the check fails. Otherwise as [`record`](super::InboxStore::record).
    fn checkpoint(
        &self,
        tx: &Self::Tx,
        writer: &InboxWriter,
        next: Option<MessageKey>,
        lock_wait: Option<Duration>,
    ) -> impl Future<Output = Result<Option<Recorded>, StoreError>> + Send;

    /// Deletes the inbox rows that `writer` has written for `skipped`, whose handlers have not run.
    ///
    /// # Errors
    ///
    /// As [`checkpoint`](Self::checkpoint).
    fn unrecord(
        &self,
        tx: &Self::Tx,
        writer: &InboxWriter,
        skipped: &[MessageKey],
    ) -> impl Future<Output = Result<(), StoreError>> + Send;
}
