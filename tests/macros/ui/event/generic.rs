use outbox::IntegrationEvent;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.changed")]
struct Changed<T> {
    item: T,
}

fn main() {}
