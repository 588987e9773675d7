//! This module checks the options that limit a consumer across its processes.

use std::sync::Arc;

use crate::{
    broker::{ConsumerLimits, KeyLimit, Replace, TenantReader},
    handler::HandlerInfo,
};

/// The limits as the user has set them.
#[derive(Debug, Default)]
pub(super) struct LimitOptions {
    pub(super) latest_per_key: Option<Replace>,
    pub(super) per_key: Option<u32>,
    pub(super) per_tenant: Option<u32>,
    pub(super) global: Option<u32>,
}

impl LimitOptions {
    /// Returns the name and the value of each option that is set to a number of messages.
    fn numbers(&self) -> impl Iterator<Item = (&'static str, u32)> {
        [
            ("concurrency_per_key", self.per_key),
            ("concurrency_per_tenant", self.per_tenant),
            ("global_concurrency", self.global),
        ]
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
    }

    /// Returns the name of the first option that is set to a number of messages.
    pub(super) fn first_number(&self) -> Option<&'static str> {
        self.numbers().map(|(name, _)| name).next()
    }

    /// Returns the names of the options that limit the messages of one key or tenant.
    pub(super) fn for_keys(&self) -> impl Iterator<Item = &'static str> {
        [
            ("latest_per_key", self.latest_per_key.is_some()),
            ("concurrency_per_key", self.per_key.is_some()),
            ("concurrency_per_tenant", self.per_tenant.is_some()),
        ]
        .into_iter()
        .filter_map(|(name, is_set)| is_set.then_some(name))
    }

    /// Checks the values, and returns the limits of a consumer with these handlers. An error says what to change.
    pub(super) fn build(
        &self,
        handlers: &[&HandlerInfo],
        tenant_name: &Arc<str>,
    ) -> Result<ConsumerLimits, String> {
        if let Some((name, _)) = self.numbers().find(|(_, value)| *value == 0) {
            return Err(format!("`{name}` must be at least 1"));
        }
        let key_limit = match (self.per_tenant, self.per_key) {
            (Some(slots), _) => {
                let token =
                    |handler: &&HandlerInfo| (handler.route, handler.tenant_token(tenant_name));
                let reader = TenantReader {
                    name: Arc::clone(tenant_name),
                    tokens: handlers.iter().map(token).collect(),
                };
                Some(KeyLimit::PerTenant(slots, reader))
            }
            (None, Some(slots)) => Some(KeyLimit::PerKey(slots)),
            (None, None) => self.latest_per_key.map(KeyLimit::Latest),
        };
        Ok(ConsumerLimits {
            key_limit,
            global_concurrency: self.global,
            has_rate_limit: false,
        })
    }
}
