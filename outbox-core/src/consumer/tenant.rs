//! A [`Tenant`] says where the messages of a consumer name their tenant.

use crate::{
    broker::{KeyLimit, TenantLocation, TenantReader},
    handler::HandlerInfo,
    store::DEFAULT_TENANT,
};

/// The location in a message that names its tenant. Pass it to
/// [`Consumer::concurrency_per_tenant`](crate::Consumer::concurrency_per_tenant).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tenant(NamedLocation);

#[derive(Debug, Clone, PartialEq, Eq)]
enum NamedLocation {
    Header(String),
    SubjectField(String),
}

impl Tenant {
    /// The tenant is the value of a header, which [`PublishOptions::header`](crate::PublishOptions::header) sets. The
    /// name is compared without case. All messages without the header count as one tenant.
    pub fn header(name: impl Into<String>) -> Self {
        Self(NamedLocation::Header(name.into()))
    }

    /// The tenant is a field of the subject, such as `tenant` in `#[event(subject = "shop.{tenant}.orders.placed")]`.
    ///
    /// The runtime refuses a handler whose event lacks the field in its subject.
    pub fn subject_field(name: impl Into<String>) -> Self {
        Self(NamedLocation::SubjectField(name.into()))
    }

    /// Returns the reader for a consumer with these handlers. An error says what to change.
    pub(super) fn reader(&self, handlers: &[&HandlerInfo]) -> Result<TenantReader, String> {
        let location = match &self.0 {
            NamedLocation::Header(name) if !is_header_name(name) => {
                return Err(format!(
                    "{name:?} in `Tenant::header` is not the name of a header: use printable ASCII without blanks and \
                     colons"
                ));
            }
            NamedLocation::Header(name) => TenantLocation::Header(name.clone()),
            NamedLocation::SubjectField(name) => {
                let indexes = handlers
                    .iter()
                    .map(|handler| Ok((handler.route, token_index(handler, name)?)));
                TenantLocation::SubjectToken(indexes.collect::<Result<_, String>>()?)
            }
        };
        Ok(TenantReader(location))
    }
}

/// Returns the header in which operators find the tenant, if the consumer's limit names one.
pub(super) fn described_header(limit: Option<&KeyLimit>) -> Option<String> {
    match limit {
        Some(KeyLimit::PerTenant(_, TenantReader(TenantLocation::Header(name)))) => {
            Some(name.clone())
        }
        _ => None,
    }
}

/// Returns the index of the subject's token in which operators find the tenant of a handler's messages.
pub(super) fn described_token(limit: Option<&KeyLimit>, handler: &HandlerInfo) -> Option<usize> {
    match limit {
        Some(KeyLimit::PerTenant(_, TenantReader(location))) => match location {
            TenantLocation::Header(_) => None,
            TenantLocation::SubjectToken(indexes) => indexes.of_route(handler.route).copied(),
        },
        _ => token_index(handler, DEFAULT_TENANT).ok(),
    }
}

fn is_header_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b':')
}

/// Returns the index of the token that has `field` in the subject of the handler's event.
fn token_index(handler: &HandlerInfo, field: &str) -> Result<usize, String> {
    // The template has the path `order.tenant` as `{order_tenant}`, and the method `region()` as `{region}`.
    let placeholder = format!("{{{}}}", field.trim_end_matches("()").replace('.', "_"));
    let template = handler.subject_template.unwrap_or(handler.subject);
    let index = template.split('.').position(|token| token == placeholder);
    index.ok_or_else(|| {
        format!(
            "`concurrency_per_tenant` needs the field `{placeholder}` in the subject `{template}` of handler `{}`: add \
             the field to the event's subject, or use `Tenant::header`",
            handler.name
        )
    })
}
