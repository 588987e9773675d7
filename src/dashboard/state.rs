//! The state that all handlers share.

use std::sync::Arc;

use axum::extract::State;

use crate::admin::Admin;

pub(super) struct AppState {
    pub(super) admin: Admin,
}

/// The extractor of [`AppState`].
pub(super) type App = State<Arc<AppState>>;
