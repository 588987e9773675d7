//! Finds stored messages by the facts that only their column `headers` has. That column has one line per header.

use outbox_core::internal::ANSWERS;
use uuid::Uuid;

use super::dialect::{Fragment, literal, sql};

/// A fact about a message that its headers state.
#[derive(Clone, Copy)]
pub(crate) enum HeaderFact<'a> {
    /// The header `name` has this `value`.
    Has { name: &'a str, value: &'a str },
    /// Any header has this event type as its value.
    HasType(&'a str),
    /// The message is a request whose handler answers it.
    IsAnswered,
    /// The message is a request of this service.
    #[cfg(feature = "sagas")]
    IsRequestOf(&'a str),
    /// The message is a request of this service, or the outcome of one.
    #[cfg(feature = "sagas")]
    IsRequestOrOutcomeOf(&'a str),
    /// The message was not published after this cancellation of its id.
    DoesNotFollow(Uuid),
}

impl HeaderFact<'_> {
    /// Returns the condition for the rows with this fact.
    ///
    /// A `%` or `_` in a text is not escaped. As a wildcard of `LIKE`, it can only find too many rows, never too few.
    pub(crate) fn condition(self) -> Fragment {
        let like = |pattern: String| sql!("headers LIKE ${pattern}");
        match self {
            // A backslash would act as an escape character, so a wildcard replaces it.
            Self::Has { name, value } => like(format!("%{name}: {}\n%", value.replace('\\', "_"))),
            Self::HasType(event_type) => like(format!("%: {}\n%", like_pattern(event_type))),
            Self::IsAnswered => like(format!("%{ANSWERS}: true%")),
            #[cfg(feature = "sagas")]
            Self::IsRequestOf(service) => like(format!("%ce-replyto: {service}\n%")),
            // The pattern matches `ce-replyto` and `ce-inreplyto`.
            #[cfg(feature = "sagas")]
            Self::IsRequestOrOutcomeOf(service) => {
                let pattern = literal::containing_name("replyto: ", service);
                sql!("headers LIKE {pattern}")
            }
            Self::DoesNotFollow(cancellation) => {
                sql!("headers NOT LIKE {literal::containing(cancellation)}")
            }
        }
    }
}

/// Turns the wildcards of subjects, and the escape character of `LIKE`, into `%`. That can only find too many rows, never
/// too few.
pub(crate) fn like_pattern(text: &str) -> String {
    text.replace(['*', '>', '\\'], "%")
}
