//! Reading the outbox on MySQL and MariaDB.

use outbox_core::store::ReadQuery;
use sea_orm::{Statement, Value};

use super::super::{outbox::MESSAGE, parameters::gaps, statement::mysql as statement};
use crate::db::tables::Table;

/// The read covers the gaps between the runs, and all numbers after the last one. The
/// gaps come as one JSON parameter and are looked up one by one: a condition for each run would cost
/// the square of their number (MariaDB 10.11: 1.6 s for 2,000 runs, 50 ms this way).
///
/// The running sum goes over numbers and sizes only; payloads are looked up by number
/// afterwards, and not sorted.
pub(super) fn read(table: &Table, query: &ReadQuery, occurred_at: &str) -> Statement {
    let (gaps, low) = gaps(query.low_watermark, &query.exclude);
    let mut values: Vec<Value> = Vec::new();
    let mut source = format!(
        "SELECT seq, payload_size FROM {table} FORCE INDEX (PRIMARY) WHERE seq > ? ORDER BY seq LIMIT ?"
    );
    let limit = Value::from(i64::from(query.limit));
    if let Some(gaps) = gaps {
        source = format!(
            "(SELECT t.seq, t.payload_size \
             FROM JSON_TABLE(?, '$[*]' COLUMNS (low BIGINT PATH '$[0]', high BIGINT PATH '$[1]')) AS g \
             STRAIGHT_JOIN {table} AS t FORCE INDEX (PRIMARY) ON t.seq > g.low AND t.seq < g.high) \
             UNION ALL ({source}) ORDER BY seq LIMIT ?"
        );
        values.push(gaps.into());
    }
    values.extend([low.into(), limit.clone()]);
    if values.len() == 3 {
        values.push(limit);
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
