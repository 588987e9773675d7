//! Reads the audit log.

use super::{AuditEntry, error::AdminError, handle::Admin};

impl Admin {
    /// Lists the actions of operators, the latest first. For the next page, pass the number of the last entry as
    /// `before`. Entries are kept for a year.
    pub async fn audit_log(
        &self,
        before: Option<i64>,
        limit: u32,
    ) -> Result<Vec<AuditEntry>, AdminError> {
        Ok(self
            .store()
            .audit_log(before.unwrap_or(i64::MAX), limit)
            .await?)
    }
}
