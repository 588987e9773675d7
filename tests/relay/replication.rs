//! A relay that receives new events by PostgreSQL's logical replication.

use std::{
    error::Error,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use outbox::{Bus, SeaOrm, error::StoreErrorKind};
use outbox_tests::sentences;
use outbox_tests::{Database, Log, Postgres, PostgresConfig, TestDatabase, connect, eventually};
use sea_orm::{ConnectionTrait, DbBackend, Statement, TransactionTrait};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::filter::LevelFilter;

use crate::support::shop::{DEADLINE, Running, Shop, relay};

/// A shop, and another process whose relay receives events.
struct Replicated {
    server: Postgres,
    shop: Arc<Shop>,
    bus: Bus,
}

impl Replicated {
    async fn open(config: PostgresConfig) -> Self {
        let server = Postgres::start_with(config).await;
        let db = TestDatabase::on(Database::Postgres, server.create_database().await).await;
        let shop = Shop::open(db).await;
        let own = connect(&shop.db.url, 5).await.unwrap();
        let store = SeaOrm::builder(own).replication(&shop.db.url).build();
        let bus = Bus::new("shop", store.unwrap());
        Self {
            server,
            shop: Arc::new(shop),
            bus,
        }
    }

    fn relay(&self) -> Running {
        let broker = self.shop.broker.clone();
        Running::start(self.bus.runtime().broker(broker).relay(relay()))
    }

    async fn number(&self, sql: &str) -> i64 {
        let statement = Statement::from_string(DbBackend::Postgres, sql);
        let row = self.shop.db.connection.query_one_raw(statement).await;
        row.unwrap().unwrap().try_get_by_index(0).unwrap()
    }

    async fn await_stream(&self) {
        let sql = "SELECT count(*) FROM pg_replication_slots WHERE active AND temporary";
        eventually("a replication slot", DEADLINE, async || {
            self.number(sql).await == 1
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_overtaken_transaction_is_received_once_and_after_the_other() {
    let replicated = Replicated::open(PostgresConfig::default()).await;
    let shop = &replicated.shop;
    let overtake = async |number| {
        let tx = shop.bus.begin().await.unwrap();
        shop.order_in(&tx, number + 1, Some("ann")).await;
        shop.order_for(number, Some("ann")).await;
        tx.commit().await.unwrap();
    };
    let relay = replicated.relay();
    replicated.await_stream().await;
    for number in (1..40).step_by(2) {
        overtake(number).await;
        shop.await_messages(number + 1).await;
    }
    relay.stop().await;
    assert_eq!(
        shop.count("outbox_event").await,
        0,
        "the relay has known each row's number"
    );
    // The publication remains, and the next relay begins with the table.
    overtake(41).await;
    let relay = replicated.relay();
    shop.await_messages(42).await;
    relay.stop().await;
    assert_eq!(shop.published().await, Vec::from_iter(1..=42));
}

/// The events come in order, each once, and the relay hardly ever reads the table.
#[tokio::test(flavor = "multi_thread")]
async fn new_events_are_received() {
    let config =
        PostgresConfig::default().setting("shared_preload_libraries", "pg_stat_statements");
    let replicated = Replicated::open(config).await;
    let shop = &replicated.shop;
    let create = "CREATE EXTENSION pg_stat_statements";
    shop.db.connection.execute_unprepared(create).await.unwrap();
    for number in 1..=10 {
        shop.order_for(number, Some("ann")).await;
    }
    let relay = replicated.relay();
    shop.await_messages(10).await;
    replicated.await_stream().await;
    // The stream takes over only after a read has found the table empty, and the stream has reached that read's position.
    let reads = "SELECT coalesce(sum(calls), 0)::bigint FROM pg_stat_statements WHERE query LIKE 'SELECT seq%attempts FROM%'";
    let last = AtomicI64::new(10);
    eventually(
        "an event without a read of the table",
        DEADLINE,
        async || {
            let before = replicated.number(reads).await;
            let number = last.fetch_add(1, Ordering::Relaxed) + 1;
            shop.order_for(number, Some("ann")).await;
            shop.await_messages(number).await;
            replicated.number(reads).await == before
        },
    )
    .await;
    let first = last.into_inner() + 1;
    let last = first + 199;
    let before = replicated.number(reads).await;
    for number in first..=last {
        shop.order_for(number, Some("ann")).await;
        if number % 10 == 0 {
            shop.await_messages(number).await;
        }
    }
    let reads = replicated.number(reads).await - before;
    shop.await_empty("outbox_event").await;
    relay.stop().await;
    assert!(reads <= 20, "the table was read {reads} times");
    let numbers: Vec<i64> = (1..=last).collect();
    assert_eq!(shop.published().await, numbers);
    assert_eq!(shop.stream().await.len(), numbers.len(), "each once");
}

/// The stream ends again and again, and the events go out in order.
#[tokio::test(flavor = "multi_thread")]
async fn without_the_stream_the_relay_reads_the_table() {
    let replicated = Replicated::open(PostgresConfig::default()).await;
    let shop = &replicated.shop;
    let relay = replicated.relay();
    for round in 0..3 {
        if round == 0 {
            replicated.await_stream().await;
        }
        for number in 1..=100 {
            shop.order_for(round * 100 + number, Some("ann")).await;
            if number == 50 {
                let end =
                    "SELECT count(pg_terminate_backend(active_pid)) FROM pg_replication_slots";
                replicated.number(end).await;
            }
        }
        shop.await_messages((round + 1) * 100).await;
    }
    relay.stop().await;
    assert_eq!(shop.published().await, (1..=300).collect::<Vec<_>>());
}

/// A commit waits for its standby. Its order is not visible, and the event is not published.
#[tokio::test(flavor = "multi_thread")]
async fn an_event_waits_until_others_see_its_order() {
    let server = Postgres::start().await;
    let db = TestDatabase::on(Database::Postgres, server.create_database().await).await;
    let shop = Arc::new(Shop::open(db).await);
    // The relay's own commits do not wait.
    let url = format!("{}?options[synchronous_commit]=local", shop.db.url);
    let store = SeaOrm::builder(connect(&url, 5).await.unwrap()).replication(&shop.db.url);
    let replicated = Replicated {
        server,
        shop: Arc::clone(&shop),
        bus: Bus::new("shop", store.build().unwrap()),
    };
    let relay = replicated.relay();
    replicated.await_stream().await;
    shop.order(1).await;
    shop.await_published([1]).await;
    let standbys = async |names: &str| {
        let set = format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'");
        shop.db.connection.execute_unprepared(&set).await.unwrap();
        replicated
            .number("SELECT pg_reload_conf()::int::bigint")
            .await;
    };
    standbys("nobody").await;
    // The server notices the setting a moment later.
    let (placed, stop) = (Arc::new(AtomicI64::new(1)), CancellationToken::new());
    let orders = tokio::spawn({
        let (shop, placed, stop) = (Arc::clone(&shop), Arc::clone(&placed), stop.clone());
        async move {
            while !stop.is_cancelled() {
                shop.order(placed.load(Ordering::SeqCst) + 1).await;
                placed.fetch_add(1, Ordering::SeqCst);
            }
        }
    });
    let waits = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    eventually("a commit that waits", DEADLINE, async || {
        replicated.number(waits).await > 0
    })
    .await;
    let read = relay.health.report().relay.unwrap().last_read;
    eventually("three more reads", DEADLINE, async || {
        let now = relay.health.report().relay.unwrap().last_read;
        now > read.map(|read| read + Duration::from_secs(1))
    })
    .await;
    let visible: Vec<i64> = (1..=placed.load(Ordering::SeqCst)).collect();
    assert_eq!(shop.published().await, visible);
    stop.cancel();
    standbys("").await;
    orders.await.unwrap();
    shop.await_published(1..=visible.len() as i64 + 1).await;
    relay.stop().await;
}

/// Any standby may confirm commits, and none is there. A commit waits, although the relay has received it.
#[tokio::test(flavor = "multi_thread")]
async fn the_relay_is_never_a_synchronous_standby() {
    let config = PostgresConfig::default()
        .setting("synchronous_standby_names", "*")
        .setting("synchronous_commit", "local");
    let replicated = Replicated::open(config).await;
    let shop = &replicated.shop;
    let relay = replicated.relay();
    replicated.await_stream().await;
    let tx = shop.db.connection.begin().await.unwrap();
    tx.execute_unprepared("SET LOCAL synchronous_commit = on")
        .await
        .unwrap();
    shop.order_in(&tx, 1, None).await;
    let commit = tokio::spawn(tx.commit());
    let replied = "SELECT count(*) FROM pg_stat_replication r, pg_stat_activity a \
                   WHERE a.wait_event = 'SyncRep' AND r.reply_time > a.query_start + interval '2 s'";
    eventually(
        "a reply of the relay after the commit",
        DEADLINE,
        async || {
            assert!(!commit.is_finished(), "the relay has confirmed the commit");
            replicated.number(replied).await > 0
        },
    )
    .await;
    let synchronous = "SELECT count(*) FROM pg_stat_replication WHERE sync_state <> 'async'";
    assert_eq!(replicated.number(synchronous).await, 0);
    let _standby = replicated.server.standby().await;
    commit.await.unwrap().unwrap();
    shop.await_published([1]).await;
    relay.stop().await;
}

/// The relay confirms nothing. PostgreSQL can still delete its log, and shut down.
#[tokio::test(flavor = "multi_thread")]
async fn the_stream_keeps_neither_the_log_nor_the_server() {
    let replicated = Replicated::open(PostgresConfig::default()).await;
    let relay = replicated.relay();
    replicated.await_stream().await;
    // Each switch skips the rest of a segment of 16 MiB.
    for number in 1..=20 {
        replicated.shop.order(number).await;
        replicated.number("SELECT count(pg_switch_wal())").await;
    }
    let recent = "SELECT count(*) FROM pg_replication_slots s JOIN pg_stat_replication r ON r.pid = s.active_pid \
                  WHERE r.state = 'streaming' AND pg_current_wal_lsn() - s.restart_lsn < 256 * 1024 * 1024";
    eventually(
        "a slot that keeps little of the log",
        DEADLINE,
        async || replicated.number(recent).await == 1,
    )
    .await;
    replicated.shop.await_published(1..=20).await;
    replicated.server.stop().await;
    relay.abort().await;
}

/// The server is not set up for it.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_logical_replication_is_enough() {
    let config = PostgresConfig::default().setting("wal_level", "replica");
    let replicated = Replicated::open(config).await;
    let relay = replicated.relay();
    for number in 1..=20 {
        replicated.shop.order(number).await;
    }
    replicated.shop.await_published(1..=20).await;
    relay.stop().await;
    drop(replicated.server);
}

/// The service's role may not create the publication. An operator runs the statement that the log names.
#[tokio::test]
async fn an_operator_creates_the_publication() {
    let (log, _guard) = Log::of_this_thread(LevelFilter::INFO);
    let mut replicated = Replicated::open(PostgresConfig::default()).await;
    let shop = Arc::clone(&replicated.shop);
    let admin = &shop.db.connection;
    let role = "CREATE ROLE service IN ROLE pg_read_all_data, pg_write_all_data";
    admin.execute_unprepared(role).await.unwrap();
    let url = format!("{}?options[role]=service", shop.db.url);
    let store = SeaOrm::builder(connect(&url, 5).await.unwrap()).replication(&shop.db.url);
    replicated.bus = Bus::new("shop", store.build().unwrap());
    let relay = replicated.relay();
    let create = eventually("the statement in the log", DEADLINE, async || {
        let log = log.lines().concat();
        let statement = log.find("CREATE PUBLICATION").map(|start| &log[start..]);
        match statement.and_then(|statement| statement.split_once(')')) {
            Some((statement, _)) => Ok(format!("{statement})")),
            None => Err(format!("{log} {:?}", sentences(&relay.health.report()))),
        }
    })
    .await;
    admin.execute_unprepared(&create).await.unwrap();
    replicated.await_stream().await;
    shop.order(1).await;
    shop.await_published([1]).await;
    relay.stop().await;
}

/// The error does not show the password.
#[tokio::test(flavor = "multi_thread")]
async fn a_url_that_cannot_be_used_is_refused() {
    let postgres = Database::Postgres.fresh().await;
    let sqlite = Database::Sqlite.fresh().await;
    let url = "postgres://shop:secret@localhost/shop";
    for (db, url, problem) in [
        (&postgres, "shop:secret", "does not begin with"),
        (&postgres, &format!("{url}?sslmode=perhaps"), "`sslmode`"),
        (
            &postgres,
            "postgres://shop:1/secret@localhost/shop",
            "percent",
        ),
        (&sqlite, url, "needs PostgreSQL"),
    ] {
        let built = SeaOrm::builder(db.connection.clone())
            .replication(url)
            .build();
        let error = built.unwrap_err();
        assert_eq!(error.kind(), StoreErrorKind::Configuration);
        let text = error.source().expect("a reason").to_string();
        assert!(text.contains(problem) && !text.contains("secret"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stream_uses_tls_with_our_feature() {
    use std::os::unix::fs::{MetadataExt, chown};

    let mut replicated = Replicated::open(PostgresConfig::default()).await;
    let shop = Arc::clone(&replicated.shop);
    let db = &shop.db.connection;
    let row = db
        .query_one_raw(Statement::from_string(
            DbBackend::Postgres,
            "SHOW data_directory",
        ))
        .await;
    let data: String = row.unwrap().unwrap().try_get_by_index(0).unwrap();
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=localhost -keyout server.key \
                   -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE -out server.crt";
    let openssl = std::process::Command::new(outbox_tests::program("openssl", "openssl"))
        .args(request.split(' '))
        .current_dir(&data)
        .output()
        .unwrap();
    assert!(openssl.status.success(), "{openssl:?}");
    chown(
        format!("{data}/server.key"),
        Some(std::fs::metadata(&data).unwrap().uid()),
        None,
    )
    .unwrap();
    db.execute_unprepared("ALTER SYSTEM SET ssl = on")
        .await
        .unwrap();
    replicated.server.restart().await;

    let url = format!(
        "{}?sslmode=verify-full&sslrootcert={data}/server.crt",
        shop.db.url.replace("127.0.0.1", "localhost")
    );
    replicated.bus = Bus::new(
        "shop",
        SeaOrm::builder(db.clone())
            .replication(&url)
            .build()
            .unwrap(),
    );
    let relay = replicated.relay();
    replicated.await_stream().await;
    let encrypted =
        "SELECT count(*) FROM pg_stat_ssl JOIN pg_replication_slots ON active_pid = pid WHERE ssl";
    assert_eq!(replicated.number(encrypted).await, 1);
    shop.order(1).await;
    shop.await_messages(1).await;
    relay.stop().await;
}
