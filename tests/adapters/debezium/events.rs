//! Events that use each part of an envelope. They are the same in each run, so that their records are the same.

use std::sync::{Arc, Mutex};

use outbox::{
    Bus, Context, Envelope, HandlerError, IntegrationEvent, PublishOptions, State, TraceContext,
    codec::Prost, handler, handlers, relay::Relay,
};
use outbox_tests::{TestDatabase, eventually};
use prost::Message;
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, Statement};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::DEADLINE;

pub(super) const COUNT: usize = 5;
pub(super) const KEY: &str = "Zoë \"&\" 100%41";
pub(super) const SOURCE: &str = "https://shop.example/front desk";

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.carts.closed")]
struct CartClosed;

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.invoices.sent", key = customer)]
struct InvoiceSent {
    customer: Option<String>,
}

#[derive(Message, IntegrationEvent)]
#[event(subject = "shop.scans.{station}", version = 2, codec = Prost)]
struct Scan {
    #[prost(string, tag = "1")]
    station: String,
    #[prost(bytes, tag = "2")]
    image: Vec<u8>,
}

/// Its payload has no bytes.
#[derive(Message, IntegrationEvent)]
#[event(subject = "shop.doors.opened", codec = Prost)]
struct DoorOpened {}

pub(super) const SUBJECTS: [&str; 3] = [
    "shop.invoices.sent",
    "shop.scans.north",
    "shop.doors.opened",
];

fn with_id(number: u128) -> PublishOptions {
    PublishOptions::new().id(Uuid::from_u128(
        0x0194_0000_0000_7000_8000_0000_0000_0000 + number,
    ))
}

#[handler(consumer = "invoices")]
async fn send_invoice(
    _: CartClosed,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let event = InvoiceSent { customer: None };
    cx.publish_with(tx, &event, with_id(1)).await?;
    Ok(())
}

/// Creates the tables, and leaves one event in the outbox: one with a cause, and with a source that is not the service's name.
pub(super) async fn publish_first(db: &TestDatabase) {
    let bus = Bus::builder("shop", db.connection.clone())
        .source(SOURCE)
        .build();
    bus.migrate().await.unwrap();
    let fixed_time = "CREATE FUNCTION fixed_time() RETURNS trigger LANGUAGE plpgsql \
                      AS $$ BEGIN NEW.occurred_at = '2026-01-02T03:04:05.678901Z'; RETURN NEW; END $$; \
                      CREATE TRIGGER fixed_time BEFORE INSERT ON outbox_event FOR EACH ROW EXECUTE FUNCTION fixed_time()";
    db.connection.execute_unprepared(fixed_time).await.unwrap();
    let tx = bus.begin().await.unwrap();
    bus.publish_with(&tx, &CartClosed, with_id(0))
        .await
        .unwrap();
    tx.commit().await.unwrap();
    let relay = Relay::new(bus.clone(), bus.broker());
    relay.dispatch_batch().await.unwrap();
    let runtime = bus.runtime().without_relay();
    let running = runtime
        .consumer(handlers![send_invoice])
        .start()
        .await
        .unwrap();
    let sql = "SELECT 1 FROM outbox_event WHERE subject = 'shop.invoices.sent'";
    eventually("the handler's event", DEADLINE, async || {
        let statement = Statement::from_string(DbBackend::Postgres, sql);
        db.connection.query_one_raw(statement).await.unwrap()
    })
    .await;
    running.stop().await.unwrap();
}

pub(super) async fn publish_others(bus: &Bus) {
    let invoice = |customer: Option<&str>| InvoiceSent {
        customer: customer.map(str::to_owned),
    };
    let trace = TraceContext::new(
        Some("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".to_owned()),
        Some("a=1, b=%41".to_owned()),
    );
    let everything = with_id(3)
        .correlation_id("cart 7 ä")
        .trace(trace)
        .header("tenant", "Zoë: \"%41\" \\")
        .header("tenant", "second")
        .header("empty", "")
        // Debezium has a header of this name.
        .header("id", "mine");
    let scan = Scan {
        station: "north".to_owned(),
        image: vec![0, b'\n', 0x80, 0xff],
    };
    let tx = bus.begin().await.unwrap();
    bus.publish_with(&tx, &invoice(None), with_id(2))
        .await
        .unwrap();
    bus.publish_with(&tx, &invoice(Some(KEY)), everything)
        .await
        .unwrap();
    bus.publish_with(&tx, &scan, with_id(4)).await.unwrap();
    bus.publish_with(&tx, &DoorOpened {}, with_id(5))
        .await
        .unwrap();
    tx.commit().await.unwrap();
}

/// The envelope of each call of a handler, with the event as text.
#[derive(Debug, Clone, Default)]
pub(super) struct Calls(pub(super) Arc<Mutex<Vec<Envelope<String>>>>);

impl Calls {
    fn add(&self, message: Envelope<impl std::fmt::Debug>) -> Result<(), HandlerError> {
        let message = message.map(|event| format!("{event:?}"));
        self.0.lock().unwrap().push(message);
        Ok(())
    }
}

#[handler(consumer = "audit")]
async fn invoice_sent(
    message: Envelope<InvoiceSent>,
    calls: State<Calls>,
) -> Result<(), HandlerError> {
    calls.add(message)
}

#[handler(consumer = "audit")]
async fn scanned(message: Envelope<Scan>, calls: State<Calls>) -> Result<(), HandlerError> {
    calls.add(message)
}

#[handler(consumer = "audit")]
async fn door_opened(
    message: Envelope<DoorOpened>,
    calls: State<Calls>,
) -> Result<(), HandlerError> {
    calls.add(message)
}

pub(super) fn audit() -> outbox::Consumer {
    handlers![invoice_sent, scanned, door_opened]
}
