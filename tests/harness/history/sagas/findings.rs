//! Runs the checks of the sagas, and counts the cases that the history has reached.

use std::{collections::BTreeMap, time::Duration};

use outbox_core::BoxError;
use tokio::time::{Instant, sleep};

use super::{plan::CYCLE, results};
use crate::history::{service::Service, world::World};

/// A history continues for at most so long after its faults, to order the missing meals.
const MAX_EXTENSION: Duration = Duration::from_secs(90);

/// The name of each case, and its rows. Each cycle of meals reaches all of them before it comes to rest.
const CASES: [(&str, &str); 8] = [
    (
        "joins",
        "saga_ends WHERE asker = 'shop meal' AND missing = 0",
    ),
    ("ends with open steps", "saga_ends WHERE missing > 0"),
    (
        "dead steps",
        "saga_outcomes WHERE kind = 'dead' AND taker <> 'caller'",
    ),
    (
        "replies after a dead step",
        "saga_steps AS s WHERE rejections > 0 AND EXISTS \
         (SELECT 1 FROM saga_outcomes AS o WHERE o.request = s.request AND o.taker = s.asker AND o.kind <> 'dead')",
    ),
    (
        "steps that died again",
        "saga_steps AS s WHERE rejections > 1 AND EXISTS (SELECT 1 FROM saga_cooked AS c WHERE c.request = s.request)",
    ),
    ("retried commands", "saga_applied WHERE attempt > 1"),
    (
        "replies to the caller",
        "saga_outcomes WHERE taker = 'caller' AND kind = 'reply'",
    ),
    (
        "failures of the caller",
        "saga_outcomes WHERE taker = 'caller' AND kind = 'dead'",
    ),
];

/// These cases depend on the deploys, or on a race.
const RACES: [(&str, &str); 5] = [
    (
        "commands with the new state",
        "saga_applied WHERE seating = 'Terrace'",
    ),
    (
        "replies in `meals`",
        "saga_outcomes WHERE consumer = 'meals' AND kind <> 'dead'",
    ),
    (
        "replies in `serving`",
        "saga_outcomes WHERE consumer = 'serving'",
    ),
    (
        "commands in a build with the old state",
        "saga_applied WHERE number % 2 = 0 AND seating = 'Inside'",
    ),
    (
        "deadlines before a command",
        "saga_deadlines AS d WHERE EXISTS (SELECT 1 FROM saga_applied AS a WHERE a.number = d.number AND a.previous = d.commands)",
    ),
];

/// The summary of the sagas of a history.
#[derive(Debug, Clone, Default)]
pub struct SagaFindings {
    /// The keys, each with three sagas and a caller.
    pub meals: i64,
    /// How often each case has happened. A history that lacks one of them proves too little.
    pub cases: BTreeMap<&'static str, i64>,
    /// The same for the cases that a history can miss.
    pub races: BTreeMap<&'static str, i64>,
}

/// Checks the sagas of a history that has come to rest.
pub(crate) async fn check(world: &World, violations: &mut Vec<String>) -> SagaFindings {
    let checked = results::check(&world.db.connection, violations).await;
    checked.expect("read the results of the sagas");
    let meals = world.count(Service::Shop, "*", "meals").await;
    SagaFindings {
        meals: meals.expect("count the meals"),
        cases: count(world, &CASES).await.expect("count the cases"),
        races: count(world, &RACES).await.expect("count the races"),
    }
}

/// Waits until the ordered meals have each case. Faults can keep the waiter from ordering.
pub(crate) async fn await_cases(world: &World) {
    let deadline = Instant::now() + MAX_EXTENSION;
    while Instant::now() < deadline {
        let meals = world.count(Service::Shop, "*", "meals").await;
        if meals.is_ok_and(|meals| meals >= CYCLE) {
            return;
        }
        sleep(Duration::from_millis(500)).await;
    }
}

async fn count(
    world: &World,
    cases: &[(&'static str, &str)],
) -> Result<BTreeMap<&'static str, i64>, BoxError> {
    let mut counts = BTreeMap::new();
    for &(case, rows) in cases {
        counts.insert(case, world.count(Service::Shop, "*", rows).await?);
    }
    Ok(counts)
}
