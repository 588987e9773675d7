//! Chooses the handler of a consumer that gets a message, by the message's type and subject.

use std::{cmp::Reverse, fmt};

use super::subject;

/// The messages that a handler takes. At least one field is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Route<'a> {
    /// The type of the handler's event. The value is `None` for a handler whose argument is `Json` or `Bytes`, which
    /// takes messages of any type.
    pub(crate) event_type: Option<&'a str>,
    /// The subject filter from `#[handler(subject = ..)]`.
    pub(crate) filter: Option<&'a str>,
}

impl<'a> Route<'a> {
    pub(crate) fn takes(&self, event_type: &str, subject: &str) -> bool {
        self.event_type.is_none_or(|own| own == event_type)
            && self
                .filter
                .is_none_or(|filter| subject::matches(filter, subject))
    }

    /// Returns the handler's label for metrics. A message's own type and subject cannot be labels, because publishers can
    /// create any number of them.
    pub(crate) fn label(&self) -> &'a str {
        self.event_type.or(self.filter).unwrap_or_default()
    }
}

impl fmt::Display for Route<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.label())?;
        match self.event_type.and(self.filter) {
            Some(filter) => write!(f, " on {filter}"),
            None => Ok(()),
        }
    }
}

/// One value per handler, sorted so that the most specific route comes first. Routes with a type precede routes without one,
/// and narrower filters precede wider filters.
#[derive(Debug, Clone)]
pub(crate) struct Routes<T>(Vec<(Route<'static>, T)>);

impl<T> Default for Routes<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Routes<T> {
    pub(crate) fn find(&self, event_type: &str, subject: &str) -> Option<&T> {
        let found = self
            .0
            .iter()
            .find(|(route, _)| route.takes(event_type, subject));
        found.map(|(_, value)| value)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|(_, value)| value)
    }
}

impl<T> FromIterator<(Route<'static>, T)> for Routes<T> {
    fn from_iter<I: IntoIterator<Item = (Route<'static>, T)>>(routes: I) -> Self {
        let mut routes = Vec::from_iter(routes);
        let filters: Vec<_> = routes
            .iter()
            .filter_map(|(route, _)| route.filter)
            .collect();
        // A filter covers another filter if it matches all subjects of that filter. So the count of filters that cover
        // a filter measures how narrow it is.
        let covered_by = |narrow| {
            filters
                .iter()
                .filter(|wide| subject::covers(wide, narrow))
                .count()
        };
        routes.sort_by_key(|(route, _)| {
            let narrowness = route.filter.map(covered_by);
            (
                route.event_type.is_none(),
                Reverse(narrowness),
                route.label(),
            )
        });
        Self(routes)
    }
}
