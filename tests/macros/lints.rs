//! The code of the documentation compiles without a warning under every lint that a crate may turn on.
//!
//! Without a test harness, since the compiler does not ask for documentation in tests.
#![deny(
    warnings,
    missing_docs,
    missing_debug_implementations,
    missing_copy_implementations
)]
#![deny(
    unreachable_pub,
    unused_qualifications,
    unused_results,
    single_use_lifetimes
)]
#![deny(
    trivial_casts,
    elided_lifetimes_in_paths,
    unused_lifetimes,
    clippy::pedantic
)]
#![allow(clippy::unused_async)]
#![no_implicit_prelude]

use ::outbox::{
    Backoff, Consumer, Context, HandlerError, IntegrationEvent, State, handler, handlers,
};
use ::sea_orm::DatabaseTransaction;
use ::serde::{Deserialize, Serialize};
use ::std::{prelude::rust_2024::*, string::String as Text, time::Duration};

/// An order was placed.
#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed", version = 2, key = order_id, upcast_from = OrderPlacedV1)]
pub struct OrderPlaced {
    /// Which.
    pub order_id: Text,
}

/// As it was before.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.placed", key = number())]
pub struct OrderPlacedV1 {
    /// Which.
    pub id: u32,
}

impl OrderPlacedV1 {
    fn number(self) -> u32 {
        self.id
    }
}

impl From<OrderPlacedV1> for OrderPlaced {
    fn from(older: OrderPlacedV1) -> Self {
        Self {
            order_id: ::std::format!("o-{}", older.id),
        }
    }
}

/// Any of two.
#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.changed", key = id)]
pub enum Changed {
    /// This.
    Set {
        /// Which.
        id: Text,
        /// What.
        item: Text,
    },
    /// That.
    Unset {
        /// Which.
        id: Text,
    },
}

/// State.
#[derive(Debug, Clone)]
pub struct Mailer {
    name: Text,
}

/// Handles an event.
///
/// # Errors
///
/// There is no order.
#[handler(consumer = "a", backoff = Backoff::fixed(Duration::ZERO), timeout = Duration::from_secs(30))]
pub async fn all_arguments(
    event: OrderPlaced,
    tx: &DatabaseTransaction,
    cx: Context,
    State(mailer): State<Mailer>,
) -> Result<(), HandlerError> {
    let _ = cx.publish(tx, &event).await?;
    drop(mailer.name);
    Ok(())
}

#[handler(consumer = "b")]
async fn batches(events: Vec<OrderPlacedEnvelope>) -> ::anyhow::Result<()> {
    drop(events);
    Ok(())
}

#[expect(
    dead_code,
    reason = "no list of handlers names it, which the compiler is to say"
)]
#[handler(consumer = "c")]
async fn never_mounted(_: OrderPlaced) -> ::anyhow::Result<()> {
    Ok(())
}

fn main() {
    let _: [Consumer; 2] = [handlers![all_arguments], handlers![batches]];
}
