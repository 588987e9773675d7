//! The list of blocked messages does not search the queue once per message.

use outbox::{
    Bus, SeaOrm,
    admin::{MessageFilter, MessageState},
};
use outbox_core::store::RuntimeStore;
use outbox_tests::{Database, MySql, MySqlConfig, TestDatabase, test_on};

use super::{fill, pages_read};
use crate::{
    nats::spec,
    store::support::{migrated, run},
};

/// The pages that the list reads if ten keys have `messages` together.
async fn pages_to_list(db: &TestDatabase, messages: u32) -> i64 {
    let store = SeaOrm::builder(db.connection.clone()).build();
    let bus = Bus::new("shop", migrated(store.expect("a store")).await);
    let (store, spec) = (bus.store(), spec("c", &["shop.a"]));
    let subscription = store.subscribe(&store.broker(), &spec).await;
    drop(subscription.expect("subscribe"));
    fill(db, messages).await;
    let block = "UPDATE outbox_queue_claim SET state = 'blocked', chain = 1 + chain % 10 WHERE chain > 10";
    run(&db.connection, block).await;

    let before = pages_read(db.kind, &db.connection).await;
    let (admin, filter) = (bus.admin(), MessageFilter::default());
    let listed = admin.messages(MessageState::Blocked, &filter).await;
    assert!(!listed.expect("the list").is_empty());
    pages_read(db.kind, &db.connection).await - before
}

async fn four_times_the_blocked_messages_cost_about_four_times_the_pages(kind: Database) {
    // InnoDB would count the pages of other tests on the shared server.
    let mysql = MySql::start_with(kind, MySqlConfig::default()).await;
    let small = TestDatabase::on(kind, mysql.server().create_database().await).await;
    let large = TestDatabase::on(kind, mysql.server().create_database().await).await;
    let few = pages_to_list(&small, 500).await;
    let many = pages_to_list(&large, 2000).await;
    assert!(many < 6 * few, "{few} pages, then {many}");
}

test_on!(four_times_the_blocked_messages_cost_about_four_times_the_pages: mariadb, mysql);
