//! Names the values of the inbox's column `discarded`.

use crate::db::dialect::{Fragment, SqlPiece};

/// How a message with an inbox row has ended. The column is called `discarded` because it was a flag at first.
///
/// The numbers are stored, so they must never change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum InboxOutcome {
    /// A handler has got the message. The column `unfinished` says whether its work is complete.
    Handled = 0,
    /// An operator has discarded the message.
    Discarded = 1,
    /// A newer message has replaced the message.
    Replaced = 2,
    Cancelled = 3,
}

impl SqlPiece for InboxOutcome {
    fn append_to(&self, fragment: &mut Fragment) {
        fragment.push(&(*self as u8));
    }
}
