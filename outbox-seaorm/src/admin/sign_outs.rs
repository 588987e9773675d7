//! Records the dashboard's sign-outs in the audit log, so that they hold in all processes.

use uuid::Uuid;

use super::{error::AdminError, handle::Admin};
use crate::audit::entry::AuditState;

#[doc(hidden)]
impl Admin {
    /// Records that `operator` has ended the session. The call can be repeated.
    pub async fn record_sign_out(&self, session: Uuid, operator: &str) -> Result<(), AdminError> {
        let store = self.store();
        let entry = store
            .start_entry_once(session, operator, "sign-out", "the dashboard", "")
            .await?
            .entry;
        Ok(store
            .finish_entry(entry, AuditState::Done, "signed out")
            .await?)
    }

    pub async fn is_signed_out(&self, session: Uuid) -> Result<bool, AdminError> {
        Ok(self.store().entry_of(session).await?.is_some())
    }
}
