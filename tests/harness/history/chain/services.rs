//! The events, the handlers and the builds of the chain's services.

use outbox::{Consumer, Context, HandlerError, IntegrationEvent, handler, handlers};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};

pub(super) const STREAM: &str = "CHAIN";

/// The key of an order is the remainder of its number.
pub(super) const KEYS: i64 = 5;

/// The tables of each service. The column `id` has the order of the effects.
pub(super) const TABLES: &str = "CREATE TABLE orders (number BIGINT PRIMARY KEY); \
    CREATE TABLE effects (id BIGSERIAL PRIMARY KEY, kind TEXT NOT NULL, number BIGINT NOT NULL)";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Service {
    Orders,
    Warehouse,
    Delivery,
}

impl Service {
    pub(super) const ALL: [Self; 3] = [Self::Orders, Self::Warehouse, Self::Delivery];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Orders => "orders",
            Self::Warehouse => "warehouse",
            Self::Delivery => "delivery",
        }
    }
}

/// What a process runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Build {
    /// Places orders, and relays them.
    Placing,
    /// Only relays the orders.
    Relaying,
    /// The first build of the warehouse. It declares no move.
    Warehouse,
    /// One handler of the ordered consumer has moved to a new consumer.
    PackMoved,
    /// The only handler of the plain consumer has moved to a new consumer.
    BillMoved,
    Delivery,
}

impl Build {
    pub(super) const fn service(self) -> Service {
        match self {
            Self::Placing | Self::Relaying => Service::Orders,
            Self::Warehouse | Self::PackMoved | Self::BillMoved => Service::Warehouse,
            Self::Delivery => Service::Delivery,
        }
    }

    pub(super) fn consumers(self) -> Vec<Consumer> {
        match self {
            Self::Placing | Self::Relaying => Vec::new(),
            Self::Warehouse => vec![handlers![pack, unpack].ordered(), handlers![bill]],
            Self::PackMoved => vec![
                handlers![unpack].ordered(),
                handlers![pack]
                    .ordered()
                    .named("parcels")
                    .moved_from("packing"),
                handlers![bill],
            ],
            Self::BillMoved => vec![
                handlers![pack, unpack].ordered(),
                handlers![bill].named("invoices").moved_from("billing"),
            ],
            Self::Delivery => vec![handlers![deliver, book].ordered()],
        }
    }

    /// The names of the consumers that have the effects in this build.
    pub(super) const fn working_consumers(self) -> &'static [&'static str] {
        match self {
            Self::Placing | Self::Relaying => &[],
            Self::Warehouse => &["packing", "billing"],
            Self::PackMoved => &["parcels", "billing"],
            Self::BillMoved => &["packing", "invoices"],
            Self::Delivery => &["tracking"],
        }
    }

    /// The consumers that share an inbox once this build has run.
    pub(super) const fn sharing_consumers(self) -> &'static [&'static str] {
        match self {
            Self::PackMoved => &["packing", "parcels"],
            Self::BillMoved => &["billing", "invoices"],
            _ => &[],
        }
    }
}

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "chain.placed", key = customer)]
pub(super) struct Placed {
    pub(super) number: i64,
    pub(super) customer: i64,
}

/// No service publishes this event. Its handler keeps the consumer `packing` in each build.
#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "chain.returned", key = number)]
struct Returned {
    number: i64,
}

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "chain.packed", key = customer)]
struct Packed {
    number: i64,
    customer: i64,
}

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "chain.billed")]
struct Billed {
    number: i64,
}

async fn record(tx: &DatabaseTransaction, kind: &str, number: i64) -> Result<(), HandlerError> {
    let insert = format!("INSERT INTO effects (kind, number) VALUES ('{kind}', {number})");
    tx.execute_unprepared(&insert).await?;
    Ok(())
}

#[handler(consumer = "packing")]
async fn pack(order: Placed, tx: &DatabaseTransaction, cx: Context) -> Result<(), HandlerError> {
    let Placed { number, customer } = order;
    record(tx, "packed", number).await?;
    cx.publish(tx, &Packed { number, customer }).await?;
    Ok(())
}

#[handler(consumer = "packing")]
async fn unpack(parcel: Returned, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    record(tx, "unpacked", parcel.number).await
}

#[handler(consumer = "billing")]
async fn bill(order: Placed, tx: &DatabaseTransaction, cx: Context) -> Result<(), HandlerError> {
    let number = order.number;
    record(tx, "billed", number).await?;
    cx.publish(tx, &Billed { number }).await?;
    Ok(())
}

#[handler(consumer = "tracking")]
async fn deliver(parcel: Packed, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    record(tx, "delivered", parcel.number).await
}

#[handler(consumer = "tracking")]
async fn book(invoice: Billed, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    record(tx, "booked", invoice.number).await
}
