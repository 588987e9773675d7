use outbox::IntegrationEvent;

struct NoCodec;

#[derive(IntegrationEvent)]
#[event(subject = "shop.orders", codec = NoCodec)]
struct WithoutCodec;

#[derive(IntegrationEvent)]
#[event(subject = "shop.orders", codec = outbox::codec::Prost)]
#[derive(Default)]
struct WithoutProst;

fn main() {}
