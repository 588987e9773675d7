//! No message of another program stops a queue, or disappears.

use std::{path::Path, process::Stdio};

use outbox::{HandlerError, Json, handler, handlers};
use outbox_tests::{Database, eventually, program, shared_rabbitmq};
use sea_orm::DatabaseTransaction;

use super::support::*;

#[handler(consumer = "import", subject = "legacy.>")]
async fn import(Json(number): Json<i64>, tx: &DatabaseTransaction) -> Result<(), HandlerError> {
    mail(tx, number).await
}

/// lapin cannot send these messages.
async fn publish_with_pika(exchange: &str, scene: &str) {
    let output = tokio::process::Command::new("python3")
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("interop/rabbitmq_hostile.py"))
        .args([&shared_rabbitmq().await.url(), exchange, scene])
        .env("PYTHONPATH", program("python", ""))
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = output.await.expect("start python3");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
}

async fn await_dead_letters(shop: &Service, count: usize) {
    eventually("the dead letters", SOON, async || {
        let letters = shop.dead_letters().await;
        let is_complete = letters.len() == count;
        is_complete.then_some(()).ok_or(format!("{letters:?}"))
    })
    .await;
}

#[tokio::test]
async fn bytes_that_are_no_text_and_huge_headers_do_not_stop_the_queue() {
    let (broker, exchange) = exchange().await;
    // Its columns are the smallest.
    let shop = Service::on(Database::MariaDb, "shop", &broker).await;
    let consumer = handlers![import]
        .ordered()
        .on_dead_event(outbox::DeadKeyPolicy::Skip);
    let running = shop.start(consumer).await;
    publish_with_pika(&exchange, "unreadable").await;
    shop.await_mails(1..=7).await;
    await_dead_letters(&shop, 3).await;
    running.stop().await.unwrap();
}

/// A shovel sends to a queue in this way.
#[tokio::test]
async fn a_message_that_passes_by_the_subjects_is_a_dead_letter() {
    let (broker, exchange) = exchange().await;
    let shop = Service::new("shop", &broker).await;
    let running = shop.start(handlers![import]).await;
    publish_with_pika(&exchange, "misrouted").await;
    shop.await_mails([1]).await;
    await_dead_letters(&shop, 2).await;
    running.stop().await.unwrap();
}
