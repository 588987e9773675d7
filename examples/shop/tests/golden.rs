//! Events that were stored before a change can still be read. The examples are in `tests/golden`.

use std::panic::catch_unwind;

use outbox::{IntegrationEvent, testing::golden};
use serde::{Deserialize, Serialize};
use shop::events::{OrderConfirmed, StockReserved};

#[test]
fn stored_events_can_be_read() {
    golden(&OrderConfirmed {
        order_id: 7,
        item: "kettle".to_owned(),
        quantity: 2,
    });
    golden(&StockReserved {
        order_id: 7,
        cents: 4990,
    });
}

/// A careless change of `StockReserved`.
#[derive(Default, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.stock.reserved")]
struct WithoutField {
    order_id: i64,
}

/// Another one.
#[derive(Default, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.stock.reserved")]
struct WithNewField {
    order_id: i64,
    cents: i64,
    currency: String,
}

#[test]
fn a_change_that_breaks_readers_is_found() {
    // It would accept the careless changes.
    if std::env::var_os("OUTBOX_ACCEPT").is_some() {
        return;
    }
    let problem = |test: fn()| {
        *catch_unwind(test)
            .unwrap_err()
            .downcast::<String>()
            .unwrap()
    };
    let gone = problem(|| golden(&WithoutField::default()));
    assert!(
        gone.contains("field `cents`, is gone") && gone.contains("OUTBOX_ACCEPT=1"),
        "{gone}"
    );
    let unreadable = problem(|| golden(&WithNewField::default()));
    assert!(
        unreadable.contains("cannot read") && unreadable.contains("currency"),
        "{unreadable}"
    );
}
