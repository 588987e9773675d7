//! This module defines the macro `handlers!`.

/// Creates a [`Consumer`](crate::Consumer) from functions with `#[handler]`.
///
/// ```
/// # use outbox_core::{Consumer, HandlerError, IntegrationEvent, handler, handlers};
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Serialize, Deserialize, IntegrationEvent)]
/// # #[event(subject = "shop.orders.placed")]
/// # struct OrderPlaced { order_id: u64 }
/// # #[derive(Serialize, Deserialize, IntegrationEvent)]
/// # #[event(subject = "shop.orders.cancelled")]
/// # struct OrderCancelled { order_id: u64 }
/// #[handler(consumer = "shipping")]
/// async fn create_shipment(event: OrderPlaced) -> Result<(), HandlerError> {
///     # let _ = event;
///     Ok(())
/// }
///
/// #[handler(consumer = "shipping")]
/// async fn cancel_shipment(event: OrderCancelled) -> Result<(), HandlerError> {
///     # let _ = event;
///     Ok(())
/// }
///
/// let consumer: Consumer = handlers![create_shipment, cancel_shipment].concurrency(8);
/// # let _ = consumer;
/// ```
///
/// All functions in the list must have the same consumer name in their attribute, and each must handle a different
/// event or subject. The compiler checks both.
///
/// A handler can have its own [layers](crate::middleware::TransactionLayer). They run inside the inbox:
/// `handlers![create_shipment.layer(audit), cancel_shipment]`.
///
/// If the compiler says "expected type, found function `create_shipment`", the function has no `#[handler]`.
#[macro_export]
macro_rules! handlers {
    (@build $($handler:path [$($layer:expr),*])+) => {{
        const _: () = $crate::__private::check(&[
            $(<$handler as $crate::__private::Handler>::INFO),+
        ]);
        let consumer = $crate::__private::consumer();
        // With the alias, a function without `#[handler]` gives one compile error instead of two.
        $(let consumer = { type __Handler = $handler; consumer.handler::<__Handler>()$(.layer_on_last($layer))* };)+
        consumer
    }};
    ($($handler:path),+ $(,)?) => {
        $crate::handlers!(@build $($handler [])+)
    };
    ($($($segment:ident)::+ $(.layer($layer:expr))*),+ $(,)?) => {
        $crate::handlers!(@build $($($segment)::+ [$($layer),*])+)
    };
}
