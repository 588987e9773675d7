//! The service that a store belongs to. All services of a database share the tables.

use std::sync::Arc;

/// Qualifies the names of consumers, and selects the rows of one service.
///
/// A store outside a bus has no service. It uses plain names, and sees all rows.
#[derive(Debug, Clone, Default)]
pub(crate) struct ServiceScope(Option<Arc<str>>);

impl ServiceScope {
    /// The name is written into statements. So `~` replaces the characters that a bus refuses anyway.
    pub(crate) fn new(name: &str) -> Self {
        let safe = |c: char| match c {
            'a'..='z' | 'A'..='Z' | '0'..='9' | '-' | '_' => c,
            _ => '~',
        };
        Self(Some(name.chars().map(safe).collect::<String>().into()))
    }

    pub(crate) fn name(&self) -> Option<&str> {
        self.0.as_deref()
    }

    /// The value of a column `service`.
    pub(crate) fn literal(&self) -> String {
        self.name()
            .map_or_else(|| "NULL".to_owned(), |name| format!("'{name}'"))
    }

    /// The name of a consumer in the tables: `shop.mails`.
    pub(crate) fn qualify(&self, consumer: &str) -> String {
        match self.name() {
            Some(service) => format!("{service}.{consumer}"),
            None => consumer.to_owned(),
        }
    }

    /// The plain name of a consumer. `None` if it belongs to another service.
    pub(crate) fn unqualify<'a>(&self, consumer: &'a str) -> Option<&'a str> {
        match self.name() {
            Some(service) => consumer.strip_prefix(service)?.strip_prefix('.'),
            None => Some(consumer),
        }
    }

    /// The condition that `column` has the name of this service.
    pub(crate) fn owns(&self, column: &str) -> String {
        self.name()
            .map_or_else(|| "1 = 1".to_owned(), |name| format!("{column} = '{name}'"))
    }

    /// The same, or that the row belongs to no service: an event that was inserted by SQL, or the pause of a relay.
    pub(crate) fn sees(&self, column: &str) -> String {
        format!("({} OR {column} IS NULL)", self.owns(column))
    }
}
