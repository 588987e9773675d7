//! Limits a store to the rows of its service, because all services of a database share the tables.

use std::sync::Arc;

use super::dialect::{Fragment, literal, sql};

/// The service to which a `SeaOrm` value belongs. The scope prefixes the names of consumers with the service's name,
/// and builds the SQL conditions that select the service's rows.
///
/// A `SeaOrm` value that belongs to no `Bus` has no service. It uses names without a prefix, and sees all rows.
#[derive(Debug, Clone, Default)]
pub(crate) struct ServiceScope(Option<Arc<str>>);

impl ServiceScope {
    /// Creates the scope of the service `name`. The name is written into statements as a [literal](literal::name), so `~`
    /// replaces each character that is not valid in a service's name.
    pub(crate) fn new(name: &str) -> Self {
        Self(Some(literal::safe_name(name).into()))
    }

    pub(crate) fn name(&self) -> Option<&str> {
        self.0.as_deref()
    }

    /// Returns the service's name as an SQL literal, or `NULL` if there is no service.
    pub(crate) fn literal(&self) -> Fragment {
        self.name().map_or_else(|| sql!("NULL"), literal::name)
    }

    /// Returns the name that a consumer has in the tables, such as `shop.mails`.
    pub(crate) fn qualify(&self, consumer: &str) -> String {
        match self.name() {
            Some(service) => format!("{service}.{consumer}"),
            None => consumer.to_owned(),
        }
    }

    /// Returns a consumer's name without the service. `None` if the consumer belongs to another service.
    pub(crate) fn unqualify<'a>(&self, consumer: &'a str) -> Option<&'a str> {
        match self.name() {
            Some(service) => consumer.strip_prefix(service)?.strip_prefix('.'),
            None => Some(consumer),
        }
    }

    /// Returns the condition that `column` has the name of this service.
    pub(crate) fn owns(&self, column: &'static str) -> Fragment {
        self.name().map_or_else(
            || sql!("1 = 1"),
            |name| sql!("{column} = {literal::name(name)}"),
        )
    }

    /// Returns the condition that a row belongs to this service or to none. An event that was inserted by SQL has no
    /// service, and neither has the pause of a relay.
    pub(crate) fn sees(&self, column: &'static str) -> Fragment {
        sql!("({self.owns(column)} OR {column} IS NULL)")
    }
}
