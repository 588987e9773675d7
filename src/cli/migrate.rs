//! Implements `outbox migrate`, which creates or updates the tables, or prints their SQL.

use serde_json::json;

use super::{error::CommandError, output::Output};
use crate::Bus;

pub(crate) async fn run(bus: &Bus, out: &Output) -> Result<(), CommandError> {
    bus.migrate().await?;
    let summary = "the tables are up to date";
    out.json(&json!({ "summary": summary }));
    out.line(summary);
    Ok(())
}

/// Prints the SQL that creates the tables in a new database, and changes nothing.
pub(crate) fn print_sql(bus: &Bus, out: &Output) {
    let sql = bus.store().migration_sql();
    out.json(&json!({ "sql": sql }));
    out.payload(sql.as_bytes());
}
