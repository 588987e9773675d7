//! [Renumbers](crate::db::keyed_events) the events of a transaction on MySQL and MariaDB.
//!
//! Only an INSERT generates a number, so the rows are copied and deleted. The statements name each row by its primary key,
//! because a range would lock the rows of other publishers.

use crate::db::{
    code::Code,
    dialect::{KeyedInsert, MESSAGE, UnseenEvents, outbox::Renumbering},
};

/// The most rows of one statement. With a very long list, MySQL would scan the table.
const ROWS_PER_STATEMENT: usize = 500;

pub(super) const RENUMBERING: Renumbering = Renumbering {
    owner: "CAST(CONNECTION_ID() AS SIGNED)",
    statements,
    unseen: Some(&UNSEEN),
};

static UNSEEN: UnseenEvents = UnseenEvents {
    visible,
    fail_if_any: |visible| format!("SELECT 1 FROM DUAL WHERE (SELECT 0 UNION ALL {visible}) = -1"),
    // A subquery has returned more than one row.
    failure: Code::MySql(1242),
};

fn visible(inserts: &[KeyedInsert]) -> String {
    let KeyedInsert {
        table, first_seq, ..
    } = &inserts[0];
    let (single, several): (Vec<_>, Vec<_>) =
        inserts.iter().partition(|insert| insert.rows.len() == 1);
    // The list is never empty.
    let listed = Vec::from_iter(single.into_iter().flat_map(numbers).chain(["0".to_owned()]));
    let ranges = several.into_iter().filter_map(|insert| {
        let last = numbers(insert).last()?;
        Some(format!(" OR seq BETWEEN {} AND {last}", insert.first_seq))
    });
    let is_known = format!(
        "(seq IN ({}){})",
        listed.join(", "),
        String::from_iter(ranges)
    );
    let later = format!("FROM {table} FORCE INDEX (PRIMARY) WHERE seq >= {first_seq}");
    format!(
        "SELECT seq AS id {later} AND NOT {is_known} AND ordering_key IN (SELECT ordering_key {later} AND {is_known})"
    )
}

fn statements(inserts: &[KeyedInsert]) -> Vec<String> {
    let mut statements = Vec::new();
    for inserts in inserts.chunk_by(|a, b| a.owner == b.owner) {
        let KeyedInsert { table, owner, .. } = &inserts[0];
        let is_own = owner.map_or(String::new(), |id| format!("CONNECTION_ID() = {id} AND "));
        let numbers = Vec::from_iter(inserts.iter().flat_map(numbers));
        for numbers in numbers.chunks(ROWS_PER_STATEMENT) {
            let rows = format!(
                "FROM {table} AS t FORCE INDEX (PRIMARY) WHERE {is_own}t.seq IN ({})",
                numbers.join(", ")
            );
            statements.push(format!(
                "INSERT INTO {table} ({MESSAGE}, occurred_at, service) \
                 SELECT {MESSAGE}, occurred_at, service {rows} ORDER BY t.seq; DELETE t {rows}"
            ));
        }
    }
    statements
}

/// Returns the expression for the `seq` of each row. The rows of one INSERT with `VALUES` get consecutive numbers.
fn numbers(insert: &KeyedInsert) -> impl Iterator<Item = String> {
    let first = insert.first_seq;
    insert.rows.iter().map(move |row| match row.offset {
        0 => first.to_string(),
        offset => format!("{first} + {offset} * @@auto_increment_increment"),
    })
}
