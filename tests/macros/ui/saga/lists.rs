use outbox::{
    HandlerError, IntegrationEvent, ReplyTo, handler, handlers,
    saga::{NewSaga, Saga, SagaState},
};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.asked", key = id, reply = Answered)]
struct Asked {
    id: u64,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.answered")]
struct Answered {
    id: u64,
}

#[derive(Serialize, Deserialize, SagaState)]
#[saga(name = "meal")]
struct Meal {}

#[handler(consumer = "meals")]
async fn without_key(_: Answered, _: NewSaga<Meal>) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "meals", saga_key = |message| message.payload.id)]
async fn without_saga(_: Answered) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "meals")]
async fn two_sagas(_: Asked, _: Saga<Meal>, _: NewSaga<Meal>) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "meals")]
async fn batch(_: Vec<Asked>, _: Saga<Meal>) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "meals")]
async fn starts_and_replies(_: Asked, _: NewSaga<Meal>) -> Result<Answered, HandlerError> {
    Ok(Answered { id: 1 })
}

#[handler(consumer = "meals")]
async fn replies_to_a_batch(_: Vec<Asked>) -> Result<Answered, HandlerError> {
    Ok(Answered { id: 1 })
}

#[handler(consumer = "meals")]
async fn another_address(_: Answered, _: ReplyTo<Asked>) -> Result<(), HandlerError> {
    Ok(())
}

fn main() {
    let _ = handlers![without_key];
    let _ = handlers![without_saga];
    let _ = handlers![two_sagas];
    let _ = handlers![batch];
    let _ = handlers![starts_and_replies];
    let _ = handlers![replies_to_a_batch];
    let _ = handlers![another_address];
}
