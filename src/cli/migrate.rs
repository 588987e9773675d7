//! `outbox migrate`.

use serde_json::json;

use super::{error::Error, output::Output};
use crate::Bus;

pub(crate) async fn run(bus: &Bus, print: bool, out: &Output) -> Result<(), Error> {
    if print {
        let sql = bus.store().migration_sql();
        out.json(&json!({ "sql": sql }));
        out.payload(sql.as_bytes());
    } else {
        bus.migrate().await?;
        let summary = "the tables are up to date";
        out.json(&json!({ "summary": summary }));
        out.line(summary);
    }
    Ok(())
}
