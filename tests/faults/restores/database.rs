//! The consumer's database returns to an earlier state, by a failover or a restore.

use std::{collections::BTreeSet, time::Duration};

use outbox_tests::{Database, PgBouncer, ReplicatedPostgres, TestDatabase, test_on};
use sea_orm::{ConnectionTrait, Statement, TransactionTrait};
use tokio_util::sync::CancellationToken;
use url::Url;

use super::support::{
    KEYS, Mode, Publisher, assert_shipped_once, await_no_error, await_notice, delete_durable,
    in_both_modes, pass_two_watches, start,
};
use crate::support::shop::{Shop, await_count, numbers};

/// A shop whose effects remember their order.
async fn open(url: &str) -> Shop {
    let shop = Shop::open(TestDatabase::on(Database::Postgres, url.to_owned()).await).await;
    let add = "ALTER TABLE effects ADD COLUMN id BIGSERIAL";
    shop.db.connection.execute_unprepared(add).await.unwrap();
    shop
}

async fn assert_order_of_keys(shop: &Shop, mode: Mode) {
    if mode == Mode::Ordered {
        for key in 0..KEYS {
            let sql =
                format!("SELECT number FROM effects WHERE number % {KEYS} = {key} ORDER BY id");
            let effects = numbers(&shop.db.connection, &sql).await;
            assert!(effects.is_sorted(), "key {key}: {effects:?}");
        }
    }
}

async fn await_further_effects(shop: &Shop, further: i64) {
    let count = async || {
        let effects = shop.try_effects().await;
        effects.map_or(0, |effects| effects.len() as i64)
    };
    await_count("further effects", count().await + further, count).await;
}

/// Orders are placed before, during and after the failover. The standby lacks at least 20 effects.
async fn fail_over_under_traffic(server: &mut ReplicatedPostgres, url: &str, mode: Mode) {
    let shop = open(url).await;
    let web = Publisher::open("web").await;
    let relay = web.start(&shop.nats).await;
    let consumer = start(&shop, mode).await;
    let enough = CancellationToken::new();
    let placing = async {
        let mut last = 0;
        while !enough.is_cancelled() {
            last += 1;
            web.order(last).await;
            tokio::time::sleep(Duration::from_millis(80)).await;
        }
        last
    };
    let failing = async {
        await_further_effects(&shop, 10).await;
        server.stop_replication().await;
        await_further_effects(&shop, 20).await;
        server.fail_over().await;
        await_further_effects(&shop, 20).await;
        enough.cancel();
    };
    let (last, ()) = tokio::join!(Box::pin(placing), Box::pin(failing));
    assert_shipped_once(&shop, last).await;
    assert_order_of_keys(&shop, mode).await;
    await_notice(&consumer).await;
    await_no_error(&shop.bus, &shop.nats).await;
    consumer.stop().await.unwrap();
    relay.stop().await.unwrap();
}

async fn effects_that_a_failover_loses_come_back(mode: Mode) {
    let mut server = ReplicatedPostgres::start().await;
    let url = server.url().to_owned();
    Box::pin(fail_over_under_traffic(&mut server, &url, mode)).await;
}

in_both_modes!(effects_that_a_failover_loses_come_back);

/// The pooler keeps the idle connections of its clients open, so they do not show the failover.
async fn effects_that_a_failover_loses_come_back_behind_pgbouncer(mode: Mode) {
    let mut server = ReplicatedPostgres::start().await;
    let direct = Url::parse(server.url()).unwrap();
    let settings = "pool_mode = transaction\nmax_prepared_statements = 200\nserver_login_retry = 1";
    let pooler = PgBouncer::start_with(direct.port().unwrap(), settings).await;
    let url = pooler.server().database_url(&direct.path()[1..]);
    Box::pin(fail_over_under_traffic(&mut server, &url, mode)).await;
}

in_both_modes!(effects_that_a_failover_loses_come_back_behind_pgbouncer);

/// Only the broker has the orders 11 to 20 afterwards, and only the publisher has the orders 21 to 30.
async fn broker_and_database_can_lose_their_last_writes_together(mode: Mode) {
    let mut server = ReplicatedPostgres::start().await;
    let shop = open(server.url()).await;
    let web = Publisher::open("web").await;
    let relay = web.start(&shop.nats).await;
    let consumer = start(&shop, mode).await;
    web.publish(1..=10).await;
    assert_shipped_once(&shop, 10).await;
    server.stop_replication().await;
    let saved = web.publish(11..=20).await;
    assert_shipped_once(&shop, 20).await;
    shop.nats.await_written(&saved.to_string()).await;
    shop.nats.freeze();
    shop.nats.save();
    shop.nats.thaw();
    web.publish(21..=30).await;
    assert_shipped_once(&shop, 30).await;

    shop.nats.kill();
    server.fail_over().await;
    shop.nats.lose_since_saved().await;
    web.publish(31..=35).await;
    assert_shipped_once(&shop, 35).await;
    assert_order_of_keys(&shop, mode).await;
    await_no_error(&shop.bus, &shop.nats).await;
    consumer.stop().await.unwrap();
    relay.stop().await.unwrap();
}

