//! Checks the names of delayed events.

use crate::{
    error::{PublishError, PublishErrorKind},
    store::SCHEDULE_PREFIX,
};

/// The longest name in bytes. A longer name would not fit into its column on every database.
const MAX_NAME_BYTES: usize = 255;

pub(super) fn is_allowed(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len())
        && !name.chars().any(char::is_control)
        && !name.starts_with(SCHEDULE_PREFIX)
}

pub(super) fn check(event_type: &str, name: &str) -> Result<(), PublishError> {
    if is_allowed(name) {
        return Ok(());
    }
    Err(PublishError::new(
        PublishErrorKind::Name,
        format!(
            "the timer name of event `{event_type}` is not allowed: use 1 to {MAX_NAME_BYTES} bytes without control \
             characters, and do not begin with `{SCHEDULE_PREFIX}`"
        ),
    ))
}
