//! A restaurant's order. It forks into parts, one part forks again, and all join. If a part fails, or the deadline
//! comes first, the cooked parts are discarded. `docs/guide/sagas.md` shows the inner module.

use std::{collections::BTreeMap, time::Duration};

use outbox::{Consumer, HandlerError, handler, handlers};
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbErr};

pub(super) use self::coordination::consumer as meals;
use super::meal_events::{Cook, Cooked, Discard, MealFinished, MealOrdered};
use crate::support::{quotes::not_quoted, shop::numbers};

#[rustfmt::skip]
#[allow(unreachable_pub, reason = "as in the guide")]
mod coordination {
    use crate::consume::sagas::meal_events::*;

    use outbox::{Consumer, Context, Dead, HandlerError, handler, handlers, saga::{MaybeEnded, NewSaga, Saga, SagaState}};
    use sea_orm::DatabaseTransaction;
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize, SagaState)]
    #[saga(name = "meal")]
    struct Meal { order_id: i64, cooked: Vec<Part> }

    #[handler(consumer = "meals")]
    async fn start(order: MealOrdered, meal: NewSaga<Meal>, tx: &DatabaseTransaction, cx: Context) -> Result<(), HandlerError> {
        let mut meal = meal.start(Meal { order_id: order.order_id, cooked: Vec::new() });
        meal.set_deadline(order.patience, MealOverdue {});
        fork_or_serve(meal, order.parts, tx, &cx).await
    }

    #[handler(consumer = "meals")]
    async fn join(event: Cooked, meal: MaybeEnded<Meal>, tx: &DatabaseTransaction, cx: Context) -> Result<(), HandlerError> {
        let MaybeEnded::Open(mut meal) = meal else {
            // The meal was given up while this part was cooking.
            cx.publish(tx, &Discard { order_id: event.order_id, part: event.part }).await?;
            return Ok(());
        };
        meal.cooked.push(event.part);
        fork_or_serve(meal, event.side_dishes, tx, &cx).await
    }

    #[handler(consumer = "meals")]
    async fn part_failed(_: Dead<Cook>, meal: Saga<Meal>, tx: &DatabaseTransaction, cx: Context) -> Result<(), HandlerError> {
        give_up(meal, tx, &cx).await
    }

    #[handler(consumer = "meals")]
    async fn overdue(_: MealOverdue, meal: Saga<Meal>, tx: &DatabaseTransaction, cx: Context) -> Result<(), HandlerError> {
        give_up(meal, tx, &cx).await
    }

    async fn fork_or_serve(mut meal: Saga<Meal>, parts: Vec<Part>, tx: &DatabaseTransaction, cx: &Context) -> Result<(), HandlerError> {
        for part in parts {
            cx.publish(tx, &Cook { order_id: meal.order_id, part }).await?;
        }
        if meal.open_steps() == 0 {
            cx.publish(tx, &MealFinished { order_id: meal.order_id, is_served: true }).await?;
            meal.complete();
        }
        Ok(())
    }

    async fn give_up(mut meal: Saga<Meal>, tx: &DatabaseTransaction, cx: &Context) -> Result<(), HandlerError> {
        for part in meal.cooked.clone() {
            cx.publish(tx, &Discard { order_id: meal.order_id, part }).await?;
        }
        cx.publish(tx, &MealFinished { order_id: meal.order_id, is_served: false }).await?;
        meal.complete();
        Ok(())
    }

    pub fn consumer() -> Consumer {
        handlers![start, join, part_failed, overdue]
    }
}

/// The parts that the kitchen knows. The table `steps` has a part's position in this list.
const PARTS: [&str; 8] = [
    "burger", "menu", "fries", "shake", SLOW, SOLD_OUT, BURNING, "meal",
];
/// This part takes about as long as the deadline of an impatient order.
pub(super) const SLOW: &str = "roast";
pub(super) const SLOW_TIME: Duration = Duration::from_millis(600);
/// The kitchen rejects this part.
pub(super) const SOLD_OUT: &str = "lobster";
/// The handler of this part panics until it has no attempts left.
pub(super) const BURNING: &str = "flambé";

