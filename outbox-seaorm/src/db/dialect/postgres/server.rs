//! Takes the lock of migrations on PostgreSQL, and checks the server's version and the outboxes' sequences.

use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr};

use super::super::{query::Query, statement::postgres as statement};
use crate::db::tables::Tables;

/// The first version with multiranges, which the relay's read uses.
const MIN_VERSION: i32 = 140_000;

/// Takes the lock that lets only one migration run at a time. The end of the transaction releases the lock, so it also
/// works behind a pooler.
pub(super) async fn lock(connection: &DatabaseTransaction, tables: &Tables) -> Result<(), DbErr> {
    let sql = "SELECT 1 FROM (SELECT pg_advisory_xact_lock(hashtextextended($1, 0))) AS locked";
    let name = format!("outbox migration {}", tables.migration);
    // The time-out of 1.2 s exceeds the default `deadlock_timeout` of 1 s, after which PostgreSQL cancels an autovacuum
    // that holds a needed lock. The time-out also ends the wait for another migration. Without it, both could be stuck,
    // because the other's `CREATE INDEX CONCURRENTLY` waits for this statement's snapshot.
    connection
        .execute_unprepared("SET LOCAL lock_timeout = 1200")
        .await?;
    connection
        .query_one_raw(statement(sql, vec![name.into()]))
        .await
        .map(drop)
}

pub(super) async fn product(connection: &dyn Query) -> Result<Result<(), String>, DbErr> {
    let query = statement("SELECT version() AS description", vec![]);
    let row = connection.row(query).await?;
    let description: Option<String> = row.map(|row| row.try_get("", "description")).transpose()?;
    let Some(product) = description.as_deref().and_then(distributed_product) else {
        return Ok(Ok(()));
    };
    Ok(Err(format!(
        "the server is {product}, whose snapshots and sequences differ from those of PostgreSQL. The relay could miss an \
         event: use PostgreSQL, MySQL or MariaDB"
    )))
}

pub(super) async fn requirements(
    connection: &dyn Query,
    tables: &Tables,
) -> Result<Result<(), String>, DbErr> {
    let sql = "SELECT current_setting('server_version_num')::int AS version";
    let row = connection.row(statement(sql, vec![])).await?;
    let version: Option<i32> = row.map(|row| row.try_get("", "version")).transpose()?;
    if version.is_some_and(|version| version < MIN_VERSION) {
        return Ok(Err("PostgreSQL 14 or newer is needed".to_owned()));
    }
    for (_, table) in tables.outboxes() {
        let sql = "SELECT CASE WHEN seqincrement = 1 AND seqcache = 1 AND NOT seqcycle THEN 1 ELSE 0 END AS fits \
                   FROM pg_sequence WHERE seqrelid = to_regclass(pg_get_serial_sequence($1, 'seq'))";
        let row = connection
            .row(statement(sql, vec![table.to_string().into()]))
            .await?;
        let fits = row.map(|row| row.try_get::<i32>("", "fits")).transpose()?;
        if fits != Some(1) {
            return Ok(Err(format!(
                "the sequence of {table}.seq must have INCREMENT 1, CACHE 1 and NO CYCLE: the order of events rests on it"
            )));
        }
    }
    Ok(Ok(()))
}

/// Returns the name of a distributed database that speaks the protocol of PostgreSQL, by the result of `version()`.
fn distributed_product(description: &str) -> Option<&'static str> {
    let marks = [("CockroachDB", "CockroachDB"), ("-YB-", "YugabyteDB")];
    let found = marks
        .into_iter()
        .find(|(mark, _)| description.contains(mark));
    found.map(|(_, product)| product)
}

#[cfg(test)]
mod tests {
    use super::distributed_product;

    #[test]
    fn distributed_databases_are_recognised() {
        for (description, product) in [
            (
                "CockroachDB CCL v25.2.0 (x86_64-pc-linux-gnu)",
                Some("CockroachDB"),
            ),
            (
                "PostgreSQL 15.12-YB-2025.1.0.0-b0 on x86_64-pc-linux-gnu",
                Some("YugabyteDB"),
            ),
            ("PostgreSQL 17.5 on aarch64-unknown-linux-gnu", None),
        ] {
            assert_eq!(distributed_product(description), product, "{description}");
        }
    }
}
