//! Shares the sign-outs between processes, through the database. A cookie's signature stays valid after a sign-out.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::session::LIFETIME;
use crate::{admin::Admin, causes::with_causes};

/// How long a page or a sign-out waits for the database.
const PATIENCE: Duration = Duration::from_secs(3);
/// The pause before a sign-out is recorded again.
const RETRY: Duration = Duration::from_secs(2);

/// What the database says about a session.
pub(super) enum SessionRecord {
    Active,
    SignedOut,
    /// The database has not answered.
    Unknown,
}

pub(super) struct SignOuts(pub(super) Admin);

impl SignOuts {
    async fn look_up(&self, session: Uuid) -> SessionRecord {
        match self.0.is_signed_out(session).await {
            Ok(true) => SessionRecord::SignedOut,
            Ok(false) => SessionRecord::Active,
            Err(_) => SessionRecord::Unknown,
        }
    }

    /// Waits as long as the database answers other questions, because a form is refused without the record.
    pub(super) async fn look_up_for_form(&self, session: Uuid) -> SessionRecord {
        tokio::select! {
            record = self.look_up(session) => record,
            _ = self.0.until_unreachable() => SessionRecord::Unknown,
        }
    }

    /// Does not wait long, because operators need the pages during an outage.
    pub(super) async fn look_up_briefly(&self, session: Uuid) -> SessionRecord {
        let found = timeout(PATIENCE, self.look_up(session)).await;
        found.unwrap_or(SessionRecord::Unknown)
    }

    /// Records a sign-out. Returns `false` if that has not succeeded yet. A task then continues to try until the session
    /// has expired.
    pub(super) async fn record(&self, session: Uuid, operator: String) -> bool {
        let admin = self.0.clone();
        let recording = tokio::spawn(timeout(LIFETIME, async move {
            let Err(error) = admin.record_sign_out(session, &operator).await else {
                return;
            };
            let error = with_causes(&error);
            tracing::warn!(
                operator,
                error,
                "a sign-out holds only in this process until it is recorded"
            );
            while admin.record_sign_out(session, &operator).await.is_err() {
                sleep(RETRY).await;
            }
        }));
        matches!(timeout(PATIENCE, recording).await, Ok(Ok(Ok(()))))
    }
}
