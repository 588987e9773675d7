//! Builds the relay's query for the outbox on PostgreSQL.

use outbox_core::store::{ReadQuery, SeqRuns};
use sea_orm::{Statement, sea_query::ArrayType};

use super::{
    super::{outbox::MESSAGE, statement::postgres as statement},
    array::array,
};
use crate::db::tables::Table;

/// The read skips an excluded range of `seq` in the index if the range is longer than this. For a shorter range, the
/// read visits the rows and filters them out.
///
/// Long ranges are skipped because most excluded rows are deleted ones. These stay in the index while an older
/// transaction is open, so a filter would visit them in each read.
const LONG_RUN: i64 = 32;

/// The ranges of `seq` that a read scans. Each range lies between the exclusive bounds `lows[i]` and `highs[i]`.
struct ScanRanges {
    lows: Vec<i64>,
    highs: Vec<i64>,
}

/// Returns the query for the next rows that `query` does not exclude.
///
/// - The multirange of excluded numbers is cast in a subquery, so that it is parsed once and not per row.
/// - Payloads pass through the running sum as references. PostgreSQL reads only the payloads of the rows that it returns.
/// - A row whose running sum equals its own size is the first row with any bytes. That row is returned even if it exceeds
///   `max_bytes`.
pub(super) fn read(table: &Table, query: &ReadQuery, occurred_at: &str) -> Statement {
    let mut values = vec![
        multirange(&query.exclude).into(),
        i64::from(query.limit).into(),
        i64::try_from(query.max_bytes).unwrap_or(i64::MAX).into(),
    ];
    let ScanRanges { lows, highs } = scan_ranges(query);
    // Nearly every read has a single range, which needs no join.
    let rows = if let [low] = lows[..] {
        values.push(low.into());
        format!(
            "SELECT seq, {MESSAGE}, occurred_at, attempts FROM {table} \
             WHERE seq > $4 AND NOT (seq <@ (SELECT CAST($1 AS int8multirange))) ORDER BY seq LIMIT $2"
        )
    } else {
        values.push(array(ArrayType::BigInt, lows));
        values.push(array(ArrayType::BigInt, highs));
        format!(
            "SELECT r.* FROM unnest($4::bigint[], $5::bigint[]) AS span(low, high) CROSS JOIN LATERAL (\
               SELECT seq, {MESSAGE}, occurred_at, attempts FROM {table} \
               WHERE seq > span.low AND seq < span.high AND NOT (seq <@ (SELECT CAST($1 AS int8multirange))) \
               ORDER BY seq LIMIT $2\
             ) AS r ORDER BY seq LIMIT $2"
        )
    };
    let sql = format!(
        "SELECT seq, {MESSAGE}, {occurred_at} AS occurred_micros, attempts FROM (\
           SELECT r.*, sum(octet_length(payload)) OVER (ORDER BY seq ROWS UNBOUNDED PRECEDING) AS total FROM ({rows}) AS r\
         ) AS r WHERE total <= $3 OR total = octet_length(payload) ORDER BY seq"
    );
    statement(sql, values)
}

/// Returns the ranges of `seq` to scan: everything above the low watermark, without the excluded ranges that are longer
/// than [`LONG_RUN`].
fn scan_ranges(query: &ReadQuery) -> ScanRanges {
    let mut low = query.low_watermark;
    let mut lows = Vec::new();
    let mut highs = Vec::new();
    for &(first, last) in query.exclude.as_slice() {
        if first > low.saturating_add(1) {
            if last.saturating_sub(first) < LONG_RUN {
                continue;
            }
            lows.push(low);
            highs.push(first);
        }
        low = low.max(last);
    }
    lows.push(low);
    highs.push(i64::MAX);
    ScanRanges { lows, highs }
}

/// Returns `runs` as the text of an `int8multirange`.
fn multirange(runs: &SeqRuns) -> String {
    let runs: Vec<_> = runs
        .as_slice()
        .iter()
        .map(|(low, high)| format!("[{low},{high}]"))
        .collect();
    format!("{{{}}}", runs.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_runs_are_passed_over() {
        let spans = |low_watermark, exclude: Vec<i64>| {
            let ScanRanges { lows, highs } = scan_ranges(&ReadQuery {
                low_watermark,
                exclude: SeqRuns::of(exclude),
                limit: 1,
                max_bytes: 1,
                all: false,
            });
            (lows, highs)
        };
        let run = |first: i64| first..=first + LONG_RUN;
        let end = i64::MAX;
        assert_eq!(spans(5, vec![]), (vec![5], vec![end]));
        assert_eq!(spans(5, vec![7, 8]), (vec![5], vec![end]), "a short one");
        let two: Vec<_> = run(7).chain([9_000]).chain(run(10_000)).collect();
        let after = vec![5, 7 + LONG_RUN, 10_000 + LONG_RUN];
        assert_eq!(spans(5, two.clone()), (after, vec![7, 10_000, end]));
        let at_once = (vec![7 + LONG_RUN], vec![end]);
        assert_eq!(
            spans(6, run(7).collect()),
            at_once,
            "it begins at the low watermark"
        );
        assert_eq!(spans(0, run(1).collect()).0, [1 + LONG_RUN]);
        assert_eq!(
            spans(100_000, two),
            (vec![100_000], vec![end]),
            "below the low watermark"
        );
        assert_eq!(
            spans(9, run(7).collect()),
            (vec![7 + LONG_RUN], vec![end]),
            "a short one at the low watermark needs no further span"
        );
    }
}
