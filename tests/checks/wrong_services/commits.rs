//! Mistakes that `fail_commit` finds.

use outbox::{BoxError, Context, HandlerError, State, handler, handlers};
use sea_orm::DatabaseTransaction;

use super::{Placed, Service, Verdict, cases, placed, run};

cases![
    a_mail_before_the_commit,
    an_event_in_a_second_transaction,
    a_memory_of_messages_that_survives_a_rollback,
];

#[handler(consumer = "mails")]
async fn mail(event: Placed, cx: Context, service: State<Service>) -> Result<(), HandlerError> {
    service
        .provider
        .call(event.order, Some(cx.idempotency_key()));
    Ok(())
}

async fn has_one_mail_per_order(service: &Service) -> Verdict {
    Ok(service.provider.orders() == service.numbers("SELECT id FROM orders").await?)
}

const INSERT: &str = "INSERT INTO orders (id) VALUES (1)";

async fn a_mail_before_the_commit(service: Service) -> Verdict {
    let running = service.start(handlers![mail]).await?;
    service.test.fail_commit(1);
    let tx = service.bus().begin().await?;
    run(&*tx, INSERT.to_owned()).await?;
    match service.is_wrong {
        true => service.provider.call(1, None),
        false => drop(service.bus().publish(&tx, &placed(1)).await?),
    }
    assert!(tx.commit().await.is_err());
    service.finish(running).await?;
    has_one_mail_per_order(&service).await
}

async fn an_event_in_a_second_transaction(service: Service) -> Verdict {
    let running = service.start(handlers![mail]).await?;
    service.test.fail_commit(2);
    let place = async {
        let mut tx = service.bus().begin().await?;
        run(&*tx, INSERT.to_owned()).await?;
        if service.is_wrong {
            tx.commit().await?;
            tx = service.bus().begin().await?;
        }
        service.bus().publish(&tx, &placed(1)).await?;
        Ok::<_, BoxError>(tx.commit().await?)
    };
    drop(place.await);
    service.finish(running).await?;
    has_one_mail_per_order(&service).await
}

/// The handler does not trust the inbox, and skips the orders that it has seen.
async fn a_memory_of_messages_that_survives_a_rollback(service: Service) -> Verdict {
    #[handler(consumer = "orders")]
    async fn create(
        event: Placed,
        tx: &DatabaseTransaction,
        service: State<Service>,
    ) -> Result<(), HandlerError> {
        if !service.is_wrong || !service.provider.orders().contains(&event.order) {
            service.provider.call(event.order, None);
            run(tx, INSERT.to_owned()).await?;
        }
        Ok(())
    }
    let running = service.start(handlers![create]).await?;
    service.test.fail_commit(2);
    service.publish(&[placed(1)]).await?;
    service.finish(running).await?;
    Ok(service.numbers("SELECT id FROM orders").await? == [1])
}
