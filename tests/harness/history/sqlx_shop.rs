//! Two handlers of the [shop](super::shop) in sqlx's transaction. They run the shop's statements through `AnyTransaction`.

crate::per_database! {
    use std::time::Duration;

    use outbox::{AnyTransaction, Consumer, Context, HandlerError, handler, handlers};

    use crate::history::shop::{OrderPlaced, follow_in, ship_in};

    #[handler(consumer = "shipping", timeout = Duration::from_secs(1))]
    async fn ship(order: OrderPlaced, tx: &AnyTransaction, cx: Context) -> Result<(), HandlerError> {
        ship_in(tx, order, cx).await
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
