//! Derives the names that a service has on the server. Records and checks the owner of its durables and of its
//! dead-letter stream.

use std::{fmt, sync::Arc};

use outbox_core::broker::{BrokerError, BrokerErrorKind, Owner};

use crate::{
    api::{Api, ApiError, JsonSettings, metadata},
    namespace::{self, Namespace},
    topology::Topology,
};

const INSTALLATION: &str = "outbox.installation";
const DATABASE: &str = "outbox.database";
const SERVICE: &str = "outbox.service";
const CONSUMER: &str = "outbox.consumer";

/// The namespace and the service on whose behalf the broker is used.
#[derive(Debug, Clone)]
pub(crate) struct NatsScope {
    pub(crate) namespace: Namespace,
    /// The service and its installation. With `None`, names contain no service, and no owner is checked.
    pub(crate) owner: Option<Arc<Owner>>,
}

/// The result of comparing the owner in the metadata of a durable or a dead-letter stream with the owner in a
/// [`NatsScope`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ownership {
    Own,
    Unrecorded,
    /// The owner is the same service with another database.
    OtherInstallation,
    /// The owner is another namespace, service or consumer whose names result in the same name on the server. For
    /// example, the consumer `mails` of the service `shop_eu` and the consumer `eu_mails` of `shop` both get
    /// `shop_eu_mails`.
    OtherName,
}

/// How a check of the owner treats a durable or a stream that records no owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MissingOwner {
    Accept,
    Refuse,
}

impl MissingOwner {
    /// Returns `Refuse` for [`Topology::Verify`], which forbids changes on the server, so a missing owner cannot be
    /// added. The other topologies accept a missing owner, and then record one.
    pub(crate) const fn under(topology: Topology) -> Self {
        match topology {
            Topology::Verify => Self::Refuse,
            Topology::Ensure | Topology::Apply => Self::Accept,
        }
    }
}

impl NatsScope {
    pub(crate) fn service(&self) -> Option<&str> {
        self.owner.as_ref().map(|owner| owner.service.as_ref())
    }

    /// Returns the name of a consumer's durable.
    pub(crate) fn durable(&self, consumer: &str) -> String {
        match self.service() {
            Some(service) => self.namespace.name(&format!("{service}_{consumer}")),
            None => self.namespace.name(consumer),
        }
    }

    /// Returns the name of the consumer that a durable belongs to, or `None` if the durable is outside this scope.
    pub(crate) fn consumer<'a>(
        &self,
        durable: &'a str,
        settings: &JsonSettings,
    ) -> Option<&'a str> {
        let consumer = durable.strip_prefix(&self.durable(""))?;
        let own = has_outbox_mark(settings)
            && metadata::get(settings, namespace::KEY) == self.namespace.get()
            && self.ownership(settings, Some(consumer)) == Ownership::Own;
        own.then_some(consumer)
    }

    /// Lists the streams that can hold messages of the namespace. Without a namespace, it lists all streams.
    pub(crate) async fn streams(&self, api: &Api) -> Result<Vec<String>, ApiError> {
        let mut streams = api.streams().await?;
        if self.namespace.get().is_some() {
            let located = api.streams_of(&self.namespace.subject(">")).await?;
            let prefix = self.namespace.name("");
            streams.retain(|stream| stream.starts_with(&prefix) || located.contains(stream));
        }
        Ok(streams)
    }

    /// Records the owner in the settings of a consumer's durable, or of the dead-letter stream.
    pub(crate) fn stamp(&self, settings: &mut JsonSettings, consumer: Option<&str>) {
        metadata::set(settings, namespace::KEY, self.namespace.get());
        if let Some(owner) = &self.owner {
            metadata::set(
                settings,
                INSTALLATION,
                Some(&owner.installation.to_string()),
            );
            metadata::set(settings, DATABASE, Some(&owner.database));
            metadata::set(settings, SERVICE, self.service());
            metadata::set(settings, CONSUMER, consumer);
        }
    }

    pub(crate) fn ownership(&self, settings: &JsonSettings, consumer: Option<&str>) -> Ownership {
        let Some(owner) = &self.owner else {
            return Ownership::Own;
        };
        let recorded = |key| metadata::get(settings, key);
        let Some(installation) = recorded(INSTALLATION) else {
            return Ownership::Unrecorded;
        };
        let names = [namespace::KEY, SERVICE, CONSUMER].map(recorded);
        if names != [self.namespace.get(), self.service(), consumer] {
            Ownership::OtherName
        } else if installation.parse() == Ok(owner.installation) {
            Ownership::Own
        } else {
            Ownership::OtherInstallation
        }
    }

    /// Fails if `settings` record another owner. `what` names the durable or the stream in the error.
    pub(crate) fn check(
        &self,
        what: &dyn fmt::Display,
        settings: &JsonSettings,
        consumer: Option<&str>,
        missing_owner: MissingOwner,
    ) -> Result<Ownership, BrokerError> {
        let Some(owner) = &self.owner else {
            return Ok(Ownership::Own);
        };
        let Owner {
            service,
            installation,
            database,
            ..
        } = &**owner;
        let message = match self.ownership(settings, consumer) {
            Ownership::Unrecorded if missing_owner == MissingOwner::Refuse => format!(
                "{what} records no owner. To assign it to installation \
                 {installation} (database `{database}`), run `outbox take-over --service {service}`"
            ),
            Ownership::OtherInstallation => format!(
                "{what} belongs to {}, but this process has installation {installation} (database `{database}`). A second \
                 database, such as a tenant or staging, needs `JetStream::builder().namespace(..)`, and a copy first needs \
                 `outbox prepare-copy`. Only if this database replaces the other one, run `outbox take-over --service {service}`",
                installation_of(settings)
            ),
            Ownership::OtherName => format!(
                "{what} belongs to {} of {}. The same name is needed for {} of installation {installation} (database \
                 `{database}`). Rename the consumer, the service or the namespace",
                describe_names(
                    metadata::get(settings, namespace::KEY),
                    metadata::get(settings, SERVICE).unwrap_or_default(),
                    metadata::get(settings, CONSUMER)
                ),
                installation_of(settings),
                describe_names(self.namespace.get(), service, consumer),
            ),
            accepted => return Ok(accepted),
        };
        Err(BrokerError::new(BrokerErrorKind::Configuration, message))
    }
}

/// Returns whether a stream holds the dead letters of a service. Only a dead-letter stream has a service's name in its
/// metadata.
pub(crate) fn holds_dead_letters(settings: &JsonSettings) -> bool {
    metadata::get(settings, SERVICE).is_some()
}

/// Describes the installation that `settings` record, for an error message.
pub(crate) fn installation_of(settings: &JsonSettings) -> String {
    let installation = metadata::get(settings, INSTALLATION).unwrap_or_default();
    let database = metadata::get(settings, DATABASE).unwrap_or_default();
    format!("installation {installation} (database `{database}`)")
}

fn describe_names(namespace: Option<&str>, service: &str, consumer: Option<&str>) -> String {
    let consumer = consumer.map(|consumer| format!("consumer `{consumer}` of "));
    let namespace = namespace.map(|namespace| format!(" in namespace `{namespace}`"));
    format!(
        "{}service `{service}`{}",
        consumer.unwrap_or_default(),
        namespace.unwrap_or_default()
    )
}

/// Returns whether the settings have the mark that outbox puts on its durables.
fn has_outbox_mark(settings: &JsonSettings) -> bool {
    metadata::get(settings, "outbox") == Some("1")
}
