//! The settings of a PostgreSQL server, and those that outbox needs.

use sea_orm::{ConnectionTrait, DatabaseTransaction, DbErr};

use super::super::{query::Query, statement::postgres as statement};
use crate::db::tables::Tables;

/// The least version that knows multiranges.
const MIN_VERSION: i32 = 140_000;

/// The lock is given back by the end of the transaction, so it works behind a pooler.
pub(super) async fn lock(connection: &DatabaseTransaction, tables: &Tables) -> Result<(), DbErr> {
    let sql = "SELECT 1 FROM (SELECT pg_advisory_xact_lock(hashtextextended($1, 0))) AS locked";
    let name = format!("outbox migration {}", tables.migration);
    // Above the default `deadlock_timeout`, after which PostgreSQL cancels an autovacuum that is in the way. It also limits the wait
    // for another migration, whose `CREATE INDEX CONCURRENTLY` waits for the snapshot of our statement.
    connection
        .execute_unprepared("SET LOCAL lock_timeout = 1200")
        .await?;
    connection
        .query_one_raw(statement(sql, vec![name.into()]))
        .await
        .map(drop)
}

pub(super) async fn requirements(
    connection: &dyn Query,
    tables: &Tables,
) -> Result<Result<(), String>, DbErr> {
    let version = "SELECT current_setting('server_version_num')::int AS version";
    let version = connection.row(statement(version, vec![])).await?;
    if version
        .map(|row| row.try_get::<i32>("", "version"))
        .transpose()?
        .is_some_and(|version| version < MIN_VERSION)
    {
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
