//! Contains one module per page. The function `get` or `post` of a module is the page's axum handler.

pub(super) mod audit_log;
pub(super) mod causes;
pub(super) mod consumer;
pub(super) mod consumers;
pub(super) mod dead_letters;
pub(super) mod discarded;
pub(super) mod editor;
mod key_search;
pub(super) mod message;
pub(super) mod messages;
pub(super) mod overview;
pub(super) mod payload;
pub(super) mod processes;
pub(super) mod question;
pub(super) mod replay;
#[cfg(feature = "sagas")]
pub(super) mod saga;
#[cfg(feature = "sagas")]
pub(super) mod sagas;
