//! Each call to a provider has its own idempotency key, which stays the same in each attempt.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use outbox::{
    BatchContext, Bus, Consumer, Context, Envelope, HandlerError, IntegrationEvent, State, handler,
    handlers,
};
use outbox_tests::{Database, TestDatabase, eventually};
use sea_orm::DatabaseTransaction;
use serde::{Deserialize, Serialize};

use crate::support::shop::{DEADLINE, Running, numbers};

const MAILS: u32 = 20;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.mails.send")]
struct Mail {
    number: u32,
}

/// A provider that ignores a call with a known key.
#[derive(Clone, Default)]
struct Provider(Arc<Mutex<BTreeMap<String, u32>>>);

impl Provider {
    fn send(&self, key: String, number: u32) {
        self.0.lock().unwrap().entry(key).or_insert(number);
    }

    fn sent(&self) -> Vec<u32> {
        let mut sent: Vec<u32> = self.0.lock().unwrap().values().copied().collect();
        sent.sort_unstable();
        sent
    }
}

/// Publishes the mails, and runs `consumer` until the query `done` counts at least `rows`.
async fn sent_by(consumer: Consumer, done: &str, rows: u32) -> Vec<u32> {
    let db: TestDatabase = Database::Sqlite.fresh().await;
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let tx = bus.begin().await.unwrap();
    for number in 0..MAILS {
        bus.publish(&tx, &Mail { number }).await.unwrap();
    }
    tx.commit().await.unwrap();
    let provider = Provider::default();
    let running = Running::start(bus.runtime().state(provider.clone()).consumer(consumer));
    let count = format!("SELECT COUNT(*) AS number FROM {done}");
    eventually(done, DEADLINE, async || {
        numbers(&db.connection, &count).await[0] >= rows.into()
    })
    .await;
    running.stop().await;
    provider.sent()
}

#[tokio::test]
async fn each_message_of_a_group_has_its_own_idempotency_key() {
    #[handler(consumer = "mails")]
    async fn in_batches(
        mails: Vec<Envelope<Mail>>,
        provider: State<Provider>,
        cx: BatchContext,
    ) -> Result<(), HandlerError> {
        for mail in &mails {
            let cx = cx.for_message(mail);
            provider.send(cx.idempotency_key(), mail.payload.number);
        }
        Ok(())
    }
    #[handler(consumer = "mails")]
    async fn shared(
        mail: Mail,
        _: &DatabaseTransaction,
        provider: State<Provider>,
        cx: Context,
    ) -> Result<(), HandlerError> {
        provider.send(cx.idempotency_key(), mail.number);
        Ok(())
    }
    for consumer in [
        handlers![in_batches],
        handlers![shared].messages_per_transaction(8),
    ] {
        let sent = sent_by(consumer, "outbox_inbox", MAILS).await;
        assert_eq!(sent, Vec::from_iter(0..MAILS));
    }
}

#[tokio::test]
async fn each_call_of_a_handler_has_its_own_idempotency_key() {
    #[handler(consumer = "mails")]
    async fn send(mail: Mail, provider: State<Provider>, cx: Context) -> Result<(), HandlerError> {
        provider.send(cx.idempotency_key(), mail.number);
        provider.send(cx.idempotency_key_for("buyer"), MAILS + mail.number);
        if mail.number == 0 && cx.attempt() == 1 {
            return Err(HandlerError::retry("the provider's answer is lost"));
        }
        provider.send(cx.idempotency_key_for("seller"), 2 * MAILS + mail.number);
        Ok(())
    }
    let sent = sent_by(handlers![send], "outbox_inbox", MAILS).await;
    assert_eq!(sent, Vec::from_iter(0..3 * MAILS));
}
