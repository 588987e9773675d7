//! This module identifies a broker, and the service that owns consumers in the broker.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

const DATABASE: &str = "the database";

/// The owner of consumers and dead letters: one service in one database.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Owner {
    /// The service's name: 1 to 64 ASCII letters, digits, `-` and `_`.
    pub service: String,
    /// The id of the set of outbox's tables that contains the service's inbox. Tables that are dropped and created
    /// again get another id.
    pub installation: Uuid,
    /// The name of the database, for errors. It contains no host and no credentials.
    pub database: String,
}

impl Owner {
    /// Creates an owner.
    #[must_use]
    pub const fn new(service: String, installation: Uuid, database: String) -> Self {
        Self {
            service,
            installation,
            database,
        }
    }
}

/// Identifies a broker. It is stored in the database, so it contains no credentials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BrokerInfo {
    /// The product, such as `NATS JetStream`.
    pub kind: String,
    /// The configured servers, such as `nats-1:4222`. Empty if the broker has none.
    pub addresses: Vec<String>,
    /// The name that separates this deployment's subjects and streams from those of other deployments on the same
    /// servers. `None` if the broker is used without such a name.
    pub namespace: Option<String>,
    /// Further settings that tools need to find a service's consumers and dead letters. Their names depend on the broker.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,

    /// Whether all messages of the broker go through the queues in the database, as those of RabbitMQ and Kafka do. The
    /// runtime sets this field.
    #[serde(default)]
    pub is_source: bool,
}

impl BrokerInfo {
    /// Describes a broker without addresses and without a namespace.
    pub fn new(kind: impl Into<String>) -> Self {
        Self {
            kind: kind.into(),
            addresses: Vec::new(),
            namespace: None,
            is_source: false,
            settings: BTreeMap::new(),
        }
    }

    /// Describes the broker in the database.
    #[must_use]
    pub fn database() -> Self {
        Self::new(DATABASE)
    }

    /// Returns whether this value describes the broker in the database.
    #[must_use]
    pub fn is_database(&self) -> bool {
        self.kind == DATABASE
    }

    /// Returns the name by which `replaces_broker` and `outbox forget-broker` know the broker: `database`, or the first word of
    /// its kind in lower case. A namespace follows after a slash, as in `nats/staging`.
    #[must_use]
    pub fn name(&self) -> String {
        let kind = self
            .kind
            .trim_start_matches("the ")
            .split(' ')
            .next()
            .unwrap_or_default()
            .to_lowercase();
        match &self.namespace {
            Some(namespace) => format!("{kind}/{namespace}"),
            None => kind,
        }
    }

    /// Returns whether `self` and `other` describe one broker. They must have the same kind and namespace, and either a
    /// common address or no addresses.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        let is_common = |address| other.addresses.contains(address);
        self.kind == other.kind
            && self.namespace == other.namespace
            && (self.addresses == other.addresses || self.addresses.iter().any(is_common))
    }
}

impl fmt::Display for BrokerInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.kind)?;
        if !self.addresses.is_empty() {
            write!(f, " at {}", self.addresses.join(", "))?;
        }
        match &self.namespace {
            Some(namespace) => write!(f, " with namespace `{namespace}`"),
            None => Ok(()),
        }
    }
}
