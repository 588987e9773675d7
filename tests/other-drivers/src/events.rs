//! The events of both shops. The subjects keep the shops apart.

use outbox::IntegrationEvent;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{library}.placed")]
pub struct OrderPlaced {
    pub library: String,
    pub order_id: i64,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{library}.shipped")]
pub struct OrderShipped {
    pub library: String,
    pub order_id: i64,
}

impl OrderPlaced {
    pub fn shipped(self) -> OrderShipped {
        let Self { library, order_id } = self;
        OrderShipped { library, order_id }
    }
}