const COOKED: i64 = 1;
const DISCARDED: i64 = 2;
const SERVED: i64 = 3;
const GIVEN_UP: i64 = 4;

pub(super) const TABLE: &str = "CREATE TABLE steps (number BIGINT NOT NULL)";

pub(super) fn order(order_id: i64, parts: &[&str], patience: Duration) -> MealOrdered {
    let parts = parts.iter().map(|part| (*part).to_owned()).collect();
    MealOrdered {
        order_id,
        parts,
        patience,
    }
}

pub(super) fn kitchen() -> Consumer {
    handlers![cook, discard, record_outcome]
}

#[handler(consumer = "kitchen", max_attempts = 2)]
async fn cook(request: Cook, cx: outbox::Context) -> Result<Cooked, HandlerError> {
    let Cook { order_id, part } = request;
    let side_dishes = match part.as_str() {
        SOLD_OUT => return Err(HandlerError::reject("sold out")),
        BURNING => panic!("the pan is on fire"),
        "menu" => vec!["fries".to_owned(), "shake".to_owned()],
        _ => Vec::new(),
    };
    if part == SLOW {
        tokio::time::sleep(SLOW_TIME).await;
    }
    record(cx.begin().await?, order_id, &part, COOKED).await?;
    Ok(Cooked {
        order_id,
        part,
        side_dishes,
    })
}

#[handler(consumer = "kitchen")]
async fn discard(event: Discard, tx: &DatabaseTransaction) -> Result<(), DbErr> {
    record(tx, event.order_id, &event.part, DISCARDED).await
}

#[handler(consumer = "kitchen")]
async fn record_outcome(event: MealFinished, tx: &DatabaseTransaction) -> Result<(), DbErr> {
    let step = if event.is_served { SERVED } else { GIVEN_UP };
    record(tx, event.order_id, "meal", step).await
}

async fn record(
    tx: &DatabaseTransaction,
    order_id: i64,
    part: &str,
    step: i64,
) -> Result<(), DbErr> {
    let part = PARTS.iter().position(|known| *known == part).unwrap();
    let sql = format!("INSERT INTO steps (number) VALUES ({order_id}{part}{step})");
    tx.execute_unprepared(&sql).await.map(drop)
}

/// What has happened to one order.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) cooked: Vec<&'static str>,
    pub(super) discarded: Vec<&'static str>,
    /// One entry per outcome: whether the meal was served.
    pub(super) outcomes: Vec<bool>,
}

impl History {
    /// Returns whether the meal was served. It must have one outcome, no part twice, and no part that is left over.
    pub(super) fn is_served(&self, parts: usize) -> Result<bool, String> {
        let is_unique = self.cooked.is_sorted_by(|one, next| one != next);
        match self.outcomes[..] {
            [true] if is_unique && self.cooked.len() == parts && self.discarded.is_empty() => {
                Ok(true)
            }
            [false] if is_unique && self.cooked == self.discarded => Ok(false),
            _ => Err(format!("{self:?}")),
        }
    }
}

pub(super) async fn histories(db: &DatabaseConnection) -> BTreeMap<i64, History> {
    let mut all = BTreeMap::<_, History>::new();
    for number in numbers(db, "SELECT number FROM steps ORDER BY number").await {
        let history = all.entry(number / 100).or_default();
        let part = PARTS[usize::try_from(number / 10 % 10).unwrap()];
        match number % 10 {
            COOKED => history.cooked.push(part),
            DISCARDED => history.discarded.push(part),
            step => history.outcomes.push(step == SERVED),
        }
    }
    all
}

#[test]
fn the_guide_shows_this_saga_in_at_most_60_lines() {
    let page = include_str!("../../../docs/guide/sagas.md");
    let (_, page) = page.split_once("## Fork, join and compensate").unwrap();
    let start = page
        .find("#[derive(Serialize, Deserialize, SagaState)]")
        .unwrap();
    let saga = page[start..].split_once("```").unwrap().0;
    let block = format!("```rust\n{saga}```");
    assert_eq!(not_quoted(&block, include_str!("meal.rs")), [""; 0]);
    assert!(saga.lines().count() <= 55, "{}", saga.lines().count());
}
