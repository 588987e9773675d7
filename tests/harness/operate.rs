//! Short forms of the administration API.

use outbox::{
    admin::{Action, Admin, AdminError, Selection},
    health::HealthReport,
};

/// Actions of the operator `ann`. Those on messages return whether they have changed any.
#[allow(
    async_fn_in_trait,
    missing_docs,
    reason = "the methods have the names of the actions"
)]
pub trait Operate {
    async fn act(&self, action: Action) -> Result<bool, AdminError>;

    async fn replay(&self, selection: impl Into<Selection>) -> Result<bool, AdminError> {
        self.act(Action::Replay(selection.into())).await
    }

    async fn discard(&self, selection: impl Into<Selection>) -> Result<bool, AdminError> {
        self.act(Action::Discard(selection.into())).await
    }

    async fn release_key(&self, selection: impl Into<Selection>) -> Result<bool, AdminError> {
        self.act(Action::ReleaseKey(selection.into())).await
    }
}

impl Operate for Admin {
    async fn act(&self, action: Action) -> Result<bool, AdminError> {
        Ok(!self.run(action, "ann", "").await?.changed.is_empty())
    }
}

/// The problems of a report as sentences.
#[must_use]
pub fn sentences(report: &HealthReport) -> Vec<String> {
    report.problems.iter().map(ToString::to_string).collect()
}
