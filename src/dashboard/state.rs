//! Defines the state that the axum handlers of all pages share.

use std::sync::Arc;

use axum::extract::State;

use crate::admin::Admin;

pub(super) struct AppState {
    pub(super) admin: Admin,
}

/// The axum extractor of [`AppState`].
pub(super) type App = State<Arc<AppState>>;
