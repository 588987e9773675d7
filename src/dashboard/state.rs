//! The state that all handlers share.

use std::sync::Arc;

use axum::extract::State;

use crate::{Broker, admin::Admin};

pub(super) struct AppState<B: Broker> {
    pub(super) admin: Admin<B>,
}

/// The extractor of [`AppState`].
pub(super) type App<B> = State<Arc<AppState<B>>>;
