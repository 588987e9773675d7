//! Reads large tables through one index, also while their statistics are out of date.

use outbox_core::{error::StoreError, store::Backlog};

use super::{
    dialect::{Fragment, sql},
    handle::Db,
};

/// Returns the clause that ends the scan of an index after [`Backlog::COUNT_LIMIT`] rows.
pub(crate) fn count_limit(db: &Db) -> Fragment {
    db.dialect().scan_limit(&sql!("{Backlog::COUNT_LIMIT}"))
}

/// Returns `condition` in a form that no index can serve. The planner must then use the statement's other conditions.
pub(crate) fn unindexed(condition: &Fragment) -> Fragment {
    sql!("CASE WHEN {condition} THEN 1 ELSE 0 END = 1")
}

/// Lists the different texts in `column` in ascending order, with one look-up per text. `SELECT DISTINCT` would read
/// all rows.
///
/// `rows` is the SQL after `FROM`. Its condition must fix the columns that come before `column` in an index.
pub(crate) async fn distinct(
    db: &Db,
    operation: &'static str,
    column: &'static str,
    rows: &Fragment,
) -> Result<Vec<String>, StoreError> {
    let mut texts: Vec<String> = Vec::new();
    loop {
        let last = texts.last().map_or("", String::as_str);
        let select =
            sql!("SELECT {column} FROM {rows} AND {column} > ${last} ORDER BY {column} LIMIT 1");
        let next = db.fetch_one(operation, db.statement(select), |row| row.get(column));
        match next.await? {
            Some(text) => texts.push(text),
            None => return Ok(texts),
        }
    }
}
