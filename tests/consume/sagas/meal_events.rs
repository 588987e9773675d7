//! The events of a restaurant's order.

use outbox::IntegrationEvent;
use serde::{Deserialize, Serialize};

pub(super) type Part = String;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.meals.ordered", key = order_id)]
pub(super) struct MealOrdered {
    pub(super) order_id: i64,
    pub(super) parts: Vec<Part>,
    pub(super) patience: std::time::Duration,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.kitchen.cook", key = order_id, reply = Cooked)]
pub(super) struct Cook {
    pub(super) order_id: i64,
    pub(super) part: Part,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.kitchen.cooked")]
pub(super) struct Cooked {
    pub(super) order_id: i64,
    pub(super) part: Part,
    pub(super) side_dishes: Vec<Part>,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.kitchen.discard", key = order_id)]
pub(super) struct Discard {
    pub(super) order_id: i64,
    pub(super) part: Part,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.meals.overdue")]
pub(super) struct MealOverdue {}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.meals.finished", key = order_id)]
pub(super) struct MealFinished {
    pub(super) order_id: i64,
    pub(super) is_served: bool,
}
