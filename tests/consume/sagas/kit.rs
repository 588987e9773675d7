//! The test kit runs a saga in each order of its replies, and with a crash at each step.

use std::time::Duration;

use outbox::{
    BoxError, Bus, Consumer, Context, HandlerError, Runtime,
    admin::SagaRef,
    handler, handlers,
    saga::{NewSaga, Saga, SagaState},
    testing::{Deadlines, Scenario, crash_everywhere, in_every_order},
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction};
use serde::{Deserialize, Serialize};

use super::{
    meal::{self, SOLD_OUT, histories, kitchen, meals, order},
    meal_events::{Cook, Cooked, MealFinished, MealOrdered, MealOverdue},
    tally::{Change, Reminder, Tally, change, changed, open, opened, tally},
};

struct OneMeal {
    saga: fn() -> Consumer,
    saga_name: &'static str,
    parts: &'static [&'static str],
    /// Whether the meal may be served, and whether it may be given up.
    outcomes: &'static [bool],
}

const HEALTHY: OneMeal = OneMeal {
    saga: meals,
    saga_name: "meal",
    parts: &["burger", "menu"],
    outcomes: &[true],
};

impl Scenario for OneMeal {
    async fn prepare(&self, db: &DatabaseConnection) -> Result<(), BoxError> {
        db.execute_unprepared(meal::TABLE).await?;
        Ok(())
    }

    fn service(&self, bus: &Bus) -> Runtime {
        bus.runtime().consumer((self.saga)()).consumer(kitchen())
    }

    async fn act(&self, bus: &Bus) -> Result<(), BoxError> {
        let tx = bus.begin().await?;
        bus.publish(&tx, &order(1, self.parts, Duration::from_hours(48)))
            .await?;
        Ok(tx.commit().await?)
    }

    async fn check(&self, db: &DatabaseConnection) -> Result<(), BoxError> {
        let side_dishes = if self.parts.contains(&"menu") { 2 } else { 0 };
        for history in histories(db).await.values() {
            let is_served = history.is_served(self.parts.len() + side_dishes)?;
            assert!(self.outcomes.contains(&is_served), "{history:?}");
            let admin = Bus::new("test", db.clone()).admin();
            let saga = admin.saga(&SagaRef::new(self.saga_name, "1")).await?;
            assert!(saga.is_some_and(|saga| saga.summary.ended_at.is_some()));
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_meal_is_served_in_each_order_of_its_replies() {
    // The burger comes at any of four positions. The two side dishes follow the menu, in two orders.
    assert_eq!(in_every_order(&HEALTHY, Deadlines::Last).await.unwrap(), 8);
}

#[tokio::test(flavor = "multi_thread")]
async fn three_replies_give_six_runs() {
    let three = OneMeal {
        parts: &["burger", "fries", "shake"],
        ..HEALTHY
    };
    assert_eq!(in_every_order(&three, Deadlines::Last).await.unwrap(), 6);
}

/// A saga that never ends. It reminds each month.
struct Monthly;

#[handler(consumer = "tallies")]
async fn remind_again(event: Reminder, mut tally: Saga<Tally>) -> Result<(), HandlerError> {
    tally.reminders.push(event.label.clone());
    tally.set_deadline(MONTH, event);
    Ok(())
}

const MONTH: Duration = Duration::from_hours(30 * 24);

impl Scenario for Monthly {
    async fn prepare(&self, _: &DatabaseConnection) -> Result<(), BoxError> {
        Ok(())
    }

    fn service(&self, bus: &Bus) -> Runtime {
        bus.runtime()
            .consumer(handlers![open, change, remind_again])
    }

    async fn act(&self, bus: &Bus) -> Result<(), BoxError> {
        let tx = bus.begin().await?;
        bus.publish(&tx, &opened("a")).await?;
        for label in ["replaced", "monthly"] {
            bus.publish(&tx, &changed("a", Change::Remind(label.to_owned(), MONTH)))
                .await?;
        }
        Ok(tx.commit().await?)
    }

    async fn check(&self, db: &DatabaseConnection) -> Result<(), BoxError> {
        let tally = tally(&Bus::new("test", db.clone()), "a").await;
        assert_eq!(tally.ok_or("no saga")?.reminders, ["monthly"; 3]);
        Ok(())
    }
}

/// The commands have one key and one publisher, so they have one order.
#[tokio::test(flavor = "multi_thread")]
async fn a_scenario_with_a_saga_that_never_ends_has_a_bound_in_time() {
    assert_eq!(in_every_order(&Monthly, Deadlines::Last).await.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_cooked_part_is_discarded_whenever_the_failure_or_the_deadline_comes() {
    let refused = OneMeal {
        parts: &["burger", SOLD_OUT],
        outcomes: &[false],
        ..HEALTHY
    };
    let orders = in_every_order(&refused, Deadlines::Anytime).await.unwrap();
    assert!(orders > 6, "{orders}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_meal_is_served_after_each_crash() {
    let crashes = crash_everywhere(&OneMeal {
        parts: &["burger", "fries"],
        ..HEALTHY
    })
    .await
    .unwrap();
    assert!(crashes > 30, "{crashes}");
}

/// A saga with two mistakes. It takes the fries for the last part, and expects no part after its deadline.
#[derive(Serialize, Deserialize, SagaState)]
#[saga(name = "careless")]
struct Careless {
    order_id: i64,
}

#[handler(consumer = "careless")]
async fn start(
    order: MealOrdered,
    saga: NewSaga<Careless>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    let order_id = order.order_id;
    saga.start(Careless { order_id })
        .set_deadline(order.patience, MealOverdue {});
    for part in order.parts {
        cx.publish(tx, &Cook { order_id, part }).await?;
    }
    Ok(())
}

#[handler(consumer = "careless")]
async fn serve(
    event: Cooked,
    mut saga: Saga<Careless>,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    if event.part == "fries" {
        let order_id = saga.order_id;
        cx.publish(
            tx,
            &MealFinished {
                order_id,
                is_served: true,
            },
        )
        .await?;
        saga.complete();
    }
    Ok(())
}

#[handler(consumer = "careless")]
async fn forget(_: MealOverdue, mut saga: Saga<Careless>) -> Result<(), HandlerError> {
    saga.complete();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_saga_that_depends_on_the_order_is_found_with_that_order() {
    let careless = |parts| OneMeal {
        saga: || handlers![start, serve, forget],
        saga_name: "careless",
        parts,
        ..HEALTHY
    };
    let error = in_every_order(&careless(&["burger", "fries"]), Deadlines::Last)
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("after the end of its saga `careless`"),
        "{error}"
    );
    assert!(
        error.find("fries\",\"side").unwrap() < error.find("burger\",\"side").unwrap(),
        "{error}"
    );

    assert_eq!(
        in_every_order(&careless(&["fries"]), Deadlines::Last)
            .await
            .unwrap(),
        1
    );
    let error = in_every_order(&careless(&["fries"]), Deadlines::Anytime)
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("shop.meals.overdue"), "{error}");
}
