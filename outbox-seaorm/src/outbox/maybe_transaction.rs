//! Defines the connections that `publish_checked` accepts.

use outbox_core::store::BusTx;
use sea_orm::ConnectionTrait;

use super::writer::{TransactionState, Writer};
use crate::{SeaOrm, db::driver::for_each_database};

/// A borrowed connection that may be inside a transaction. `bus.publish_checked` asks the database whether it is.
///
/// Pass SeaORM's `ConnectionTrait` as `db` or `&db`, and a connection of sqlx as `&mut *connection`.
#[diagnostic::on_unimplemented(
    message = "`publish_checked` needs a connection, but `{Self}` is not one",
    label = "expected `&impl ConnectionTrait`, or a connection of sqlx such as `&mut PgConnection`",
    note = "for a transaction of sqlx, call `publish`, which needs no check"
)]
pub trait MaybeTx<'a> {
    /// Returns the connection in the form in which the bus writes.
    #[doc(hidden)]
    fn into_checked(self) -> BusTx<'a, SeaOrm>;
}

impl<'a, C: ConnectionTrait> MaybeTx<'a> for &'a C {
    fn into_checked(self) -> BusTx<'a, SeaOrm> {
        BusTx::unwatched(Writer::of_sea_orm(self, TransactionState::Unknown))
    }
}

macro_rules! implement {
    ($database:ident, $connection:ident, $($other:ident),*) => {
        impl<'a> MaybeTx<'a> for &'a mut sqlx::$connection {
            fn into_checked(self) -> BusTx<'a, SeaOrm> {
                BusTx::unwatched(Writer::of_sqlx::<sqlx::$database>(
                    self,
                    TransactionState::Unknown,
                ))
            }
        }
    };
}
for_each_database!(implement);
