//! Builds the relay's query for the outbox on MySQL and MariaDB.

use outbox_core::store::ReadQuery;
use sea_orm::{Statement, Value};

use super::super::{outbox::MESSAGE, parameters::gaps, statement::mysql as statement};
use crate::db::tables::Table;

/// Returns the query for the next rows that `query` does not exclude. `query.exclude` consists of *runs*: ranges of
/// consecutive `seq`. The query reads the gaps between the runs, and the rows after the last run.
///
/// The gaps are one JSON parameter, and are looked up one by one. With one `WHERE` condition per run, the time would
/// grow with the square of the number of runs: on MariaDB 10.11, 2,000 runs took 1.6 s instead of 50 ms.
///
/// The running sum for `max_bytes` reads only each row's `seq` and `payload_size`. The payloads are joined afterwards,
/// so they are never sorted.
pub(super) fn read(table: &Table, query: &ReadQuery, occurred_at: &str) -> Statement {
    let gaps = gaps(query.low_watermark, &query.exclude);
    let limit = i64::from(query.limit);
    let mut values: Vec<Value> = vec![gaps.last_excluded.into(), limit.into()];
    let mut source = format!(
        "SELECT seq, payload_size FROM {table} FORCE INDEX (PRIMARY) WHERE seq > ? ORDER BY seq LIMIT ?"
    );
    if let Some(json) = gaps.json {
        source = format!(
            "(SELECT t.seq, t.payload_size \
             FROM JSON_TABLE(?, '$[*]' COLUMNS (low BIGINT PATH '$[0]', high BIGINT PATH '$[1]')) AS g \
             STRAIGHT_JOIN {table} AS t FORCE INDEX (PRIMARY) ON t.seq > g.low AND t.seq < g.high) \
             UNION ALL ({source}) ORDER BY seq LIMIT ?"
        );
        values.insert(0, json.into());
        values.push(limit.into());
    }
    let columns = MESSAGE.replace(", ", ", o.");
    let sql = format!(
        "SELECT o.seq, o.{columns}, {occurred_at} AS occurred_micros, o.attempts FROM (\
           SELECT s.*, SUM(payload_size) OVER (ORDER BY seq ROWS UNBOUNDED PRECEDING) AS total FROM ({source}) AS s\
         ) AS r STRAIGHT_JOIN {table} AS o ON o.seq = r.seq \
         WHERE r.total <= ? OR r.total = r.payload_size"
    );
    values.push(i64::try_from(query.max_bytes).unwrap_or(i64::MAX).into());
    statement(sql, values)
}
