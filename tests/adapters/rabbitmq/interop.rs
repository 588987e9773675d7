//! A client in Python, with pika, reads what we publish and publishes what we handle.

use std::{path::Path, process::Stdio};

use outbox::{Envelope, HandlerError, Json, PublishOptions, handler, handlers};
use outbox_core::broker::SourceBroker;
use outbox_tests::{eventually, program, shared_rabbitmq};
use sea_orm::DatabaseTransaction;

use super::support::*;

#[handler(consumer = "import", subject = "legacy.>")]
async fn import(
    message: Envelope<Json<i64>>,
    tx: &DatabaseTransaction,
) -> Result<(), HandlerError> {
    if message.payload.0 == 100 {
        let headers: Vec<_> = message
            .headers
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let expected = "content-type=application/json at=2026-01-02T03:04:05Z bytes=a%FF count=-7 flag=true \
                        list=1 list=two nested.level=3 price=-12.5 text=a%0Ab";
        if headers.join(" ") != expected {
            return Err(HandlerError::reject(headers.join(" ")));
        }
    }
    mail(tx, message.payload.0).await
}

#[tokio::test]
async fn pika_reads_and_writes_our_messages() {
    let (broker, exchange) = exchange().await;
    broker
        .declare(&spec("python.orders", &[PLACED]))
        .await
        .unwrap();
    let shop = Service::new("shop", &broker).await;
    let running = [
        shop.start(mails()).await,
        shop.start(handlers![import]).await,
    ];
    let tx = shop.bus.begin().await.unwrap();
    let options = PublishOptions::new().header("tenant", "acme 🦀");
    shop.bus
        .publish_with(&tx, &order(1), options)
        .await
        .unwrap();
    tx.commit().await.unwrap();

    let output = tokio::process::Command::new("python3")
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("interop/rabbitmq.py"))
        .args([shared_rabbitmq().await.url(), exchange])
        .env("PYTHONPATH", program("python", ""))
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
        .expect("start python3");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), "read 1");

    let dead = eventually("a dead letter", SOON, async || {
        shop.dead_letters().await.pop()
    })
    .await;
    assert_eq!(dead.subject, "legacy.anonymous", "{dead:?}");
    shop.await_mails([1, 100, 101, 102, 4711, 4712, 4713]).await;
    assert_eq!(shop.dead_letters().await.len(), 1);
    for running in running {
        running.stop().await.unwrap();
    }
}
