//! Builds the relay's query for the outbox on SQLite.

use outbox_core::store::ReadQuery;
use sea_orm::Statement;

use super::super::{outbox::MESSAGE, parameters::gaps, statement::sqlite as statement};
use crate::db::tables::Table;

/// Returns the query for the next rows that `query` does not exclude. `query.exclude` consists of ranges of `seq`. The
/// query reads the gaps between these ranges, and the rows after the last range.
///
/// The gaps are one JSON parameter, so SQLite's limit on parameters does not apply to them. The running sum for `max_bytes`
/// reads no payload, because SQLite stores the size of a blob in the row's header.
pub(super) fn read(table: &Table, query: &ReadQuery) -> Statement {
    let gaps = gaps(query.low_watermark, &query.exclude);
    let columns = MESSAGE.replace(", ", ", o.");
    let sql = format!(
        "SELECT o.seq, o.{columns}, o.occurred_at AS occurred_micros, o.attempts FROM (\
           SELECT *, SUM(size) OVER (ORDER BY seq ROWS UNBOUNDED PRECEDING) AS total FROM (\
             SELECT * FROM (\
               SELECT t.seq AS seq, length(t.payload) AS size FROM json_each(?) AS gap CROSS JOIN {table} AS t \
               WHERE t.seq > json_extract(gap.value, '$[0]') AND t.seq < json_extract(gap.value, '$[1]')\
             ) UNION ALL SELECT * FROM (\
               SELECT seq, length(payload) AS size FROM {table} WHERE seq > ? ORDER BY seq LIMIT ?\
             ) ORDER BY seq LIMIT ?\
           )\
         ) AS r CROSS JOIN {table} AS o ON o.seq = r.seq \
         WHERE r.total <= ? OR r.total = r.size"
    );
    let limit = i64::from(query.limit);
    let max_bytes = i64::try_from(query.max_bytes).unwrap_or(i64::MAX);
    statement(
        sql,
        vec![
            gaps.json.unwrap_or_else(|| "[]".to_owned()).into(),
            gaps.last_excluded.into(),
            limit.into(),
            limit.into(),
            max_bytes.into(),
        ],
    )
}
