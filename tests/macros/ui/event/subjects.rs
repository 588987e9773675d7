use outbox::IntegrationEvent;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{tennant}.placed")]
struct UnknownField {
    tenant: String,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.tenant-{tenant}.placed")]
struct PartOfAToken {
    tenant: String,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{tenant.placed")]
struct NotClosed {
    tenant: String,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{}.placed")]
struct NoName;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{id:03}.placed")]
struct Formatted {
    id: u8,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "{tenant}.orders.placed")]
struct FieldFirst {
    tenant: String,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{tenant}.changed")]
enum FieldOfSomeVariants {
    Paid { tenant: String },
    Cancelled,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{tenant}.placed")]
struct OptionalField {
    tenant: Option<String>,
}

fn main() {}
