//! Handlers: what may stand in a signature, and what is added beside the function.

use std::{
    error::Error,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use outbox::{
    __private::Handler,
    Backoff, BatchContext, Bus, Context, Envelope, HandlerError, HandlerOptions, State,
    error::HandlerErrorKind,
    extract::{FromDelivery, HandlerCall, Requirements},
    handler, handlers,
};
use sea_orm::{Database, DatabaseTransaction};
use serde::{Deserialize, Serialize};

#[derive(Clone, Serialize, Deserialize, outbox::IntegrationEvent)]
#[event(subject = "shop.orders.placed")]
pub(crate) struct OrderPlaced {
    pub(crate) order_id: u32,
}

#[derive(Clone)]
pub(crate) struct Mailer(&'static str);

#[derive(Clone)]
struct Tenants;

/// An extractor that needs state.
struct Tenant;

impl FromDelivery<'_> for Tenant {
    fn from_delivery(call: &HandlerCall<'_>) -> Result<Self, HandlerError> {
        call.state::<Tenants>().map(|_| Self)
    }

    fn requirements(required: &mut Requirements) {
        required.state::<Tenants>();
    }
}

/// An extractor that borrows from the delivery.
pub(crate) struct Payload<'a>(&'a [u8]);

impl<'a> FromDelivery<'a> for Payload<'a> {
    fn from_delivery(call: &HandlerCall<'a>) -> Result<Self, HandlerError> {
        Ok(Self(&call.envelope().payload))
    }
}

/// The options that the attribute gives.
pub(crate) fn options_of<H: Handler>() -> HandlerOptions {
    H::options()
}

const ATTEMPTS: u32 = 8;

#[handler(
    consumer = "shipping_1-a",
    max_attempts = ATTEMPTS,
    max_crashes = 2,
    backoff = Backoff::exponential(Duration::from_millis(250), Duration::from_mins(5)),
    timeout = Duration::from_hours(2),
)]
/// Documented.
pub(crate) async fn create_shipment(
    event: OrderPlaced,
    State(mailer): State<Mailer>,
    tx: &DatabaseTransaction,
    _: Context,
    payload: Payload<'_>,
) -> Result<(), HandlerError> {
    tokio::task::yield_now().await;
    let _ = (tx, payload.0);
    if event.order_id == 0 {
        return Err(HandlerError::reject(mailer.0));
    }
    Ok(())
}

/// Stands for a setting that is read at the start.
static TIMEOUT: AtomicU64 = AtomicU64::new(1);

fn timeout() -> Duration {
    Duration::from_secs(TIMEOUT.load(Ordering::Relaxed))
}

#[handler(consumer = "configured", timeout = timeout())]
async fn configured(_: OrderPlaced) -> Result<(), std::num::ParseIntError> {
    "1".parse::<u8>().map(drop)
}

#[handler(consumer = "tenants")]
async fn with_an_extractor(
    mut envelope: Envelope<OrderPlaced>,
    tenant: Tenant,
    mailer: State<Mailer>,
) -> anyhow::Result<()> {
    envelope.payload.order_id += 1;
    let _ = (tenant, mailer);
    Ok(())
}

type Answer = Result<(), HandlerError>;

#[handler(consumer = "alias")]
async fn returns_an_alias(event: outbox::Envelope<self::OrderPlaced>) -> Answer {
    drop(event);
    Ok(())
}

#[handler(consumer = "named")]
async fn takes_the_named_envelope(
    event: OrderPlacedEnvelope,
    tx: &sea_orm::DatabaseTransaction,
) -> Result<(), HandlerError> {
    let _: (Envelope<OrderPlaced>, _) = (event, tx);
    Ok(())
}

/// An event that only sounds like an envelope.
#[derive(Serialize, Deserialize, outbox::IntegrationEvent)]
#[event(subject = "post.sealed")]
pub(crate) struct SealedEnvelope;

#[handler(consumer = "named")]
async fn takes_an_event_called_envelope(event: SealedEnvelope) -> Result<(), HandlerError> {
    let _: SealedEnvelope = event;
    Ok(())
}

#[handler(consumer = "opaque")]
async fn returns_something(_: OrderPlaced) -> Result<(), impl Error + Send + Sync + 'static> {
    "1".parse::<u8>().map(drop)
}

#[handler(consumer = "raw")]
async fn r#match(event: OrderPlaced) -> Result<(), HandlerError> {
    // The names that the expansion uses are free.
    let (call, private, result) = (event.order_id, (), ());
    let _ = (call, private, result);
    Ok(())
}

#[handler(consumer = "call")]
async fn call(
    event: OrderPlaced,
    #[allow(unused)] tx: &DatabaseTransaction,
) -> Result<(), HandlerError> {
    let _ = event;
    Ok(())
}

#[handler(consumer = "batches")]
async fn takes_batches(
    events: Vec<OrderPlaced>,
    tx: &DatabaseTransaction,
) -> Result<(), HandlerError> {
    let _: (Vec<OrderPlaced>, _) = (events, tx);
    Ok(())
}

