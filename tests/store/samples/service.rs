//! The service whose data the samples have. Each build since the first sagas compiles this file.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use outbox::{
    Bus, Consumer, Context, Dead, HandlerError, IntegrationEvent, ReplyTo, SeaOrm, State, handler,
    handlers, replies,
    saga::{MaybeEnded, NewSaga, Saga, SagaEntry, SagaState},
    store::{Clock, ManualClock},
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub const HOUR: Duration = Duration::from_secs(3600);
/// The requests of a caller. The old build answers the first, fails the second, and delays the third. Sagas hold the others.
pub const REQUESTS: [Uuid; 5] = [
    Uuid::from_u128(1),
    Uuid::from_u128(2),
    Uuid::from_u128(3),
    Uuid::from_u128(4),
    Uuid::from_u128(5),
];

pub fn written_at() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1_798_632_000)
}

pub fn bus(db: &DatabaseConnection, clock: &ManualClock) -> Bus {
    Bus::new(
        "shop",
        SeaOrm::builder(db.clone())
            .clock(Clock::Manual(clock.clone()))
            .build()
            .unwrap(),
    )
}

#[derive(Clone, Copy, PartialEq)]
pub enum Build {
    Old,
    New,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.meals.ordered", key = name)]
pub struct MealOrdered {
    pub name: String,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.kitchen.cook", key = name, reply = Cooked)]
pub struct Cook {
    pub name: String,
    pub course: u8,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.kitchen.cooked", key = name)]
pub struct Cooked {
    pub name: String,
    pub course: u8,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.meals.reminder", key = name)]
struct Reminder {
    name: String,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.meals.overdue", key = name)]
struct MealOverdue {
    name: String,
}

#[derive(Serialize, Deserialize, SagaState)]
#[saga(name = "meal")]
pub struct Meal {
    pub name: String,
    pub courses: u8,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.quotes.ask", key = name, reply = Quoted)]
pub struct AskQuote {
    pub name: String,
}

#[derive(Debug, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.quotes.quoted")]
pub struct Quoted {
    pub cents: i64,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.quotes.priced", key = name)]
pub struct Priced {
    pub name: String,
    pub cents: i64,
}

#[derive(Serialize, Deserialize, SagaState)]
#[saga(name = "quote")]
pub struct Quote {
    pub asker: ReplyTo<AskQuote>,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.jobs.import")]
pub struct Import {
    pub name: String,
}

pub async fn record(tx: &impl ConnectionTrait, effect: &str) -> Result<(), HandlerError> {
    tx.execute_unprepared(&format!("INSERT INTO effects VALUES ('{effect}')"))
        .await?;
    Ok(())
}

#[handler(consumer = "meals")]
async fn start(
    order: MealOrdered,
    meal: NewSaga<Meal>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let name = || order.name.clone();
    let mut meal = meal.start(Meal {
        name: name(),
        courses: 0,
    });
    meal.set_deadline(24 * HOUR, MealOverdue { name: name() });
    if order.name == "forgotten" {
        meal.set_deadline(Duration::ZERO, Reminder { name: name() });
    } else {
        cx.publish(
            tx,
            &Cook {
                name: name(),
                course: 1,
            },
        )
        .await?;
    }
    Ok(())
}

#[handler(consumer = "meals")]
async fn join(
    cooked: Cooked,
    meal: MaybeEnded<Meal>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let MaybeEnded::Open(mut meal) = meal else {
        return record(tx, &format!("{}: discarded", cooked.name)).await;
    };
    meal.courses += 1;
    if cooked.course == 1 {
        cx.publish(
            tx,
            &Cook {
                name: cooked.name,
                course: 2,
            },
        )
        .await?;
        return Ok(());
    }
    let end = format!("{} courses", meal.courses);
    finish(meal, tx, &end).await
}

#[handler(consumer = "meals")]
async fn course_failed(
    _: Dead<Cook>,
    meal: MaybeEnded<Meal>,
    tx: &DatabaseTransaction,
) -> Result<(), HandlerError> {
    let MaybeEnded::Open(meal) = meal else {
        return Ok(());
    };
    finish(meal, tx, "given up").await
}

#[handler(consumer = "meals")]
async fn remind(
    _: Reminder,
    meal: Saga<Meal>,
    tx: &DatabaseTransaction,
) -> Result<(), HandlerError> {
    record(tx, &format!("{}: reminded", meal.name)).await
}

#[handler(consumer = "meals")]
async fn overdue(
    _: MealOverdue,
    meal: Saga<Meal>,
    tx: &DatabaseTransaction,
) -> Result<(), HandlerError> {
    finish(meal, tx, "overdue").await
}

async fn finish(
    mut meal: Saga<Meal>,
    tx: &DatabaseTransaction,
    how: &str,
) -> Result<(), HandlerError> {
    record(tx, &format!("{}: {how}", meal.name)).await?;
    meal.complete();
    Ok(())
}

#[handler(consumer = "kitchen")]
async fn cook(order: Cook, build: State<Build>) -> Result<Cooked, HandlerError> {
    if order.name.starts_with("slow") && *build == Build::Old {
        return Err(HandlerError::retry_after("the oven is cold", HOUR));
    }
    if order.name.ends_with("burnt") {
        return Err(HandlerError::reject("it is burnt"));
    }
    Ok(Cooked {
        name: order.name,
        course: order.course,
    })
}

#[handler(consumer = "quotes")]
async fn ask(
    _: AskQuote,
    asker: ReplyTo<AskQuote>,
    quote: SagaEntry<Quote>,
) -> Result<(), HandlerError> {
    let _ = quote.or_start(|| Quote { asker });
    Ok(())
}

#[handler(consumer = "quotes")]
async fn answer(
    priced: Priced,
    mut quote: Saga<Quote>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    quote
        .asker
        .reply(
            &cx,
            tx,
            &Quoted {
                cents: priced.cents,
            },
        )
        .await?;
    quote.complete();
    Ok(())
}

pub fn meals() -> Consumer {
    handlers![start, join, course_failed, remind, overdue]
}

pub fn kitchen() -> Consumer {
    handlers![cook]
}

pub fn quotes() -> Consumer {
    handlers![ask, answer]
}

pub fn replies() -> Consumer {
    replies![Cook, AskQuote]
}
