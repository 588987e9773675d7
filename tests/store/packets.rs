//! Statements fit `max_allowed_packet` of MySQL and MariaDB.

use outbox::{Bus, HandlerError, IntegrationEvent, handler, handlers};
use outbox_tests::{Database, eventually, test_on};
use serde::{Deserialize, Serialize};

use super::support::*;
use crate::support::server::Server;

const PACKET: usize = 512 << 10;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.scans.made")]
struct ScanMade(String);

#[handler(consumer = "archiving")]
async fn archive(_: ScanMade) -> Result<(), HandlerError> {
    Ok(())
}

#[handler(consumer = "printing")]
async fn print(_: ScanMade) -> Result<(), HandlerError> {
    Err(HandlerError::reject("\u{1f5a8}".repeat(2000)))
}

async fn the_largest_accepted_event_is_delivered_and_can_die(kind: Database) {
    let (_server, db) =
        Server::start_with(kind, &[("max_allowed_packet", &PACKET.to_string())]).await;
    let bus = Bus::new("shop", store(&db).await);
    let runtime = bus
        .runtime()
        .consumer(handlers![archive])
        .consumer(handlers![print]);
    let running = runtime.start().await.expect("start");
    let tx = bus.begin().await.expect("begin");
    let mut size = PACKET;
    while bus.publish(&tx, &ScanMade("x".repeat(size))).await.is_err() {
        size -= 1000;
    }
    assert!(size > PACKET * 9 / 10, "{size}");
    tx.commit().await.expect("commit");
    let done =
        "SELECT (SELECT COUNT(*) FROM outbox_inbox) + (SELECT COUNT(*) FROM outbox_dead_letter)";
    eventually("an effect and a dead letter", MINUTE, async || {
        number(&db.connection, done).await == 2
    })
    .await;
    running.stop().await.expect("stop");
}

test_on!(the_largest_accepted_event_is_delivered_and_can_die: mariadb, mysql);
