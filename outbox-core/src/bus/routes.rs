//! Chooses the outboxes of an event: the targets of the first route that matches its subject, or else the bus's own target.

use std::{borrow::Cow, slice, sync::Arc};

use crate::{
    error::{StoreError, StoreErrorKind},
    message::subject,
    store::OutboxRecord,
    wake::signal::{TargetOutbox, WakeSignals},
};

/// A route as the user has passed it to the builder.
pub(super) struct RouteSpec {
    pub(super) filter: String,
    pub(super) targets: Vec<Arc<str>>,
}

/// The outboxes for the events whose subjects match a filter.
struct TargetRoute {
    filter: String,
    outboxes: Vec<TargetOutbox>,
}

/// The records that go to one outbox.
pub(super) struct RoutedRecords<'a> {
    pub(super) outbox: &'a TargetOutbox,
    pub(super) records: Cow<'a, [OutboxRecord]>,
}

/// The routes of a bus, in the order in which they are tried.
#[derive(Default)]
pub(super) struct TargetRoutes {
    routes: Vec<TargetRoute>,
    /// The reason why the routes are invalid. `BusBuilder::build` returns no error, so each use of the routes returns
    /// this reason as its error.
    problem: Option<String>,
}

impl TargetRoutes {
    pub(super) fn new(
        specs: Vec<RouteSpec>,
        signals: &WakeSignals,
        known_targets: &[String],
    ) -> Self {
        let problem = find_problem(&specs, known_targets);
        let routes = specs.into_iter().map(|spec| TargetRoute {
            filter: spec.filter,
            outboxes: spec
                .targets
                .into_iter()
                .map(|target| signals.outbox(target))
                .collect(),
        });
        Self {
            routes: routes.collect(),
            problem,
        }
    }

    /// Returns the outboxes of the first route that matches `subject`.
    pub(super) fn find(&self, subject: &str) -> Result<Option<&[TargetOutbox]>, StoreError> {
        self.check()?;
        let mut routes = self.routes.iter();
        let route = routes.find(|route| subject::matches(&route.filter, subject));
        Ok(route.map(|route| route.outboxes.as_slice()))
    }

    /// Groups `records` by outbox, and keeps their order. A record without a route goes to `own`.
    ///
    /// Each record is routed separately. Events of one type can have different routes, because their subjects can
    /// contain values of their fields.
    pub(super) fn divide<'a>(
        &'a self,
        records: &'a [OutboxRecord],
        own: &'a TargetOutbox,
    ) -> Result<Vec<RoutedRecords<'a>>, StoreError> {
        self.check()?;
        if self.routes.is_empty() {
            return Ok(vec![RoutedRecords {
                outbox: own,
                records: Cow::Borrowed(records),
            }]);
        }
        let mut groups: Vec<RoutedRecords<'a>> = Vec::new();
        for record in records {
            for outbox in self.find(&record.subject)?.unwrap_or(slice::from_ref(own)) {
                match groups
                    .iter_mut()
                    .find(|group| group.outbox.target == outbox.target)
                {
                    Some(group) => group.records.to_mut().push(record.clone()),
                    None => groups.push(RoutedRecords {
                        outbox,
                        records: Cow::Borrowed(slice::from_ref(record)),
                    }),
                }
            }
        }
        Ok(groups)
    }

    pub(super) fn outboxes(&self) -> impl Iterator<Item = &TargetOutbox> {
        self.routes.iter().flat_map(|route| &route.outboxes)
    }

    pub(super) fn check(&self) -> Result<(), StoreError> {
        match &self.problem {
            Some(problem) => Err(configuration_error(problem.clone())),
            None => Ok(()),
        }
    }
}

/// Returns one reason why the routes are invalid, if there is any.
fn find_problem(specs: &[RouteSpec], known_targets: &[String]) -> Option<String> {
    let mut targets = specs.iter().flat_map(|spec| &spec.targets);
    specs
        .iter()
        .rev()
        .find_map(unusable_route)
        .or_else(|| shadowed_route(specs))
        .or_else(|| targets.find_map(|target| unknown_target(target, known_targets)))
}

/// Returns an error text if the route has no target, or if its filter matches no subject.
fn unusable_route(spec: &RouteSpec) -> Option<String> {
    let filter = &spec.filter;
    if spec.targets.is_empty() {
        Some(format!("the route for `{filter}` has no target"))
    } else if !can_match(filter) {
        Some(format!("the route for `{filter}` matches no subject"))
    } else {
        None
    }
}

/// Returns an error text for the first route that can never apply, because an earlier route matches all its subjects.
fn shadowed_route(specs: &[RouteSpec]) -> Option<String> {
    let filters = || specs.iter().map(|spec| &spec.filter);
    filters().enumerate().find_map(|(position, narrow)| {
        let wide = filters()
            .take(position)
            .find(|wide| subject::covers(wide, narrow))?;
        Some(format!(
            "the route for `{narrow}` never applies: put it before that for `{wide}`"
        ))
    })
}

/// Returns an error text if `target` is not among `known_targets`, the targets that have an outbox table. An empty list
/// means that the store cannot list its targets, so any target is accepted.
pub(super) fn unknown_target(target: &str, known_targets: &[String]) -> Option<String> {
    if known_targets.is_empty() || known_targets.iter().any(|known| known == target) {
        return None;
    }
    Some(format!(
        "the store does not know the target {target:?}: add it where the store is built (it has {})",
        known_targets.join(", ")
    ))
}

pub(super) fn configuration_error(problem: String) -> StoreError {
    StoreError::new(StoreErrorKind::Configuration, "find the outbox", problem)
}

/// Returns whether a filter matches any subject that `publish` accepts. For example, `$SYS.>` does not.
fn can_match(filter: &str) -> bool {
    subject::is_filter(filter) && subject::validate(&filter.replace(['*', '>'], "x")).is_ok()
}
