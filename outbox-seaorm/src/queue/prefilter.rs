//! Translates an operator's query into a condition for the tables that store messages.

use outbox_core::broker::MessageQuery;
use uuid::Uuid;

use super::message::STREAM;
use crate::db::{
    dialect::{Fragment, padded, sql},
    header_facts::HeaderFact,
};

/// Returns a condition on the columns `message_id` and `headers`. It can admit rows that do not match the query.
pub(crate) fn of(wanted: &MessageQuery) -> Fragment {
    if let MessageQuery::Id(id) = wanted {
        return sql!("message_id = ${id}");
    }
    let headers = wanted.headers();
    let each = headers
        .iter()
        .map(|(name, value)| HeaderFact::Has { name, value }.condition());
    let any_header = Fragment::join(each, " OR ");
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
