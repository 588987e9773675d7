//! Defines the bound for generic code that queries and publishes.

use outbox_core::OpenTx;
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionTrait};

use crate::{SeaOrm, outbox::transaction::Transaction};

/// An open transaction: that of `bus.begin()`, that of a handler, or one of SeaORM.
///
/// Use it instead of `ConnectionTrait` in generic code that publishes. SeaORM's entities and queries accept it, and so does
/// `publish`. A `DatabaseConnection` does not implement it. Neither does [`AnyTransaction`](crate::AnyTransaction), which has no nested
/// transactions: the bound `ConnectionTrait + OpenTx<SeaOrm>` accepts that type, too.
///
/// ```
/// # use outbox_core::IntegrationEvent;
/// # use outbox_seaorm::InTransaction;
/// # use sea_orm::DbErr;
/// # type Bus = outbox_seaorm::Bus;
/// async fn close_shop(bus: &Bus, tx: &impl InTransaction, closed: &impl IntegrationEvent) -> Result<(), DbErr> {
///     tx.execute_unprepared("UPDATE shop SET open = FALSE").await?;
///     bus.publish(tx, closed).await?;
///     Ok(())
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "this needs an open transaction of SeaORM, but `{Self}` is not one",
    label = "expected a `DatabaseTransaction`, or the result of `bus.begin()`",
    note = "a transaction of sqlx cannot run the queries of SeaORM; let your function take `&mut sqlx::Transaction<'_, _>`, and call `bus.publish(&mut *tx, &event)`",
    note = "`AnyTransaction` has no nested transactions; let your function take `&(impl ConnectionTrait + OpenTx<SeaOrm>)`",
    note = "pass the `tx` of a handler, or begin one: `let tx = bus.begin().await?;`"
)]
pub trait InTransaction:
    OpenTx<SeaOrm> + ConnectionTrait + TransactionTrait<Transaction = DatabaseTransaction> + Send + Sync
{
}

impl InTransaction for DatabaseTransaction {}

impl InTransaction for Transaction {}
