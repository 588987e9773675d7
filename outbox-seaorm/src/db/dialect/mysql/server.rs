//! Takes the lock of migrations on MySQL and MariaDB, and checks the server's version and settings.

use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr, RuntimeErr};

use super::super::{query::Query, statement::mysql as statement};
use crate::db::tables::Tables;

/// How long to wait for another process's migration.
const LOCK_SECONDS: i64 = 60;
/// The statement that saves the session's `lock_wait_timeout`, and lowers it to MySQL's minimum of one second. A
/// migration that waits for a table's lock blocks the table's writers, so the wait must be short.
const LIMIT_WAIT: &str =
    "SET @outbox_lock_wait = @@SESSION.lock_wait_timeout, SESSION lock_wait_timeout = 1";
const RESET_WAIT: &str =
    "SET SESSION lock_wait_timeout = CAST(@outbox_lock_wait AS UNSIGNED), @outbox_lock_wait = NULL";

/// Takes the lock that lets only one migration run at a time. The lock belongs to the session. A lock of the
/// transaction would end too early, because each DDL statement commits the transaction.
pub(super) async fn lock(connection: &DatabaseTransaction, tables: &Tables) -> Result<(), DbErr> {
    let sql = "SELECT COALESCE(GET_LOCK(LEFT(CONCAT('outbox ', COALESCE(?, DATABASE()), ' ', ?), 64), ?), 0) AS locked";
    let values = vec![
        tables.schema.clone().into(),
        tables.migration.name.as_str().into(),
        LOCK_SECONDS.into(),
    ];
    let row = connection.query_one_raw(statement(sql, values)).await?;
    let locked: Option<i64> = row.map(|row| row.try_get("", "locked")).transpose()?;
    match locked {
        Some(1) => connection.execute_unprepared(LIMIT_WAIT).await.map(drop),
        _ => Err(DbErr::Exec(RuntimeErr::Internal(
            "another migration held its lock for a minute".to_owned(),
        ))),
    }
}

pub(super) async fn unlock(connection: &DatabaseTransaction, tables: &Tables) -> Result<(), DbErr> {
    // The commit precedes the release of the lock, so that the next migration sees the recorded versions.
    connection
        .execute_unprepared(&format!("{RESET_WAIT}; COMMIT"))
        .await?;
    let sql = "SELECT RELEASE_LOCK(LEFT(CONCAT('outbox ', COALESCE(?, DATABASE()), ' ', ?), 64))";
    let values = vec![
        tables.schema.clone().into(),
        tables.migration.name.as_str().into(),
    ];
    connection
        .query_one_raw(statement(sql, values))
        .await
        .map(drop)
}

pub(super) async fn product(connection: &dyn Query) -> Result<Result<(), String>, DbErr> {
    let query = statement("SELECT CAST(VERSION() AS CHAR) AS version", vec![]);
    let row = connection.row(query).await?;
    let version: Option<String> = row.map(|row| row.try_get("", "version")).transpose()?;
    let Some(product) = version.as_deref().and_then(distributed_product) else {
        return Ok(Ok(()));
    };
    Ok(Err(format!(
        "the server is {product}, whose locks and counters differ from those of MySQL. Two processes could take one \
         message, and messages could lose their order: use MySQL, MariaDB or PostgreSQL"
    )))
}

