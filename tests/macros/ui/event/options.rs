use std::borrow::Cow;

use outbox::IntegrationEvent;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, IntegrationEvent)]
struct NoAttribute;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(version = 2)]
struct NoSubject;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event]
struct NoList;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event = "shop.orders"]
struct NotAList;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "")]
struct Empty;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop..placed")]
struct EmptyToken;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.*")]
struct Wildcard;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders placed")]
struct Blank;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{region}s.placed")]
struct Interpolated;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "$JS.API")]
struct OfNats;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.größe")]
struct NotAscii;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = concat!("a", "b"), version = 2)]
struct NotALiteral;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders", type = "")]
struct EmptyType;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subjcet = "shop.orders", subject = "shop.orders")]
struct Misspelt;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders", topic = "shop")]
struct Unknown;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders", version = 1)]
#[event(version = 2)]
struct Twice;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders", version = 0)]
struct VersionZero;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders", version = 65536)]
struct VersionTooLarge;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders", version = "2")]
struct VersionAsText;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders", version, key =)]
struct NoValues;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event("shop.orders")]
struct NoName;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders" version = 2)]
struct NoComma;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders", crate = "not a path")]
struct NoPath;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders")]
struct OnAField {
    #[event(key)]
    id: u8,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders")]
enum OnAVariant {
    #[event(subject = "shop.orders.placed")]
    Placed,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders", key = name)]
struct Borrowed<'a> {
    name: &'a str,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders")]
struct MaybeBorrowed<'a, T> {
    name: Cow<'a, str>,
    item: T,
}

#[derive(Clone, Copy, IntegrationEvent)]
#[event(subject = "shop.orders")]
union Either {
    small: u8,
    large: u64,
}

#[derive(Serialize, IntegrationEvent)]
#[event(subject = "shop.orders")]
struct StaticReference {
    name: &'static str,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders", key = order_ids)]
struct KeyMisspelt {
    order_id: u32,
    total: i64,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders", key = customer)]
struct KeyOfNoField {
    order_id: u32,
    total: i64,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders", key = 1)]
struct NoSuchIndex(u32);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders", key = id)]
struct NoFields;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders", key = "order_id")]
struct InQuotes {
    order_id: u32,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders", key = format!("{}", self.order_id))]
struct AnyExpression {
    order_id: u32,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders", key = label("x"))]
struct WithArguments {
    order_id: u32,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders", key = order_id)]
enum InSomeVariants {
    Placed { order_id: u32 },
    Renamed { id: u32 },
    Imported(u32),
    Purged,
}

// All mistakes are reported at once.
#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(version = 0, subject = "a b", key = nowhere, vers = 1)]
struct Many {
    id: u8,
}

fn is_event<E: IntegrationEvent>() {}

// None of the mistakes above makes these wrong as well.
fn main() {
    is_event::<NoAttribute>();
    is_event::<NoList>();
    is_event::<Wildcard>();
    is_event::<KeyMisspelt>();
    is_event::<InSomeVariants>();
    let _: [Option<EmptyTypeEnvelope>; 0] = [];
}
