//! Mistakes that `deliver_twice` finds.

use outbox::{
    BatchContext, BoxError, Consumer, Context, Envelope, HandlerError, State, handler, handlers,
};
use sea_orm::DatabaseTransaction;

use super::{Paid, Placed, Service, Verdict, cases, paid, placed, run};

cases![
    a_mail_without_a_key,
    a_random_key,
    a_key_that_counts_deliveries,
    one_key_for_all_orders_of_a_customer,
    a_call_without_a_key_in_a_transaction,
    a_batch_without_keys,
    a_shared_transaction_without_keys,
    a_write_beside_the_transaction,
    an_event_beside_the_transaction,
    an_insert_without_an_inbox,
];

async fn handle_twice(service: &Service, consumer: Consumer) -> Result<(), BoxError> {
    let running = service.start(consumer).await?;
    service.test.deliver_twice(true);
    service.publish(&[placed(1), placed(2)]).await?;
    service.finish(running).await
}

async fn calls_once_per_order(service: Service, consumer: Consumer) -> Verdict {
    handle_twice(&service, consumer).await?;
    Ok(service.provider.orders() == [1, 2])
}

async fn writes_once_per_order(service: Service, consumer: Consumer) -> Verdict {
    handle_twice(&service, consumer).await?;
    Ok(service
        .numbers("SELECT number FROM ledger ORDER BY number")
        .await?
        == [1, 2])
}

/// A handler without a transaction, whose wrong key is an expression of its context.
macro_rules! wrong_key {
    ($case:ident, |$cx:ident| $key:expr) => {
        async fn $case(service: Service) -> Verdict {
            #[handler(consumer = "payments")]
            async fn charge(
                event: Placed,
                cx: Context,
                service: State<Service>,
            ) -> Result<(), HandlerError> {
                let wrong = |$cx: &Context| $key;
                let key = service.either(wrong(&cx), Some(cx.idempotency_key()));
                service.provider.call(event.order, key);
                Ok(())
            }
            calls_once_per_order(service, handlers![charge]).await
        }
    };
}

wrong_key!(a_mail_without_a_key, |_cx| None);
wrong_key!(a_random_key, |_cx| Some(uuid::Uuid::new_v4().to_string()));
wrong_key!(a_key_that_counts_deliveries, |cx| Some(format!(
    "{}-{}",
    cx.message_id(),
    cx.deliveries()
)));
wrong_key!(one_key_for_all_orders_of_a_customer, |cx| cx
    .key()
    .map(str::to_owned));

#[handler(consumer = "payments")]
async fn book_and_charge(
    event: Placed,
    tx: &DatabaseTransaction,
    cx: Context,
    service: State<Service>,
) -> Result<(), HandlerError> {
    run(
        tx,
        format!("INSERT INTO orders (id) VALUES ({})", event.order),
    )
    .await?;
    service.provider.call(
        event.order,
        service.either(None, Some(cx.idempotency_key())),
    );
    Ok(())
}

async fn a_call_without_a_key_in_a_transaction(service: Service) -> Verdict {
    calls_once_per_order(service, handlers![book_and_charge]).await
}

async fn a_shared_transaction_without_keys(service: Service) -> Verdict {
    calls_once_per_order(
        service,
        handlers![book_and_charge].messages_per_transaction(8),
    )
    .await
}

async fn a_batch_without_keys(service: Service) -> Verdict {
    #[handler(consumer = "payments")]
    async fn charge(
        events: Vec<Envelope<Placed>>,
        cx: BatchContext,
        service: State<Service>,
    ) -> Result<(), HandlerError> {
        for event in &events {
            let key = cx.for_message(event).idempotency_key();
            service
                .provider
                .call(event.payload.order, service.either(None, Some(key)));
        }
        Ok(())
    }
    calls_once_per_order(service, handlers![charge]).await
}

async fn a_write_beside_the_transaction(service: Service) -> Verdict {
    #[handler(consumer = "books")]
    async fn book(event: Placed, cx: Context, service: State<Service>) -> Result<(), HandlerError> {
        let insert = format!("INSERT INTO ledger (number) VALUES ({})", event.order);
        match service.is_wrong {
            true => run(&service.db, insert).await?,
            false => run(cx.begin().await?, insert).await?,
        };
        Ok(())
    }
    writes_once_per_order(service, handlers![book]).await
}

async fn an_event_beside_the_transaction(service: Service) -> Verdict {
    #[handler(consumer = "payments")]
    async fn pay(event: Placed, cx: Context, service: State<Service>) -> Result<(), HandlerError> {
        if service.is_wrong {
            return service
                .publish(&[paid(event.order)])
                .await
                .map_err(HandlerError::retry);
        }
        cx.publish(cx.begin().await?, &paid(event.order)).await?;
        Ok(())
    }
    handle_twice(&service, handlers![pay]).await?;
    Ok(service.test.published::<Paid>().await?.len() == 2)
}

async fn an_insert_without_an_inbox(service: Service) -> Verdict {
    #[handler(consumer = "books")]
    async fn book(event: Placed, service: State<Service>) -> Result<(), HandlerError> {
        let (order, key) = (
            event.order,
            service.either("NULL".to_owned(), event.order.to_string()),
        );
        run(
            &service.db,
            format!("INSERT OR IGNORE INTO ledger VALUES ({order}, {key})"),
        )
        .await?;
        Ok(())
    }
    writes_once_per_order(service, handlers![book].without_inbox()).await
}