pub(super) async fn requirements(connection: &dyn Query) -> Result<Result<(), String>, DbErr> {
    let sql = "SELECT CAST(VERSION() AS CHAR) AS version, CAST(@@autocommit AS SIGNED) AS commits, \
               CAST(@@auto_increment_increment AS SIGNED) AS step";
    let Some(row) = connection.row(statement(sql, vec![])).await? else {
        return Ok(Ok(()));
    };
    let version: String = row.try_get("", "version")?;
    if !new_enough(&version) {
        return Ok(Err(
            "MySQL 8.0 or MariaDB 10.6, or newer, is needed".to_owned()
        ));
    }
    if row.try_get::<i64>("", "commits")? != 1 {
        return Ok(Err(
            "connections must begin with autocommit = 1, or nothing would be committed".to_owned(),
        ));
    }
    let logged = variable(connection, "log_bin").await?;
    let format = variable(connection, "binlog_format").await?;
    if logged.as_deref() == Some("ON") && format.as_deref() == Some("STATEMENT") {
        return Ok(Err(
            "binlog_format is STATEMENT, with which InnoDB refuses to write in READ COMMITTED: set it to ROW or MIXED"
                .to_owned(),
        ));
    }
    if variable(connection, "sql_safe_updates").await?.as_deref() == Some("ON") {
        return Ok(Err(
            "sql_safe_updates is ON, which refuses deletions by several keys: set it to OFF"
                .to_owned(),
        ));
    }
    // `wsrep_on` alone proves nothing, because MariaDB can have it on without Galera's library.
    let provider = variable(connection, "wsrep_provider").await?;
    let has_provider = provider.is_some_and(|library| !library.is_empty() && library != "none");
    if has_provider && variable(connection, "wsrep_on").await?.as_deref() == Some("ON") {
        return Ok(Err(
            "the server is a node of a Galera cluster (wsrep_on is ON), in which a lock does not hold on the other nodes. \
             Messages could lose their order: use a server with one writer and replicas"
                .to_owned(),
        ));
    }
    if row.try_get::<i64>("", "step")? != 1 {
        tracing::warn!(
            "auto_increment_increment is not 1, as in a cluster with several writing nodes: the order of keyed events \
             is kept only if all writers use one node"
        );
    }
    Ok(Ok(()))
}

/// Reads a variable of the server. `None` if the server's version lacks the variable.
async fn variable(connection: &dyn Query, name: &str) -> Result<Option<String>, DbErr> {
    let sql = format!("SHOW VARIABLES LIKE '{name}'");
    let row = connection.row(statement(sql, vec![])).await?;
    row.map(|row| row.try_get("", "Value")).transpose()
}

/// Returns the name of a distributed database that reports a version of MySQL.
fn distributed_product(version: &str) -> Option<&'static str> {
    let version = version.to_ascii_lowercase();
    let products = ["TiDB", "Vitess", "PlanetScale", "OceanBase"];
    products
        .into_iter()
        .find(|product| version.contains(&product.to_ascii_lowercase()))
}

fn new_enough(version: &str) -> bool {
    let mut numbers = version
        .split(|digit: char| !digit.is_ascii_digit())
        .map(|number| number.parse().unwrap_or(0));
    let major: u32 = numbers.next().unwrap_or(0);
    let minor: u32 = numbers.next().unwrap_or(0);
    let least = if version.contains("MariaDB") {
        (10, 6)
    } else {
        (8, 0)
    };
    (major, minor) >= least
}

#[cfg(test)]
mod tests {
    use super::{distributed_product, new_enough};

    #[test]
    fn distributed_databases_are_recognised() {
        for (version, product) in [
            ("8.0.11-TiDB-v8.5.0", Some("TiDB")),
            ("8.0.40-Vitess", Some("Vitess")),
            ("5.7.25-OceanBase_CE-v4.3.5.0", Some("OceanBase")),
            ("8.0.36-28", None),
            ("11.4.2-MariaDB", None),
        ] {
            assert_eq!(distributed_product(version), product, "{version}");
        }
    }

    #[test]
    fn old_servers_are_refused() {
        for version in [
            "10.11.19-MariaDB-0+deb12u1",
            "8.0.36",
            "8.4.0-commercial",
            "11.4.2-MariaDB",
            "9.1.0",
        ] {
            assert!(new_enough(version), "{version}");
        }
        for version in ["10.5.29-MariaDB", "5.7.44-log", "10.3.1-MariaDB", ""] {
            assert!(!new_enough(version), "{version}");
        }
    }
}
