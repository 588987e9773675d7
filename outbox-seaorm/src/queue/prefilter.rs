//! Translates an operator's query into a condition for the tables that store messages.

use outbox_core::broker::MessageQuery;
use uuid::Uuid;

use super::message::STREAM;
use crate::db::dialect::{Fragment, padded, sql};

/// Returns a condition on the columns `message_id` and `headers`. It can admit rows that do not match the query.
pub(crate) fn of(wanted: &MessageQuery) -> Fragment {
    if let MessageQuery::Id(id) = wanted {
        return sql!("message_id = ${id}");
    }
    let headers = wanted.headers();
    // A `%` or `_` in the text is not escaped. As a wildcard of `LIKE`, it can only find too many rows, never too
    // few. A backslash would act as an escape character, so it is replaced by the wildcard `_`.
    let patterns = headers
        .iter()
        .map(|(name, text)| format!("%{name}: {}\n%", text.replace('\\', "_")));
    let any_header = Fragment::join(
        patterns.map(|pattern| sql!("headers LIKE ${pattern}")),
        " OR ",
    );
    sql!("({any_header})")
}

/// Returns a condition that admits the messages of a queue with these `ids`. It also admits each message from another broker,
/// whose column `message_id` can have the result of an `id` function.
pub(crate) fn with_ids(ids: &[Uuid]) -> Fragment {
    sql!("(origin_stream <> '{STREAM}' OR message_id IN ({Fragment::list(padded(ids))}))")
}

/// Returns the condition that admits all rows.
pub(crate) fn all() -> Fragment {
    sql!("1 = 1")
}
