//! Checks and records the owner of the dead-letter stream.

use outbox_core::broker::BrokerError;

use super::Dlq;
use crate::{
    api::{ApiError, JsonSettings, code},
    scope::{MissingOwner, Ownership},
    topology::Topology,
};

/// The settings of a dead-letter stream that records no other owner than this service and installation.
pub(crate) struct CheckedDlq {
    ownership: Ownership,
    settings: JsonSettings,
}

impl Dlq {
    /// Creates the dead-letter stream, or compares the existing stream with the desired settings. Records this service
    /// and installation as the stream's owner, if the stream has no owner.
    pub(crate) async fn ensure(&self) -> Result<(), BrokerError> {
        self.check_if_permitted().await?;
        self.spec.ensure(&self.api, self.topology).await?;
        // The owner is checked again, because a service of the same name with another database may have created the
        // stream at the same time.
        match self.check_if_permitted().await? {
            Some(CheckedDlq {
                ownership: Ownership::Unrecorded,
                settings,
            }) => self.stamp(settings).await,
            _ => Ok(()),
        }
    }

    /// Fails if the stream's settings differ from those of the code.
    pub(crate) async fn compare(&self) -> Result<(), BrokerError> {
        self.spec
            .ensure(&self.api, Topology::Verify)
            .await
            .map(drop)
    }

    /// Fails if the dead-letter stream belongs to another service or installation. Returns `None` if the check is
    /// impossible, for example without the permission to read the stream's settings. That is acceptable, because each
    /// durable of a consumer also records its owner, and is checked too.
    pub(crate) async fn check_if_permitted(&self) -> Result<Option<CheckedDlq>, BrokerError> {
        if self.scope.owner.is_none() {
            return Ok(None);
        }
        match self.api.stream(&self.stream).await {
            Ok(info) => Ok(Some(CheckedDlq {
                ownership: self.check(&info.config, MissingOwner::under(self.topology))?,
                settings: info.config,
            })),
            Err(error) if error.is(code::STREAM_NOT_FOUND) || error.is_denied() => Ok(None),
            Err(error) => Err(self.unknown_owner(&error)),
        }
    }

    pub(crate) fn check(
        &self,
        settings: &JsonSettings,
        missing_owner: MissingOwner,
    ) -> Result<Ownership, BrokerError> {
        let what = format_args!("dead-letter stream `{}`", self.stream);
        self.scope.check(&what, settings, None, missing_owner)
    }

    /// Reads the stream's settings. Returns `None` if the stream does not exist.
    pub(crate) async fn settings(&self) -> Result<Option<JsonSettings>, BrokerError> {
        match self.api.stream(&self.stream).await {
            Ok(info) => Ok(Some(info.config)),
            Err(error) if error.is(code::STREAM_NOT_FOUND) => Ok(None),
            Err(error) => Err(self.unknown_owner(&error)),
        }
    }

    pub(crate) async fn stamp(&self, mut settings: JsonSettings) -> Result<(), BrokerError> {
        self.scope.stamp(&mut settings, None);
        let updated = self.api.update_stream(&self.stream, settings).await;
        updated.map_err(|error| self.failed("record the owner", &error))
    }

    fn unknown_owner(&self, error: &ApiError) -> BrokerError {
        self.failed("read the owner of the dead letters", error)
    }
}
