//! The saga `meal`. Its start asks for all parts and sets a deadline, which each command replaces.
//!
//! The deadline after the last command *closes* the meal. An impatient meal ends then. A patient meal ends when it is
//! closed and each part has an outcome.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use outbox::{
    Context, Dead, HandlerError, IntegrationEvent, handler,
    saga::{MaybeEnded, NewSaga, Saga, SagaState},
};
use sea_orm::{ConnectionTrait, DatabaseTransaction};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    build::SagaBuild,
    kitchen::{Cook, Cooked},
    plan::{COMMANDS, Cooking, PARTS, Patience},
    tables::{Asker, Outcome},
};

/// It is so short that many deadlines are on their way when a command replaces them.
const DEADLINE: Duration = Duration::from_millis(500);

/// Whether this process knows [`Seating::Terrace`]. All builds are one program, and serde passes no context.
static HAS_TERRACE: AtomicBool = AtomicBool::new(true);

/// Starts the meal and both tastings.
#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.meals.ordered", key = meal)]
pub(super) struct MealOrdered {
    pub(super) meal: i64,
    pub(super) patience: Patience,
    pub(super) parts: [Cooking; PARTS],
    pub(super) tasting: Cooking,
}

#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.meals.command", key = meal)]
pub(super) struct MealCommand {
    pub(super) meal: i64,
    /// The number of the meal's earlier commands.
    pub(super) ordinal: i64,
    pub(super) fails_once: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.meals.due", key = meal)]
pub(super) struct MealDue {
    meal: i64,
    /// The commands that had applied when the deadline was set.
    commands: i64,
}

#[derive(Debug, Serialize, Deserialize, SagaState)]
#[saga(name = "meal")]
pub(super) struct Meal {
    number: i64,
    patience: Patience,
    /// The requests without an outcome.
    missing: Vec<Uuid>,
    commands: i64,
    /// The `commands` of the deadline that has not come yet.
    awaited: Option<i64>,
    seating: Seating,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(try_from = "String")]
enum Seating {
    Inside,
    /// The new variant.
    Terrace,
}

impl TryFrom<String> for Seating {
    type Error = String;

    fn try_from(variant: String) -> Result<Self, String> {
        match variant.as_str() {
            "Inside" => Ok(Self::Inside),
            "Terrace" if HAS_TERRACE.load(Ordering::Relaxed) => Ok(Self::Terrace),
            _ => Err(format!("unknown variant `{variant}`")),
        }
    }
}

/// Makes this process read and write the state as `build` does.
pub(super) fn use_state_of(build: SagaBuild) {
    HAS_TERRACE.store(build.has_terrace, Ordering::Relaxed);
}

#[handler(consumer = "meals")]
pub(super) async fn start_meal(
    order: MealOrdered,
    meal: NewSaga<Meal>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let mut meal = meal.start(Meal {
        number: order.meal,
        patience: order.patience,
        missing: Vec::new(),
        commands: 0,
        awaited: None,
        seating: Seating::Inside,
    });
    let asker = Asker::saga::<Meal>(order.meal, &cx);
    for cooking in order.parts {
        let request = asker.ask(cooking, tx, &cx).await?;
        meal.missing.push(request);
    }
    replace_deadline(&mut meal);
    Ok(())
}

/// Writes each command with the number of commands that the state has counted before it.
#[handler(consumer = "meals")]
pub(super) async fn apply_command(
    command: MealCommand,
    mut meal: Saga<Meal>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    if command.fails_once && cx.attempt() == 1 {
        return Err(HandlerError::retry("the guest is on the phone"));
    }
    // The other meals stay readable, so that each build has work.
    if meal.number % 2 == 0 && HAS_TERRACE.load(Ordering::Relaxed) {
        meal.seating = Seating::Terrace;
    }
    let sql = format!(
        "INSERT INTO saga_applied (number, ordinal, previous, attempt, seating) VALUES ({}, {}, {}, {}, '{:?}')",
        meal.number,
        command.ordinal,
        meal.commands,
        cx.attempt(),
        meal.seating
    );
    tx.execute_unprepared(&sql).await?;
    meal.commands += 1;
    replace_deadline(&mut meal);
    Ok(())
}

/// Writes each deadline with the one that the state awaits.
#[handler(consumer = "meals")]
pub(super) async fn close(
    due: MealDue,
    mut meal: Saga<Meal>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let awaited = meal.awaited.take();
    let awaited = awaited.map_or_else(|| "NULL".to_owned(), |commands| commands.to_string());
    let sql = format!(
        "INSERT INTO saga_deadlines (number, commands, awaited) VALUES ({}, {}, {awaited})",
        meal.number, due.commands
    );
    tx.execute_unprepared(&sql).await?;
    end_if_done(meal, tx, &cx).await
}

/// Some builds have this handler in another consumer.
#[handler(consumer = "meals")]
pub(super) async fn part_cooked(
    cooked: Cooked,
    meal: MaybeEnded<Meal>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let MaybeEnded::Open(meal) = meal else {
        let asker = Asker::saga::<Meal>(cooked.meal, &cx);
        let recording = asker.record_outcome(tx, cooked.request, Outcome::Late, Some(&cx));
        return Ok(recording.await?);
    };
    join(meal, cooked.request, Outcome::Reply, tx, &cx).await
}

/// Only some builds have this handler. A dead part counts as done.
#[handler(consumer = "meals")]
pub(super) async fn part_failed(
    dead: Dead<Cook>,
    meal: MaybeEnded<Meal>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let MaybeEnded::Open(meal) = meal else {
        return Ok(());
    };
    join(meal, dead.id, Outcome::Dead, tx, &cx).await
}

async fn join(
    mut meal: Saga<Meal>,
    request: Uuid,
    outcome: Outcome,
    tx: &DatabaseTransaction,
    cx: &Context,
) -> Result<(), HandlerError> {
    let asker = Asker::saga::<Meal>(meal.number, cx);
    asker.record_outcome(tx, request, outcome, Some(cx)).await?;
    meal.missing.retain(|missing| *missing != request);
    end_if_done(meal, tx, cx).await
}

fn replace_deadline(meal: &mut Saga<Meal>) {
    let due = MealDue {
        meal: meal.number,
        commands: meal.commands,
    };
    meal.awaited = Some(due.commands);
    meal.set_deadline(DEADLINE, due);
}

async fn end_if_done(
    mut meal: Saga<Meal>,
    tx: &DatabaseTransaction,
    cx: &Context,
) -> Result<(), HandlerError> {
    let is_closed = meal.commands == COMMANDS && meal.awaited.is_none();
    if is_closed && (meal.missing.is_empty() || meal.patience == Patience::Impatient) {
        let asker = Asker::saga::<Meal>(meal.number, cx);
        asker.record_end(tx, meal.missing.len()).await?;
        meal.complete();
    }
    Ok(())
}
