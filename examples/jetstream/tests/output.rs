//! Runs the example on real servers, and compares what it prints.

use std::time::Duration;

use outbox_tests::{Child, Database, NatsServer};

const OUTPUT: &str = r#"1. A lamp is ordered. Its event goes through JetStream to the handler.
   delivery 1 of the lamp
   order 1 is shipped

2. A piano is ordered. The handler rejects it, so it becomes a dead letter.
   delivery 1 of the piano
   dead letter consumer:1: the handler rejected the message: the item is too heavy

3. The stream OUTBOX_DLQ_shop has a copy, which any NATS client can read.
   outbox-reason: rejected
   outbox-error: the handler rejected the message: the item is too heavy
   outbox-deliveries: 1
   {"order_id":2,"item":"piano"}

4. The warehouse buys a crane, and the dead letter is replayed.
   delivery 1 of the piano
   order 2 is shipped

orders: 2, shipments: 2, copies in the DLQ: 0"#;

#[tokio::test]
async fn the_jetstream_example_replays_its_dead_letter_and_ends() {
    let db = Database::Postgres.fresh().await;
    let server = NatsServer::start().await;
    let servers = [
        ("DATABASE_URL", db.url.as_str()),
        ("NATS_URL", server.nats().url()),
    ];
    let example = Child::spawn(env!("CARGO_BIN_EXE_jetstream"), &[], &servers);
    let status = example.exit(Duration::from_mins(2)).await;
    assert!(status.success(), "{}", example.printed());
    assert_eq!(example.lines().join("\n"), OUTPUT);
}