in_both_modes!(broker_and_database_can_lose_their_last_writes_together);

/// A copy of the rows of all tables in MySQL. The server keeps its identity and its start time when they return.
struct Backup {
    tables: Vec<Table>,
}

struct Table {
    name: String,
    /// The columns that are not generated.
    columns: String,
}

impl Backup {
    /// The consumer must be idle, because the tables are copied one by one.
    async fn take(shop: &Shop) -> Self {
        let db = &shop.db.connection;
        let sql = "SELECT CAST(table_name AS CHAR), CAST(GROUP_CONCAT('`', column_name, '`') AS CHAR) \
                   FROM information_schema.columns \
                   WHERE table_schema = DATABASE() AND extra NOT LIKE '%STORED GENERATED%' GROUP BY table_name";
        let rows = db.query_all_raw(Statement::from_string(db.get_database_backend(), sql));
        let mut tables = Vec::new();
        for row in rows.await.unwrap() {
            let name: String = row.try_get_by_index(0).unwrap();
            let columns: String = row.try_get_by_index(1).unwrap();
            let copy = format!("CREATE TABLE backup_{name} AS SELECT {columns} FROM {name}");
            db.execute_unprepared(&copy).await.unwrap();
            tables.push(Table { name, columns });
        }
        Self { tables }
    }

    async fn restore(&self, shop: &Shop) {
        let tx = shop.db.connection.begin().await.unwrap();
        for Table { name, columns } in &self.tables {
            for sql in [
                format!("DELETE FROM {name}"),
                format!("INSERT INTO {name} ({columns}) SELECT {columns} FROM backup_{name}"),
            ] {
                tx.execute_unprepared(&sql).await.unwrap();
            }
        }
        tx.commit().await.unwrap();
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BackupOf {
    StoppedService,
    RunningService,
}

/// Ships 30 orders, stops the processes, and restores a backup that has 10 effects.
async fn restored_shop(kind: Database, backup_of: BackupOf) -> Shop {
    let shop = Shop::open(kind.fresh().await).await;
    let web = Publisher::open("web").await;
    let relay = web.start(&shop.nats).await;
    let mut consumer = start(&shop, Mode::Plain).await;
    web.publish(1..=10).await;
    assert_shipped_once(&shop, 10).await;
    shop.await_empty("outbox_event").await;
    let backup;
    if backup_of == BackupOf::StoppedService {
        consumer.stop().await.unwrap();
        backup = Backup::take(&shop).await;
        consumer = start(&shop, Mode::Plain).await;
    } else {
        pass_two_watches().await;
        backup = Backup::take(&shop).await;
    }
    web.publish(11..=30).await;
    assert_shipped_once(&shop, 30).await;
    shop.await_empty("outbox_event").await;
    consumer.stop().await.unwrap();
    relay.stop().await.unwrap();
    backup.restore(&shop).await;
    assert_eq!(shop.count("effects").await, 10);
    shop
}

async fn ship_after_a_restore(kind: Database, backup_of: BackupOf) {
    let shop = Box::pin(restored_shop(kind, backup_of)).await;
    let consumer = start(&shop, Mode::Plain).await;
    assert_shipped_once(&shop, 30).await;
    await_notice(&consumer).await;
    await_no_error(&shop.bus, &shop.nats).await;
    consumer.stop().await.unwrap();
}

async fn effects_that_a_restore_loses_come_back(kind: Database) {
    ship_after_a_restore(kind, BackupOf::StoppedService).await;
}

test_on!(effects_that_a_restore_loses_come_back: mariadb, mysql);

/// The backup has a fresh heartbeat, so its process seems to be alive after the restore.
async fn a_restore_seconds_after_its_backup_loses_no_effect(kind: Database) {
    ship_after_a_restore(kind, BackupOf::RunningService).await;
}

test_on!(a_restore_seconds_after_its_backup_loses_no_effect: mariadb, mysql);

/// The next service can then drop the copies.
async fn a_handler_that_runs_again_publishes_the_same_ids(kind: Database) {
    let shop = Box::pin(restored_shop(kind, BackupOf::StoppedService)).await;
    // The restore has returned the position, so the new durable delivers the last 20 orders.
    delete_durable(&shop).await;
    let consumer = start(&shop, Mode::Plain).await;
    assert_shipped_once(&shop, 30).await;
    shop.await_empty("outbox_event").await;
    consumer.stop().await.unwrap();
    let mut shipments = shop.stream().await;
    shipments.retain(|message| message.subject == "shop.orders.shipped");
    let ids: BTreeSet<_> = shipments.iter().map(|it| it.header("ce-id")).collect();
    let payloads: BTreeSet<_> = shipments.iter().map(|it| &it.payload).collect();
    assert_eq!(payloads.len(), 30);
    assert_eq!(ids.len(), 30, "one id per shipment");
}

test_on!(a_handler_that_runs_again_publishes_the_same_ids: mariadb, mysql);