#[handler(consumer = "batches")]
async fn takes_enveloped(events: std::vec::Vec<Envelope<OrderPlaced>>) -> Result<(), HandlerError> {
    drop(events);
    Ok(())
}

#[handler(consumer = "batches")]
async fn takes_named(
    events: Vec<OrderPlacedEnvelope>,
    _: BatchContext,
) -> Result<(), HandlerError> {
    drop(events);
    Ok(())
}

/// Handlers in other modules, each as visible as its function.
mod stock {
    use outbox::{HandlerError, State, handler};

    use super::{OrderPlaced, SealedEnvelope};

    #[derive(Clone)]
    struct Private;

    #[allow(private_interfaces)]
    #[handler(consumer = "stock")]
    pub(super) async fn reserve(_: OrderPlaced, _: State<Private>) -> Result<(), HandlerError> {
        Ok(())
    }

    pub(super) mod returns {
        #[super::handler(consumer = "stock")]
        pub(in super::super) async fn release(
            _: super::SealedEnvelope,
        ) -> Result<(), super::HandlerError> {
            Ok(())
        }
    }
}

#[test]
fn a_list_takes_names_and_paths() {
    use stock::reserve;

    for consumer in [
        handlers![reserve, stock::returns::release],
        handlers![
            crate::handlers::stock::reserve,
            self::stock::returns::release,
        ],
    ] {
        assert_eq!(consumer.name(), "stock");
        let shown = format!("{consumer:?}");
        assert!(
            shown.contains("macros::handlers::stock::reserve"),
            "{shown}"
        );
        assert!(shown.contains("stock::returns::release"), "{shown}");
    }
    let others = handlers![takes_the_named_envelope, takes_an_event_called_envelope];
    assert_eq!(others.concurrency(8).name(), "named");
    assert!(format!("{:?}", handlers![r#match]).contains("handlers::match"));
}

#[test]
fn options_are_expressions() {
    let expected = HandlerOptions::new()
        .max_attempts(8)
        .max_crashes(2)
        .backoff(Backoff::exponential(
            Duration::from_millis(250),
            Duration::from_secs(300),
        ))
        .timeout(Duration::from_secs(7200));
    assert_eq!(options_of::<create_shipment>(), expected);
    assert_eq!(options_of::<takes_batches>(), HandlerOptions::new());
}

#[test]
fn options_may_come_from_a_setting() {
    TIMEOUT.store(7, Ordering::Relaxed);
    assert_eq!(options_of::<configured>().timeout, Duration::from_secs(7));
}

#[test]
fn the_signature_tells_batches_and_transactions() {
    fn signature<H: Handler>() -> (bool, bool) {
        (H::TAKES_BATCHES, H::TAKES_TRANSACTION)
    }
    assert_eq!(signature::<takes_batches>(), (true, true));
    assert_eq!(signature::<takes_enveloped>(), (true, false));
    assert_eq!(signature::<takes_named>(), (true, false));
    assert_eq!(signature::<configured>(), (false, false));
    assert_eq!(signature::<call>(), (false, true));
    // An argument with a lifetime may borrow the transaction.
    assert_eq!(signature::<create_shipment>(), (false, true));
}

#[tokio::test]
async fn the_function_stays_a_function() {
    configured(OrderPlaced { order_id: 1 }).await.unwrap();
    returns_something(OrderPlaced { order_id: 1 })
        .await
        .unwrap();

    let bus = Bus::new("shop", Database::connect("sqlite::memory:").await.unwrap());
    let tx = bus.begin().await.unwrap();
    let ship = async |order_id| {
        let (event, mailer) = (OrderPlaced { order_id }, State(Mailer("no such order")));
        create_shipment(event, mailer, &tx, Context::test(), Payload(b"{}")).await
    };
    ship(1).await.unwrap();
    assert_eq!(ship(0).await.unwrap_err().kind(), HandlerErrorKind::Reject);
}

#[tokio::test]
async fn a_start_without_the_state_of_an_argument_is_refused() {
    let bus = Bus::new("shop", Database::connect("sqlite::memory:").await.unwrap());
    bus.migrate().await.unwrap();
    let start = async |runtime: outbox::Runtime| {
        let started = runtime.consumer(handlers![with_an_extractor]).start();
        started.await.map(drop).map_err(|error| error.to_string())
    };
    let refused = start(bus.runtime().state(Mailer(""))).await.unwrap_err();
    for part in ["with_an_extractor", "handlers::Tenants", ".state(..)"] {
        assert!(refused.contains(part), "{refused}");
    }
    let complete = bus.runtime().state(Tenants).state(Mailer(""));
    assert_eq!(start(complete).await, Ok(()));
}

#[test]
fn a_handler_may_be_local_to_a_function() {
    #[derive(Serialize, Deserialize, outbox::IntegrationEvent)]
    #[event(subject = "a.local")]
    struct Local;

    #[handler(consumer = "local")]
    async fn local(_: Local) -> Result<(), HandlerError> {
        Ok(())
    }

    assert_eq!(handlers![local].name(), "local");
    let _ = (handlers![returns_an_alias], handlers![returns_something]);
}
