//! Reading the outbox on PostgreSQL.

use outbox_core::store::{ReadQuery, SeqRuns};
use sea_orm::{Statement, sea_query::ArrayType};

use super::{
    super::{outbox::MESSAGE, statement::postgres as statement},
    array::array,
};
use crate::db::tables::Table;

/// As many excluded numbers in a row are passed over in the index, and not looked at one by one: what is left
/// of deleted rows stays for as long as a transaction is open that is older.
const PASSED_OVER: i64 = 32;

/// The multirange is cast in a subquery, so that it is parsed once and not for each row.
/// Payloads pass through the window as references: those that are not sent are not read. A row
/// whose running sum is its own size is the first one with any bytes.
pub(super) fn read(table: &Table, query: &ReadQuery, occurred_at: &str) -> Statement {
    let (lows, highs) = spans(query);
    // Nearly always there is one.
    let (bounds, rows) = match (lows.as_slice(), highs.as_slice()) {
        ([low], _) => (
            vec![(*low).into()],
            format!(
                "SELECT seq, {MESSAGE}, occurred_at, attempts FROM {table} \
                 WHERE seq > $4 AND NOT (seq <@ (SELECT CAST($1 AS int8multirange))) ORDER BY seq LIMIT $2"
            ),
        ),
        _ => (
            vec![
                array(ArrayType::BigInt, lows),
                array(ArrayType::BigInt, highs),
            ],
            format!(
                "SELECT r.* FROM unnest($4::bigint[], $5::bigint[]) AS span(low, high) CROSS JOIN LATERAL (\
                   SELECT seq, {MESSAGE}, occurred_at, attempts FROM {table} \
                   WHERE seq > span.low AND seq < span.high AND NOT (seq <@ (SELECT CAST($1 AS int8multirange))) \
                   ORDER BY seq LIMIT $2\
                 ) AS r ORDER BY seq LIMIT $2"
            ),
        ),
    };
    let sql = format!(
        "SELECT seq, {MESSAGE}, {occurred_at} AS occurred_micros, attempts FROM (\
           SELECT r.*, sum(octet_length(payload)) OVER (ORDER BY seq ROWS UNBOUNDED PRECEDING) AS total FROM ({rows}) AS r\
         ) AS r WHERE total <= $3 OR total = octet_length(payload) ORDER BY seq"
    );
    let mut values = vec![
        multirange(&query.exclude).into(),
        i64::from(query.limit).into(),
        i64::try_from(query.max_bytes).unwrap_or(i64::MAX).into(),
    ];
    values.extend(bounds);
    statement(sql, values)
}

/// The ranges above the low watermark and beside long runs of excluded numbers, with exclusive bounds.
fn spans(query: &ReadQuery) -> (Vec<i64>, Vec<i64>) {
    let mut low = query.low_watermark;
    let (mut lows, mut highs) = (Vec::new(), Vec::new());
    for &(first, last) in query.exclude.as_slice() {
        if first > low.saturating_add(1) {
            if last.saturating_sub(first) < PASSED_OVER {
                continue;
            }
            lows.push(low);
            highs.push(first);
        }
        low = low.max(last);
    }
    lows.push(low);
    highs.push(i64::MAX);
    (lows, highs)
}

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
            spans(&ReadQuery {
                low_watermark,
                exclude: SeqRuns::of(exclude),
                limit: 1,
                max_bytes: 1,
                all: false,
            })
        };
        let run = |first: i64| first..=first + PASSED_OVER;
        let end = i64::MAX;
        assert_eq!(spans(5, vec![]), (vec![5], vec![end]));
        assert_eq!(spans(5, vec![7, 8]), (vec![5], vec![end]), "a short one");
        let two: Vec<_> = run(7).chain([9_000]).chain(run(10_000)).collect();
        let after = vec![5, 7 + PASSED_OVER, 10_000 + PASSED_OVER];
        assert_eq!(spans(5, two.clone()), (after, vec![7, 10_000, end]));
        let at_once = (vec![7 + PASSED_OVER], vec![end]);
        assert_eq!(
            spans(6, run(7).collect()),
            at_once,
            "it begins at the low watermark"
        );
        assert_eq!(spans(0, run(1).collect()).0, [1 + PASSED_OVER]);
        assert_eq!(
            spans(100_000, two),
            (vec![100_000], vec![end]),
            "below the low watermark"
        );
        assert_eq!(
            spans(9, run(7).collect()),
            (vec![7 + PASSED_OVER], vec![end]),
            "a short one at the low watermark needs no further span"
        );
    }
}
