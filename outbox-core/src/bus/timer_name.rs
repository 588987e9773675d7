//! Which names a delayed event can have.

use crate::{
    error::{PublishError, PublishErrorKind},
    store::SCHEDULE_PREFIX,
};

/// In bytes: the narrowest column of the databases.
const LONGEST: usize = 255;

pub(super) fn is_allowed(name: &str) -> bool {
    (1..=LONGEST).contains(&name.len())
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
            "the timer name of event `{event_type}` is not allowed: use 1 to {LONGEST} bytes without control characters, \
             and do not begin with `{SCHEDULE_PREFIX}`"
        ),
    ))
}
