//! Defines the state that the axum handlers of all pages share.

use std::sync::Arc;

use axum::extract::State;

use crate::admin::{Admin, AdminError};

pub(super) struct AppState {
    pub(super) admin: Admin,
}

/// The axum extractor of [`AppState`].
pub(super) type App = State<Arc<AppState>>;

impl AppState {
    /// Awaits `read`, or fails after some seconds if the database does not answer.
    pub(super) async fn promptly<T>(
        &self,
        read: impl Future<Output = Result<T, AdminError>>,
    ) -> Result<T, AdminError> {
        tokio::select! {
            biased;
            result = read => result,
            problem = self.admin.until_unreachable() => Err(AdminError::Refused(problem.to_string())),
        }
    }
}
