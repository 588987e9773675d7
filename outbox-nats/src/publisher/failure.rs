//! Classifies the failures of a publish. The `FailureKind` tells the relay whether the event itself has caused the
//! failure, or the broker. The crate's documentation has these rules as a table.

use outbox_core::broker::{FailureKind, PublishFailure};

use crate::{
    api::Refusal,
    connection::{NatsRequestError, is_about},
};

/// The errors that one message causes, although their status 5xx suggests a problem of the server.
const MESSAGE_ERRORS: [u32; 1] = [
    10_111, // rollup not permitted
];

/// The errors that the stream or the account causes, although their status 4xx suggests a bad message.
const STREAM_ERRORS: [u32; 3] = [
    10_002, // resource limits exceeded for account
    10_109, // invalid operation on sealed stream
    10_158, // duplicate message id is in process
];

pub(super) fn from_refusal(subject: &str, refusal: &Refusal) -> PublishFailure {
    let kind = match refusal.err_code {
        // Only this subject has reached its limit. The stream still accepts other subjects.
        _ if refusal.is_subject_taken() => FailureKind::Rejected,
        code if MESSAGE_ERRORS.contains(&code) => FailureKind::Rejected,
        code if STREAM_ERRORS.contains(&code) => FailureKind::Unavailable,
        // The server cannot store messages now, for example because the stream is full or has no leader. The message is
        // not to blame.
        _ if refusal.code >= 500 || refusal.code == 429 => FailureKind::Unavailable,
        _ => FailureKind::Rejected,
    };
    PublishFailure::new(kind, format!("subject `{subject}`: {refusal}"))
}

pub(super) fn from_request_error(subject: &str, error: &NatsRequestError) -> PublishFailure {
    let failure =
        |kind, why: &str| PublishFailure::new(kind, format!("subject `{subject}`: {why}"));
    match error {
        NatsRequestError::Disconnected => {
            failure(FailureKind::Disconnected, "the connection to NATS is down")
        }
        NatsRequestError::TimedOut => failure(
            FailureKind::TimedOut,
            "no confirmation in time; it may have been stored",
        ),
        NatsRequestError::NoResponders => failure(
            FailureKind::NoStream,
            "no stream carries it, or its stream has no leader or cannot be reached",
        ),
        NatsRequestError::Denied(text) if is_about(text, subject) => {
            failure(FailureKind::Rejected, text)
        }
        // The server has denied the subscription for replies. That affects all messages, so this one is not to blame.
        NatsRequestError::Denied(text) => failure(FailureKind::Unavailable, text),
        NatsRequestError::Invalid(why) => failure(FailureKind::Rejected, why),
    }
}

pub(super) fn disconnected(subject: &str) -> PublishFailure {
    from_request_error(subject, &NatsRequestError::Disconnected)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(code: u16, err_code: u32) -> FailureKind {
        from_refusal(
            "s",
            &Refusal {
                code,
                err_code,
                description: String::new(),
            },
        )
        .kind()
    }

    #[test]
    fn a_message_is_blamed_only_for_what_is_its_own_fault() {
        for (code, err_code) in [
            (400, 10_054),
            (400, 10_097),
            (400, 10_060),
            (400, 10_166),
            (400, 10_071),
            (500, 10_111),
            (418, 1),
        ] {
            assert_eq!(kind(code, err_code), FailureKind::Rejected, "{err_code}");
        }
        for (code, err_code) in [
            (503, 10_077),
            (503, 10_023),
            (500, 10_047),
            (503, 10_008),
            (503, 10_009),
            (409, 10_158),
            (400, 10_002),
            (400, 10_109),
            (503, 99_999),
            (429, 10_167),
        ] {
            assert_eq!(kind(code, err_code), FailureKind::Unavailable, "{err_code}");
        }
    }

    #[test]
    fn a_refused_inbox_is_not_the_fault_of_the_message() {
        let text = |text: &str| NatsRequestError::Denied(text.into());
        let publish = r#"Permissions Violation for Publish to "a.b""#;
        assert_eq!(
            from_request_error("a.b", &text(publish)).kind(),
            FailureKind::Rejected
        );
        let inbox = r#"Permissions Violation for Subscription to "_INBOX.a.b.*""#;
        assert_eq!(
            from_request_error("a.b", &text(inbox)).kind(),
            FailureKind::Unavailable
        );
    }
}
