//! Requests, replies and the states of sagas have the checks of events.

use std::collections::HashMap;

use outbox::{
    HandlerError, IntegrationEvent, PublishOptions, handler, handlers, replies,
    saga::{SagaEntry, SagaState},
};
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::fixture::{Fixture, on_direct_brokers};
use crate::consume::cell::Cell;

on_direct_brokers!(
    a_request_with_a_map_can_be_repeated,
    a_reply_or_a_state_that_would_change_is_refused,
);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.refunds.decide", reply = Decided)]
struct Decide {
    cents: HashMap<u32, u32>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(untagged)]
enum Refund {
    #[default]
    None,
    Full {},
    Partial {
        cents: u32,
    },
}

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.refunds.decided")]
struct Decided(Refund);

#[handler(consumer = "refunds")]
async fn decide(request: Decide) -> Result<Decided, HandlerError> {
    Ok(Decided(match request.cents.values().sum() {
        0 => Refund::Full {},
        cents => Refund::Partial { cents },
    }))
}

async fn a_request_with_a_map_can_be_repeated(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let consumers = [handlers![decide], replies![Decide]];
    let shop = fixture.start("shop", consumers).await;
    let bus = &fixture.world.bus;
    for _ in 0..2 {
        let cents = (0..20).map(|item| (item, 0)).collect();
        let options = PublishOptions::new().id(Uuid::max());
        let tx = bus.begin().await.unwrap();
        let pending = bus.request_with(&tx, &Decide { cents }, options).await;
        tx.commit().await.unwrap();
        fixture.settle().await;
        pending.unwrap().get().await.unwrap();
    }
    fixture.close([shop]).await;
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.returns.opened", key = order)]
struct ReturnOpened {
    order: u32,
}

#[derive(Default, Serialize, Deserialize, SagaState)]
#[saga(name = "return")]
struct Return {
    refund: Refund,
}

#[handler(consumer = "returns")]
async fn open_return(
    _event: ReturnOpened,
    saga: SagaEntry<Return>,
    _tx: &DatabaseTransaction,
) -> Result<(), HandlerError> {
    let refund = Refund::Partial { cents: 4711 };
    let _ = saga.or_start(|| Return { refund });
    Ok(())
}

async fn a_reply_or_a_state_that_would_change_is_refused(cell: Cell) {
    let fixture = Fixture::open(cell).await;
    let consumers = [handlers![decide], handlers![open_return]];
    let shop = fixture.start("shop", consumers).await;
    let cents = [(1, 4711)].into();
    fixture.send(&Decide { cents }).await;
    fixture.send(&ReturnOpened { order: 1 }).await;
    let world = &fixture.world;
    let are_dead = async || world.dead_letters().await.len() == 2;
    world.until("two dead letters", are_dead).await;
    for letter in world.dead_letters().await {
        assert!(letter.error.contains("lossy = true"), "{letter:?}");
        assert!(!letter.error.contains("4711"), "{letter:?}");
    }
    fixture.close([shop]).await;
}
