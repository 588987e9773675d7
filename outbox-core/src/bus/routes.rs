//! Where events go: to the outbox of the bus, or to those that a route names.

use std::{borrow::Cow, slice, sync::Arc};

use crate::{
    error::{StoreError, StoreErrorKind},
    message::subject,
    store::OutboxRecord,
    wake::signal::{Outlet, Signals},
};

/// The outboxes for the events of some subjects.
struct Route {
    subject: String,
    outlets: Vec<Outlet>,
}

/// An outbox with its records.
type Part<'a> = (&'a Outlet, Cow<'a, [OutboxRecord]>);

/// The routes of a bus.
#[derive(Default)]
pub(super) struct Routes {
    routes: Vec<Route>,
    /// The reason why the routes are invalid.
    problem: Option<String>,
}

impl Routes {
    /// `known` are the targets of the store.
    pub(super) fn new(
        routes: Vec<(String, Vec<Arc<str>>)>,
        signals: &Signals,
        known: &[String],
    ) -> Self {
        let mut problem = routes.iter().enumerate().find_map(|(place, (narrow, _))| {
            let (wide, _) = routes
                .iter()
                .take(place)
                .find(|(wide, _)| subject::covers(wide, narrow))?;
            Some(format!(
                "the route for `{narrow}` never applies: put it before that for `{wide}`"
            ))
        });
        let route = |(subject, targets): (String, Vec<Arc<str>>)| {
            if targets.is_empty() {
                problem = Some(format!("the route for `{subject}` has no target"));
            } else if !can_match(&subject) {
                problem = Some(format!("the route for `{subject}` matches no subject"));
            }
            let unknown = targets.iter().find_map(|target| unknown(target, known));
            problem = problem.take().or(unknown);
            let outlets = targets.into_iter().map(|target| signals.outlet(target));
            Route {
                subject,
                outlets: outlets.collect(),
            }
        };
        Self {
            routes: routes.into_iter().map(route).collect(),
            problem,
        }
    }

    /// The outboxes of the first route for this subject.
    pub(super) fn of(&self, subject: &str) -> Result<Option<&[Outlet]>, StoreError> {
        self.check()?;
        let mut routes = self.routes.iter();
        let route = routes.find(|route| subject::matches(&route.subject, subject));
        Ok(route.map(|route| route.outlets.as_slice()))
    }

    /// The records of each outbox, in their order. A record goes to the outboxes of its first route, or else to `own`.
    ///
    /// Events of one type can have different routes, if their subject has fields.
    pub(super) fn divide<'a>(
        &'a self,
        records: &'a [OutboxRecord],
        own: &'a Outlet,
    ) -> Result<Vec<Part<'a>>, StoreError> {
        self.check()?;
        if self.routes.is_empty() {
            return Ok(vec![(own, Cow::Borrowed(records))]);
        }
        let mut parts: Vec<Part<'a>> = Vec::new();
        for record in records {
            for outlet in self.of(&record.subject)?.unwrap_or(slice::from_ref(own)) {
                match parts.iter_mut().find(|(it, _)| it.target == outlet.target) {
                    Some((_, records)) => records.to_mut().push(record.clone()),
                    None => parts.push((outlet, Cow::Borrowed(slice::from_ref(record)))),
                }
            }
        }
        Ok(parts)
    }

    pub(super) fn outlets(&self) -> impl Iterator<Item = &Outlet> {
        self.routes.iter().flat_map(|route| &route.outlets)
    }

    pub(super) fn check(&self) -> Result<(), StoreError> {
        self.problem
            .clone()
            .map_or(Ok(()), |problem| Err(refused(problem)))
    }
}

/// Why the store cannot write to this target.
pub(super) fn unknown(target: &str, known: &[String]) -> Option<String> {
    let is_known = known.is_empty() || known.iter().any(|known| known == target);
    (!is_known).then(|| {
        format!(
            "the store does not know the target {target:?}: add it where the store is built (it has {})",
            known.join(", ")
        )
    })
}

pub(super) fn refused(problem: String) -> StoreError {
    StoreError::new(StoreErrorKind::Configuration, "find the outbox", problem)
}

/// Whether a filter matches a subject that `publish` accepts. For example, `$SYS.>` does not.
fn can_match(filter: &str) -> bool {
    subject::is_filter(filter) && subject::validate(&filter.replace(['*', '>'], "x")).is_ok()
}
