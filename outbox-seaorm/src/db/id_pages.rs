//! Works on many rows in pages of their ids, so that each statement stays short.

use outbox_core::error::StoreError;

use super::{Db, dialect::Fragment, rows::FromColumn};

/// The most ids in one statement. It is a power of two, so [`padded`](super::dialect::padded) never exceeds it.
pub(crate) const MAX_IDS: usize = 512;

/// The page after which [`delete_in_pages`] ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastPage {
    Empty,
    /// The page has fewer than [`MAX_IDS`] rows. New rows can thus not keep the deletion running.
    NotFull,
}

/// Reads pages of ids without locks, and deletes the rows of each page. Returns the number of deleted rows.
///
/// `select` builds the query for the column `id` of the next page. `delete` builds the DELETE for a page, which is never
/// empty. Both get the last id of the previous page, if there is one.
pub(crate) async fn delete_in_pages<Id: FromColumn + Copy + Send>(
    db: &Db,
    operation: &'static str,
    last_page: LastPage,
    select: impl Fn(Option<Id>) -> Fragment,
    delete: impl Fn(Option<Id>, &[Id]) -> Fragment,
) -> Result<u64, StoreError> {
    let mut deleted = 0;
    let mut after = None;
    loop {
        let query = db.statement(select(after));
        let ids: Vec<Id> = db.fetch(operation, query, |row| row.get("id")).await?;
        if ids.is_empty() {
            return Ok(deleted);
        }
        let deletion = db.statement(delete(after, &ids));
        deleted += db.execute(operation, deletion).await?.rows_affected();
        if last_page == LastPage::NotFull && ids.len() < MAX_IDS {
            return Ok(deleted);
        }
        after = ids.last().copied();
    }
}
