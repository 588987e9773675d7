//! Lets a handler record its message in a transaction of any database library.

use std::{
    future::{Ready, ready},
    sync::Arc,
};

use super::{ArgumentRole, HandlerArgument, HandlerCall, HandlerError, LoadedArgument, OfferedRow};
use crate::store::SqlStatement;

/// An argument of a handler that begins and commits its own transaction, with a library such as Diesel.
///
/// Run the [`statement`](Self::statement) first in that transaction, and return its error. The statement records the
/// message in the inbox, and fails with a duplicate key for a copy. So the transaction commits only once per message.
///
/// ```
/// # extern crate outbox_core as outbox;
/// use outbox::{HandlerError, InboxRow, handler};
/// # #[derive(serde::Serialize, serde::Deserialize, outbox::IntegrationEvent)]
/// # #[event(subject = "shop.orders.placed")]
/// # struct OrderPlaced { order_id: u64 }
/// # struct Transaction;
/// # impl Transaction {
/// #     async fn begin() -> std::io::Result<Self> { Ok(Self) }
/// #     async fn run(&self, _: outbox::SqlStatement) -> std::io::Result<()> { Ok(()) }
/// #     async fn insert_shipment(&self, _: u64) -> std::io::Result<()> { Ok(()) }
/// #     async fn commit(self) -> std::io::Result<()> { Ok(()) }
/// # }
///
/// #[handler(consumer = "shipping")]
/// async fn ship(order: OrderPlaced, row: InboxRow) -> Result<(), HandlerError> {
///     let tx = Transaction::begin().await?; // of your library
///     tx.run(row.statement()).await?;
///     tx.insert_shipment(order.order_id).await?;
///     Ok(tx.commit().await?)
/// }
/// ```
///
/// The inbox row decides the outcome:
///
/// | the handler | its inbox row | outcome |
/// |---|---|---|
/// | returns anything, or times out | is committed | The message is handled. An error is only logged. |
/// | returns `Ok` without taking the statement | is missing | The message is handled, and outbox writes the row. |
/// | returns `Ok` after taking the statement | is missing | The attempt fails, because the effect is missing, too. |
/// | fails | is missing | The attempt fails, as with each handler. |
///
/// Such a handler publishes with [`Context::statements`](crate::Context::statements). It cannot take another transaction or a
/// saga, reply, or call `cx.begin`.
#[derive(Debug)]
#[must_use = "the handler's effect can happen twice unless its transaction runs this row's statement"]
pub struct InboxRow(Arc<OfferedRow>);

impl InboxRow {
    /// A value for a unit test that calls a handler directly. Its statement is `SELECT 1`.
    pub fn test() -> Self {
        Self(OfferedRow::new(SqlStatement {
            sql: "SELECT 1".to_owned(),
            values: Vec::new(),
        }))
    }

    /// Returns the INSERT of the inbox row. For a batch, the statement inserts the rows of all messages.
    pub fn statement(self) -> SqlStatement {
        self.0.take()
    }
}

#[doc(hidden)]
impl<'a> HandlerArgument<'a> for InboxRow {
    const ROLE: ArgumentRole = ArgumentRole::RecordsMessage;

    type Loading = Ready<Result<Option<LoadedArgument<'a, Self>>, HandlerError>>;

    fn load(call: HandlerCall<'a>) -> Self::Loading {
        // The start refuses a consumer without an inbox, so only a unit test offers no row.
        let row = call.transaction.offered_row().map_or_else(Self::test, Self);
        ready(Ok(Some(LoadedArgument::new(row))))
    }
}
