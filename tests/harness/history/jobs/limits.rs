//! Checks the recorded calls against the limits.

use std::collections::BTreeMap;

use time::OffsetDateTime;

use super::{
    consumers::{EXPORTING, EXPORTS_PER_TENANT, REFRESHES, REFRESHING},
    journal::Call,
};

/// Which calls of a consumer share the slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    Consumer,
    /// The calls of one document or tenant.
    Group,
}

#[derive(Debug)]
pub(super) struct Limit {
    pub(super) name: &'static str,
    consumer: &'static str,
    scope: Scope,
    slots: u32,
}

pub(super) const LIMITS: [Limit; 3] = [
    Limit {
        name: "all refreshes",
        consumer: REFRESHING,
        scope: Scope::Consumer,
        slots: REFRESHES,
    },
    Limit {
        name: "a document's refreshes",
        consumer: REFRESHING,
        scope: Scope::Group,
        slots: 1,
    },
    Limit {
        name: "a tenant's exports",
        consumer: EXPORTING,
        scope: Scope::Group,
        slots: EXPORTS_PER_TENANT,
    },
];

/// How often the calls have put a limit to the test.
///
/// The two cases are counted separately. Under load, one fetch often takes all slots, so the calls of two processes
/// seldom overlap.
#[derive(Debug, Default)]
pub(super) struct LimitCases {
    /// A call has taken the last slot.
    pub(super) reached: usize,
    /// A call has followed a call of another process under the same limit.
    pub(super) shared: usize,
}

impl Limit {
    /// Reports each start that exceeds the limit. `calls` are in the order of their starts.
    pub(super) fn check(&self, calls: &[Call], violations: &mut Vec<String>) -> LimitCases {
        let slots = self.slots as usize;
        let own = calls.iter().filter(|it| it.start.consumer == self.consumer);
        let mut by_group = BTreeMap::<_, Vec<&Call>>::new();
        let mut cases = LimitCases::default();
        for call in own {
            let group = (self.scope == Scope::Group).then_some(call.start.group);
            let running = by_group.entry(group).or_default();
            if running.iter().any(|it| it.start.slot != call.start.slot) {
                cases.shared += 1;
            }
            running.retain(|it| it.ended.line > call.began.line);
            running.push(call);
            if running.len() > slots {
                let name = self.name;
                let calls = Vec::from_iter(running.iter().map(|it| describe(it))).join("; ");
                violations.push(format!("{name}: more than {slots} at a time: {calls}"));
            } else if running.len() == slots {
                cases.reached += 1;
            }
        }
        cases
    }
}

/// The times are those of the day, as in the logs of the nodes.
fn describe(call: &Call) -> String {
    format!(
        "{} in slot {} from {} to {}",
        call.start.group,
        call.start.slot,
        OffsetDateTime::from(call.began.at).time(),
        OffsetDateTime::from(call.ended.at).time()
    )
}
