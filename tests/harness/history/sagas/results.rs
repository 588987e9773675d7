//! What must be true of the sagas' rows. No fault excuses a violation here.

use std::collections::{BTreeMap, HashMap};

use sea_orm::{DatabaseConnection, DbErr, FromQueryResult, Statement};

use super::tables::{CALLER, Outcome};
use crate::history::{jobs::Defect, shop::numbers};

/// Each key has a meal and two tastings.
pub(super) const OPEN_SAGAS: Defect = Defect {
    name: "meals with an open saga",
    sql: "SELECT number FROM meals WHERE (SELECT COUNT(DISTINCT asker) FROM saga_ends AS e WHERE e.number = meals.number) < 3",
};

/// These defects are work that is left, until the history has come to rest. So a saga that stays open is a standstill,
/// which `outbox check` must report.
pub(crate) const UNFINISHED: [Defect; 4] = [
    OPEN_SAGAS,
    // Each step succeeds in the end. After its `Dead` or its saga's end, the saga needs the reply for a compensation.
    Defect {
        name: "meals with a step whose reply has not reached its saga",
        sql: "SELECT number FROM saga_steps AS s WHERE asker <> 'caller' AND NOT EXISTS \
              (SELECT 1 FROM saga_outcomes AS o WHERE o.request = s.request AND o.taker = s.asker AND o.kind <> 'dead')",
    },
    Defect {
        name: "meals whose caller has no outcome",
        sql: "SELECT number FROM saga_steps AS s WHERE asker = 'caller' AND NOT EXISTS \
              (SELECT 1 FROM saga_outcomes AS o WHERE o.request = s.request AND o.taker = s.asker)",
    },
    Defect {
        name: "dead letters of meals",
        sql: "SELECT number FROM outbox_dead_letter WHERE subject LIKE 'shop.meals.%' AND state IN ('dead', 'replaying')",
    },
];

const SURPLUS: [Defect; 3] = [
    Defect {
        name: "meals with a saga that has ended twice",
        sql: "SELECT number FROM saga_ends GROUP BY number, asker HAVING COUNT(*) > 1",
    },
    Defect {
        name: "meals with a request that was cooked twice",
        sql: "SELECT number FROM saga_steps AS s WHERE (SELECT COUNT(*) FROM saga_cooked AS c WHERE c.request = s.request) > 1",
    },
    Defect {
        name: "meals that got a deadline twice, or a replaced one",
        sql: "SELECT number FROM saga_deadlines WHERE awaited IS NULL OR awaited <> commands",
    },
];

/// A row of `saga_steps`.
#[derive(Debug, FromQueryResult)]
pub(super) struct Step {
    pub(super) number: i64,
    pub(super) asker: String,
    pub(super) request: String,
    rejections: i64,
}

/// A row of `saga_outcomes`.
#[derive(Debug, FromQueryResult)]
struct TakenOutcome {
    number: i64,
    taker: String,
    request: String,
    kind: String,
    message: String,
    consumer: String,
}

/// A row of `saga_applied`.
#[derive(Debug, FromQueryResult)]
struct AppliedCommand {
    number: i64,
    ordinal: i64,
    previous: i64,
}

pub(super) async fn read<T: FromQueryResult>(
    db: &DatabaseConnection,
    sql: &str,
) -> Result<Vec<T>, DbErr> {
    let statement = Statement::from_string(db.get_database_backend(), sql);
    T::find_by_statement(statement).all(db).await
}

pub(super) async fn check(
    db: &DatabaseConnection,
    violations: &mut Vec<String>,
) -> Result<(), DbErr> {
    // The outcomes are read first, so that each has its step, also in a history that has not come to rest.
    let sql = "SELECT * FROM saga_outcomes ORDER BY kind, consumer";
    let mut outcomes: HashMap<String, Vec<TakenOutcome>> = HashMap::new();
    for outcome in read::<TakenOutcome>(db, sql).await? {
        outcomes
            .entry(outcome.request.clone())
            .or_default()
            .push(outcome);
    }
    for step in read::<Step>(db, "SELECT * FROM saga_steps ORDER BY number").await? {
        let taken = outcomes.remove(&step.request).unwrap_or_default();
        check_step(&step, &taken, violations);
    }
    for TakenOutcome { number, taker, .. } in outcomes.values().flatten() {
        violations.push(format!(
            "meal {number}: `{taker}` got the outcome of a request that nobody has sent"
        ));
    }
    let sql = "SELECT * FROM saga_applied ORDER BY previous";
    check_commands(&read(db, sql).await?, violations);
    for defect in UNFINISHED.iter().chain(&SURPLUS) {
        for number in numbers(db, defect.sql).await? {
            violations.push(format!("{}: {number}", defect.name));
        }
    }
    Ok(())
}

/// Only its asker gets an outcome of the step, and sees each message once. At most one outcome is not late, and that is
/// the planned one.
fn check_step(step: &Step, taken: &[TakenOutcome], violations: &mut Vec<String>) {
    let Step { number, asker, .. } = step;
    let mut own: Vec<&TakenOutcome> = Vec::new();
    for outcome in taken {
        let TakenOutcome { taker, kind, .. } = outcome;
        if taker != asker || outcome.number != *number {
            violations.push(format!(
                "meal {number}: `{taker}` got an outcome ({kind}) of a request of `{asker}`"
            ));
        } else if let Some(first) = own.iter().find(|first| first.message == outcome.message) {
            // The caller reads its outcome again if it has not seen the commit of its row.
            if asker != CALLER || first.kind != *kind {
                violations.push(format!(
                    "meal {number}: `{asker}` has seen one message twice, in `{}` and `{}`",
                    first.consumer, outcome.consumer
                ));
            }
        } else {
            own.push(outcome);
        }
    }
    let planned = if step.rejections > 0 {
        Outcome::Dead
    } else {
        Outcome::Reply
    };
    let kinds = own.iter().map(|outcome| outcome.kind.as_str());
    let kinds = Vec::from_iter(kinds.filter(|kind| *kind != Outcome::Late.name()));
    match kinds[..] {
        // An impatient meal has ended before the outcome. Each other asker still waits, which is unfinished work.
        [] => {}
        [kind] if kind == planned.name() => {}
        [kind] => violations.push(format!(
            "meal {number}: a step of `{asker}` has the outcome `{kind}` in place of `{}`",
            planned.name()
        )),
        _ => violations.push(format!(
            "meal {number}: a step of `{asker}` has several outcomes: {kinds:?}"
        )),
    }
}

/// The commands of each meal have applied in the order of their commits, and each once.
fn check_commands(applied: &[AppliedCommand], violations: &mut Vec<String>) {
    let mut meals: BTreeMap<i64, Vec<&AppliedCommand>> = BTreeMap::new();
    for command in applied {
        meals.entry(command.number).or_default().push(command);
    }
    for (number, commands) in meals {
        let order = Vec::from_iter(commands.iter().map(|command| command.ordinal));
        if !is_ascending_from_zero(order.iter().copied()) {
            violations.push(format!(
                "meal {number}: the commands have applied in the order {order:?}"
            ));
        }
        if !is_ascending_from_zero(commands.iter().map(|command| command.previous)) {
            violations.push(format!("meal {number}: the state has lost a command"));
        }
    }
}

/// Whether the numbers are 0, 1, 2, and so on.
fn is_ascending_from_zero(numbers: impl Iterator<Item = i64>) -> bool {
    numbers
        .zip(0..)
        .all(|(number, expected)| number == expected)
}
