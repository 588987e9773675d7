//! Defines what is kept of a request that a later handler answers.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    dead::{AnnouncementNames, DeadMessage},
    request::ReturnAddress,
};

/// A request that a handler has taken, with all that is needed to publish its outcome later.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TakenRequest {
    pub(crate) address: ReturnAddress,
    pub(crate) correlation_id: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tenant: Option<String>,
    /// The payload of the announcement if the request fails, still without a reason.
    pub(crate) failure: DeadMessage,
    pub(crate) announcement: AnnouncementNames,
    /// The row that records the request with its saga. This is `None` without a saga, and if nobody has asked.
    pub(crate) row: Option<Uuid>,
}

impl TakenRequest {
    /// Returns the id of the row that records the request with its saga, if the request needs such a row.
    #[must_use]
    pub const fn row(&self) -> Option<Uuid> {
        self.row
    }
}

/// Why a request fails although it is no dead letter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestFailure {
    /// A handler has called `ReplyTo::fail` with this text.
    OnPurpose(String),
    /// The saga that has taken the request has ended without a reply.
    SagaEnded,
}

impl RequestFailure {
    const ON_PURPOSE: &str = "failed";
    const SAGA_ENDED: &str = "saga-ended";
    /// The reason of a request that was cancelled.
    pub(crate) const CANCELLED: &str = "cancelled";

    /// Returns whether the `reason` of an announcement belongs to such a failure.
    #[must_use]
    pub fn has_reason(reason: &str) -> bool {
        [Self::ON_PURPOSE, Self::SAGA_ENDED, Self::CANCELLED].contains(&reason)
    }

    /// Returns the payload of the announcement.
    pub(crate) fn describe(self, request: &TakenRequest) -> DeadMessage {
        let mut message = request.failure.clone();
        match self {
            Self::OnPurpose(why) => {
                Self::ON_PURPOSE.clone_into(&mut message.reason);
                message.error = Some(why);
            }
            Self::SagaEnded => Self::SAGA_ENDED.clone_into(&mut message.reason),
        }
        message
    }
}
