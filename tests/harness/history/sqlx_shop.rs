//! Two handlers of the [shop](super::shop) in sqlx's transaction. They run the shop's statements through `AnyTransaction`.

crate::per_database! {
    use std::time::Duration;

    use outbox::{
        __private::SqlxArgument,
        AnyTransaction, Consumer, Context, HandlerError,
        extract::{FromDelivery, HandlerCall, Requirements},
        handler, handlers,
    };

    use crate::history::shop::{OrderPlaced, follow_in, ship_in};

    /// A transaction that the inbox has begun with sqlx.
    struct OfSqlx<'a>(&'a AnyTransaction);

    impl<'a> FromDelivery<'a> for OfSqlx<'a> {
        fn from_delivery(call: &HandlerCall<'a>) -> Result<Self, HandlerError> {
            drop(DbConnection::lock(call)?);
            call.tx().map(Self)
        }

        fn requirements(required: &mut Requirements) {
            <DbConnection as SqlxArgument>::requirements(required);
        }
    }

    #[handler(consumer = "shipping", timeout = Duration::from_secs(1))]
    async fn ship(order: OrderPlaced, tx: OfSqlx<'_>, cx: Context) -> Result<(), HandlerError> {
        ship_in(tx.0, order, cx).await
    }

    #[handler(consumer = "following", timeout = Duration::from_secs(1))]
    async fn follow(order: OrderPlaced, cx: Context) -> Result<(), HandlerError> {
        drop(cx.begin_sqlx::<Db>().await?);
        follow_in(cx.begin_as::<AnyTransaction>().await?, order, &cx).await
    }

    /// Returns the consumers `shipping` and `following`.
    pub(in crate::history) fn consumers() -> (Consumer, Consumer) {
        (handlers![ship], handlers![follow])
    }
}
