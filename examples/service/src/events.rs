//! The events of the service.

use outbox::IntegrationEvent;
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed", key = order_id)]
pub struct OrderPlaced {
    pub order_id: i64,
    pub item: String,
}
