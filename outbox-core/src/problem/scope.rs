//! This module finds what the failures of a problem have in common.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::text::one_line;

/// Fewer failures than this can share their key or tenant by chance.
const MIN_FAILURES: u64 = 3;

/// The one ordering key, tenant or process that all failures of a [`Problem`](super::Problem) share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum FailureScope {
    /// All failed messages have this ordering key.
    Key(String),
    /// All failed messages belong to this tenant. Only a consumer with `concurrency_per_tenant` reports this.
    Tenant(String),
    /// Of the consumer's processes, only the process with this name reports failures.
    Process(String),
}

impl fmt::Display for FailureScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(key) => write!(f, "with key `{key}`"),
            Self::Tenant(tenant) => write!(f, "for tenant `{tenant}`"),
            Self::Process(host) => write!(f, "in `{host}`"),
        }
    }
}

/// The key and the tenant of a message that has failed.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FailedMessage<'a> {
    pub(crate) key: Option<&'a str>,
    pub(crate) tenant: Option<&'a str>,
}

/// Counts how many of the latest failures share their key, and how many share their tenant.
#[derive(Debug, Default)]
pub(crate) struct ScopeTracker {
    key: Streak,
    tenant: Streak,
}

impl ScopeTracker {
    pub(crate) fn record(&mut self, message: FailedMessage<'_>) {
        self.key.record(message.key);
        self.tenant.record(message.tenant);
    }

    /// Returns what the latest `failures` failures share. A key takes precedence, because it is narrower than a tenant.
    pub(crate) fn scope(&self, failures: u64) -> Option<FailureScope> {
        let failures = failures.max(MIN_FAILURES);
        let key = self.key.shared_by(failures).map(FailureScope::Key);
        key.or_else(|| self.tenant.shared_by(failures).map(FailureScope::Tenant))
    }
}

/// The latest value, and the number of times in a row that it has occurred.
#[derive(Debug, Default)]
struct Streak {
    value: Option<String>,
    length: u64,
}

impl Streak {
    fn record(&mut self, value: Option<&str>) {
        if self.value.as_deref() != value {
            self.value = value.map(str::to_owned);
            self.length = 0;
        }
        self.length += 1;
    }

    fn shared_by(&self, failures: u64) -> Option<String> {
        let value = self.value.as_deref().filter(|_| self.length >= failures)?;
        Some(one_line(value, 200))
    }
}
