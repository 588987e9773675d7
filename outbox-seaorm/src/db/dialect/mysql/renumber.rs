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
    fail_if_any: |inserts| {
        format!(
            "SELECT 1 FROM DUAL WHERE (SELECT 0 UNION ALL {}) = -1",
            visible(inserts)
        )
    },
    // A subquery has returned more than one row.
    failure: Code::MySql(1242),
    committed: of_sql,
};

/// Returns the query for the events without a service that follow the first of `inserts`.
fn of_sql(inserts: &[KeyedInsert]) -> String {
    let KeyedInsert {
        table, first_seq, ..
    } = &inserts[0];
    format!(
        "SELECT CAST(t.seq AS SIGNED) AS id FROM {table} AS t FORCE INDEX (PRIMARY) WHERE t.seq > {first_seq} AND t.service IS NULL"
    )
}

fn visible(inserts: &[KeyedInsert]) -> String {
    let KeyedInsert {
        table, first_seq, ..
    } = &inserts[0];
    format!(
        "{} AND t.ordering_key IN (\
           SELECT p.ordering_key FROM {table} AS p FORCE INDEX (PRIMARY) WHERE p.seq >= {first_seq} AND p.service IS NOT NULL)",
        of_sql(inserts)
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
