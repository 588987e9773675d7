//! Bounds a read of messages in bytes. A page always has its first message, however large that message is.

use outbox_core::{broker::WireMessage, error::StoreError};

use super::{
    Db,
    dialect::{Fragment, sql},
};

pub(crate) const PAGE_BYTES: usize = WireMessage::PAGE_BYTES;

/// Returns the SQL expression for the size of a row's headers and payload.
pub(crate) fn message_size(db: &Db) -> Fragment {
    let dialect = db.dialect();
    sql!("CAST(LENGTH(headers) + {dialect.payload_size()} AS {dialect.bigint_type()})")
}

/// Divides `items` into pages of at most `max_bytes`, and keeps their order.
pub(crate) fn split<T>(items: &[T], max_bytes: usize, size: impl Fn(&T) -> u64) -> Vec<&[T]> {
    let mut bytes = items.first().map_or(0, &size);
    let joins_page = |_: &T, next: &T| {
        let fits = bytes + size(next) <= max_bytes as u64;
        bytes = size(next) + if fits { bytes } else { 0 };
        fits
    };
    items.chunk_by(joins_page).collect()
}

/// Returns the `LIMIT` for one page of the messages `rows`, which is at most `most`. `rows` is the SQL after `FROM`, and ends
/// with its `ORDER BY`.
pub(crate) async fn limit(
    db: &Db,
    operation: &'static str,
    rows: &Fragment,
    most: usize,
) -> Result<usize, StoreError> {
    if most <= 1 {
        return Ok(most);
    }
    let select = sql!("SELECT {message_size(db)} AS size FROM {rows} LIMIT {most}");
    let sizes = db
        .fetch(operation, db.statement(select), |row| {
            row.get::<u64>("size")
        })
        .await?;
    let pages = split(&sizes, PAGE_BYTES, |size| *size);
    let count = pages.first().map_or(1, |page| page.len());
    // With powers of two, the driver prepares only a few different statements.
    Ok(match pages.len() {
        0 | 1 => count.next_power_of_two().min(most),
        _ => 1 << count.ilog2(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_ends_before_its_bound_unless_it_is_empty() {
        let pages = split(&[12, 4, 6, 1, 12, 3], 10, |size| *size);
        assert_eq!(pages, [&[12][..], &[4, 6], &[1], &[12], &[3]]);
    }
}
