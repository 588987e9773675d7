//! The limits and the checks of a database's server: which of them use an attempt, and what the error names.

use outbox::{BoxError, Bus, IntegrationEvent, State, admin::MessageFilter, handler, handlers};
use outbox_tests::{Database, eventually, test_on, unique};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};

use crate::support::shop::{DEADLINE, numbers};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.reports.run")]
struct Report {
    sql: String,
}

#[handler(consumer = "reports", max_attempts = 1)]
async fn run(report: Report, tx: &DatabaseTransaction) -> Result<(), BoxError> {
    tx.execute_unprepared(&report.sql).await?;
    Ok(())
}

/// Returns the error of the dead letter that one attempt with `sql` leaves.
async fn error_of(kind: Database, table: &str, sql: &str) -> String {
    let db = kind.fresh().await;
    db.connection.execute_unprepared(table).await.unwrap();
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let running = bus
        .runtime()
        .consumer(handlers![run])
        .start()
        .await
        .unwrap();
    let tx = bus.begin().await.unwrap();
    bus.publish(
        &tx,
        &Report {
            sql: sql.to_owned(),
        },
    )
    .await
    .unwrap();
    tx.commit().await.unwrap();
    let letter = eventually("a dead letter", DEADLINE, async || {
        bus.admin()
            .dead_letters(&MessageFilter::default())
            .await
            .unwrap()
            .pop()
    })
    .await;
    running.stop().await.unwrap();
    assert_eq!(letter.deliveries, Some(1), "{letter:?}");
    letter.error
}

async fn a_statement_time_out_uses_an_attempt(kind: Database) {
    let sql = match kind {
        Database::Postgres => "SET LOCAL statement_timeout = 50; SELECT pg_sleep(9)",
        Database::MariaDb => {
            "SET STATEMENT max_statement_time = 0.05 FOR SELECT 1 FROM two WHERE SLEEP(9)"
        }
        _ => "SELECT /*+ MAX_EXECUTION_TIME(50) */ 1 FROM two WHERE SLEEP(9)",
    };
    let error = error_of(
        kind,
        "CREATE TABLE two AS SELECT 1 AS n UNION SELECT 2",
        sql,
    )
    .await;
    assert!(error.contains("time"), "{error}");
}

test_on!(a_statement_time_out_uses_an_attempt: postgres, mariadb, mysql);

#[tokio::test(flavor = "multi_thread")]
async fn a_deferred_constraint_is_named() {
    let table = "CREATE TABLE parts (id TEXT PRIMARY KEY, parent TEXT CONSTRAINT known_parent REFERENCES parts INITIALLY DEFERRED)";
    let error = error_of(
        Database::Postgres,
        table,
        "INSERT INTO parts VALUES ('a', 'secret')",
    )
    .await;
    assert!(
        error.contains("known_parent") && !error.contains("inbox") && !error.contains("secret"),
        "{error}"
    );
}

/// The handler needs a further connection, and its user may have only one.
#[handler(consumer = "reports", max_attempts = 1)]
async fn connect(_: Report, url: State<String>) -> Result<(), BoxError> {
    sea_orm::Database::connect(&*url).await?;
    Ok(())
}

async fn a_user_without_a_free_connection_uses_no_attempt(kind: Database) {
    let db = kind.fresh().await;
    let user = &unique("u")[..20];
    let mut url = url::Url::parse(&db.url).unwrap();
    let grant = format!(
        "CREATE USER {user}@'127.0.0.1' WITH MAX_USER_CONNECTIONS 1; GRANT SELECT ON {}.* TO {user}@'127.0.0.1'",
        &url.path()[1..]
    );
    db.connection.execute_unprepared(&grant).await.unwrap();
    url.set_username(user).unwrap();
    let only = outbox_tests::connect(url.as_str(), 1).await.unwrap();
    let bus = Bus::new("shop", db.connection.clone());
    bus.migrate().await.unwrap();
    let runtime = bus
        .runtime()
        .state(url.to_string())
        .consumer(handlers![connect]);
    let running = runtime.start().await.unwrap();
    let tx = bus.begin().await.unwrap();
    bus.publish(&tx, &Report { sql: String::new() })
        .await
        .unwrap();
    tx.commit().await.unwrap();
    let count = async |from: &str| {
        numbers(
            &db.connection,
            &format!("SELECT COUNT(*) AS number FROM {from}"),
        )
        .await[0]
    };
    eventually("a failure", DEADLINE, async || {
        count("outbox_attempt WHERE last_error IS NOT NULL").await
            + count("outbox_dead_letter").await
            > 0
    })
    .await;
    only.close().await.unwrap();
    eventually("the end", DEADLINE, async || {
        count("outbox_inbox").await + count("outbox_dead_letter").await > 0
    })
    .await;
    assert_eq!(count("outbox_dead_letter").await, 0);
    running.stop().await.unwrap();
}

test_on!(a_user_without_a_free_connection_uses_no_attempt: mariadb, mysql);
