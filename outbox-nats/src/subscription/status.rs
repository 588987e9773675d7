//! Interprets the status messages with which the server reports on a pull request.

use async_nats::{HeaderMap, Message};

use crate::text::one_line;

/// The meaning of a status message for the subscription.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PullStatus {
    /// The request is still open, and the server has no message for it.
    Heartbeat,
    /// The request has ended normally, with `left` of its messages undelivered.
    Ended { left: Option<usize> },
    /// The request has ended, because the next message would exceed its bytes.
    OutOfBytes { left: Option<usize> },
    /// The server has ended the request early, and the next request should follow after a pause.
    Paused { left: Option<usize>, why: String },
    /// No server has taken the request, because the durable has no leader or does not exist.
    NoResponders,
    /// The durable was deleted.
    Deleted,
    /// The server refuses the pull requests, for example because the durable is a push consumer.
    Unusable { why: String },
}

impl PullStatus {
    pub(super) fn of(message: &Message) -> Option<Self> {
        let code = message.status?.as_u16();
        // Any NATS client that knows the reply subject can send a status with any description. So the text is escaped
        // and shortened for the logs.
        let why = one_line(message.description.as_deref().unwrap_or_default(), 200);
        let left = message.headers.as_ref().and_then(pending);
        let lower = why.to_ascii_lowercase();
        Some(match code {
            100 => Self::Heartbeat,
            // 404 means that there are no messages, and 408 that the request has expired.
            404 | 408 => Self::Ended { left },
            409 if lower.contains("consumer deleted") => Self::Deleted,
            409 if lower.contains("push based") => Self::Unusable { why },
            409 if lower.contains("batch completed") => Self::Ended { left },
            // `nextWaiting` in the server's `consumer.go` sends this status.
            409 if lower.contains("size exceeds maxbytes") => Self::OutOfBytes { left },
            // The remaining statuses with these codes have causes such as a new leader, the server's shutdown, or a
            // limit of the durable.
            409 | 423 => Self::Paused { left, why },
            503 => Self::NoResponders,
            400 => Self::Unusable { why },
            _ => Self::Paused {
                left,
                why: format!("{code} {why}"),
            },
        })
    }
}

fn pending(headers: &HeaderMap) -> Option<usize> {
    headers.get("Nats-Pending-Messages")?.as_str().parse().ok()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use async_nats::StatusCode;
    use bytes::Bytes;

    use super::*;

    fn status(code: u16, description: &str, pending: Option<&str>) -> Option<PullStatus> {
        let mut headers = HeaderMap::new();
        if let Some(pending) = pending {
            headers.insert("Nats-Pending-Messages", pending);
        }
        PullStatus::of(&Message {
            subject: "inbox.1".into(),
            reply: None,
            payload: Bytes::new(),
            headers: Some(headers),
            status: StatusCode::from_u16(code).ok(),
            description: Some(description.to_owned()),
            length: 0,
        })
    }

    #[test]
    fn every_known_status_has_its_meaning() {
        assert_eq!(
            status(100, "Idle Heartbeat", None),
            Some(PullStatus::Heartbeat)
        );
        assert_eq!(
            status(408, "Request Timeout", Some("3")),
            Some(PullStatus::Ended { left: Some(3) })
        );
        assert_eq!(
            status(404, "No Messages", None),
            Some(PullStatus::Ended { left: None })
        );
        assert_eq!(
            status(409, "Consumer Deleted", None),
            Some(PullStatus::Deleted)
        );
        assert_matches!(
            status(409, "Consumer is push based", None),
            Some(PullStatus::Unusable { .. })
        );
        for why in [
            "Leadership Change",
            "Server Shutdown",
            "Exceeded MaxWaiting",
            "Exceeded MaxRequestBatch of 5",
            "what is this",
        ] {
            assert!(
                matches!(
                    status(409, why, Some("1")),
                    Some(PullStatus::Paused { left: Some(1), .. })
                ),
                "{why}"
            );
        }
        assert_eq!(status(503, "", None), Some(PullStatus::NoResponders));
    }
}
