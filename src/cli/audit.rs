//! Implements `outbox audit`, which lists the actions of operators, and prints the payload from before an edit.

use serde_json::json;

use super::{
    error::CommandError,
    output::{
        format,
        text::{bad, plain, warning},
    },
    selection::Limit,
    session::{CommandSession, operator},
};
use crate::admin::AuditState;

pub(crate) async fn list(session: &CommandSession<'_>, limit: &Limit) -> Result<(), CommandError> {
    let entries = session.admin.audit_log(None, limit.to_read()).await?;
    limit.show(&entries, "entries in the audit log", |entries| {
        let header = [
            "ENTRY", "TIME", "OPERATOR", "ACTION", "SUBJECT", "REASON", "RESULT",
        ];
        session.out.list(entries, header, |entry| {
            [
                plain(entry.id),
                plain(format::time(entry.at)),
                plain(&entry.operator),
                plain(&entry.action),
                plain(&entry.subject),
                plain(&entry.reason),
                match entry.state {
                    AuditState::Started => warning("running, or interrupted"),
                    AuditState::Failed => bad("failed") + plain(format!(": {}", entry.result)),
                    _ => plain(&entry.result),
                },
            ]
        });
    });
    Ok(())
}

pub(crate) async fn original(session: &CommandSession<'_>, entry: i64) -> Result<(), CommandError> {
    let payload = session
        .admin
        .original(entry, &operator())
        .await?
        .ok_or_else(|| {
            CommandError::not_found(format!(
                "entry {entry} of the audit log is no edit, or its old payload was erased or has expired"
            ))
        })?;
    session
        .out
        .json(&json!({ "entry": entry, "payload": String::from_utf8_lossy(&payload) }));
    session.out.raw(&payload);
    Ok(())
}
