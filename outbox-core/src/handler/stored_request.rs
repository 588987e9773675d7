//! Defines the forms in which a saga's state can have a `ReplyTo`.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::Context;
use crate::message::{
    dead::{AnnouncedEvent, DeadMessage},
    request::{Request, ReturnAddress},
    taken_request::TakenRequest,
};

#[derive(Clone, Serialize, Deserialize)]
#[serde(untagged, expecting = "a `ReplyTo`")]
pub(super) enum StoredRequest {
    Taken(Box<TakenRequest>),
    /// A build before release 0.1 has stored only the address, which is `None` for a request without an asker.
    Early {
        #[serde(deserialize_with = "Option::deserialize")]
        address: Option<EarlyAddress>,
    },
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct EarlyAddress {
    service: String,
    request: Uuid,
}

impl StoredRequest {
    pub(super) fn address(&self) -> ReturnAddress {
        match self {
            Self::Taken(request) => request.address.clone(),
            Self::Early { address } => {
                let EarlyAddress { service, request } = address.clone().unwrap_or_default();
                ReturnAddress::new(service, request)
            }
        }
    }

    /// Returns the request. What an early build has not stored comes from the type `Q`, and from the answering handler.
    pub(super) fn taken<Q: Request>(&self, cx: &Context) -> Cow<'_, TakenRequest> {
        if let Self::Taken(request) = self {
            return Cow::Borrowed(request);
        }
        let address = self.address();
        let failure = DeadMessage {
            id: address.request_id().unwrap_or_default(),
            event_type: Q::TYPE.to_owned(),
            version: Q::VERSION,
            subject: Q::SUBJECT.to_owned(),
            // A saga that has asked finds the failure by this key, as it finds a reply.
            key: cx.key().map(str::to_owned),
            service: cx.service().to_owned(),
            consumer: cx.consumer().to_owned(),
            reason: String::new(),
            error: None,
            payload_base64: None,
        };
        Cow::Owned(TakenRequest {
            address,
            correlation_id: cx.correlation_id().to_owned(),
            tenant: None,
            failure,
            announcement: AnnouncedEvent::of::<Q>().names(Q::SUBJECT),
            row: None,
        })
    }
}
