//! The list of blocked messages does not search the queue once per message.

use outbox::{
    Bus, HandlerError, IntegrationEvent,
    admin::{MessageFilter, MessageState},
    handler, handlers,
};
use outbox_tests::{Database, MySql, MySqlConfig, TestDatabase, eventually, test_on};
use serde::{Deserialize, Serialize};

use super::pages_read;
use crate::{store::support::number, support::shop::DEADLINE};

const KEYS: i64 = 10;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.posted", key = account)]
struct Posted {
    account: i64,
}

#[handler(consumer = "ledger")]
async fn refuse(_: Posted) -> Result<(), HandlerError> {
    Err(HandlerError::reject("the account is closed"))
}

/// The pages that the list reads if each key's first message is dead, and `blocked` messages wait.
async fn pages_to_list(db: &TestDatabase, blocked: i64) -> i64 {
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let consumer = handlers![refuse].ordered().tolerate_failures();
    let running = bus.runtime().consumer(consumer).start().await.unwrap();
    let events = Vec::from_iter((0..KEYS + blocked).map(|n| Posted { account: n % KEYS }));
    let tx = bus.begin().await.unwrap();
    bus.publish_all(&tx, &events).await.unwrap();
    tx.commit().await.unwrap();
    let count = "SELECT COUNT(*) FROM outbox_queue_claim WHERE state = 'blocked'";
    eventually("the blocked messages", DEADLINE, async || {
        (number(&db.connection, count).await >= blocked).then_some(())
    })
    .await;
    running.stop().await.unwrap();

    let before = pages_read(db.kind, &db.connection).await;
    let (admin, filter) = (bus.admin(), MessageFilter::default());
    let listed = admin.messages(MessageState::Blocked, &filter).await;
    assert_eq!(listed.unwrap().len(), 100);
    pages_read(db.kind, &db.connection).await - before
}

async fn a_blocked_message_costs_its_list_a_few_pages(kind: Database) {
    // InnoDB would count the pages of other tests on the shared server.
    let mysql = MySql::start_with(kind, MySqlConfig::default()).await;
    let db = TestDatabase::on(kind, mysql.server().create_database().await).await;
    let blocked = 2000;
    let pages = pages_to_list(&db, blocked).await;
    // Background work adds some pages. A search of its key's 200 messages for each would add hundreds.
    assert!(pages < 20 * blocked, "{pages} pages");
}

test_on!(a_blocked_message_costs_its_list_a_few_pages: mariadb, mysql);
