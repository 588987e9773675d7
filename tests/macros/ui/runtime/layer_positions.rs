use outbox::{
    AnyTransaction, BoxError, Consumer,
    middleware::{Caller, Delivery, DeliveryOutcome, HandledDelivery, Next, TransactionalDelivery, from_fn, prepare},
};

async fn outer(delivery: Delivery, next: Next) -> Result<DeliveryOutcome, BoxError> {
    next.run(delivery).await
}

async fn inner(delivery: TransactionalDelivery, next: Next<TransactionalDelivery>) -> Result<HandledDelivery, BoxError> {
    next.run(delivery).await
}

async fn set_tenant(_: &AnyTransaction, _: &Caller) -> Result<(), BoxError> {
    Ok(())
}

fn outer_layer_inside(consumer: Consumer) -> Consumer {
    consumer.layer_in_transaction(from_fn(outer))
}

fn inner_layer_outside(consumer: Consumer) -> Consumer {
    consumer.layer(from_fn(inner))
}

fn preparation_outside(consumer: Consumer) -> Consumer {
    consumer.layer(prepare(set_tenant))
}

fn main() {}
