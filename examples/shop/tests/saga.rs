//! Ordering, stock and the screening of cards run in one process: with a crash at each step, and in each order.

use std::{num::NonZeroU16, time::Duration};

use outbox::{
    BoxError, Bus, Runtime,
    testing::{Deadlines, Scenario, crash_everywhere, in_every_order},
};
use sea_orm::{DatabaseConnection, EntityTrait};
use shop::{
    database::create_table,
    events::Status,
    ordering::{
        self,
        commands::{NewOrder, place},
        order,
    },
    payment::screening,
    stock::{self, product},
};

struct OnePiano {
    card: &'static str,
    /// The statuses that the order can have in the end. No process charges the card.
    outcomes: &'static [Status],
}

impl Scenario for OnePiano {
    async fn prepare(&self, db: &DatabaseConnection) -> Result<(), BoxError> {
        create_table(db, order::Entity).await?;
        Ok(product::create_catalog(db).await?)
    }

    fn service(&self, bus: &Bus) -> Runtime {
        bus.runtime()
            .consumer(ordering::handlers::consumer())
            .consumer(stock::handlers::consumer())
            .consumer(screening::consumer())
    }

    async fn act(&self, bus: &Bus) -> Result<(), BoxError> {
        let order = NewOrder {
            item: "piano".to_owned(),
            quantity: NonZeroU16::MIN,
            card: self.card.to_owned(),
        };
        place(bus, order, Duration::from_mins(10)).await?;
        Ok(())
    }

    async fn check(&self, db: &DatabaseConnection) -> Result<(), BoxError> {
        let orders = order::Entity::find().all(db).await?;
        let pianos = product::Entity::find_by_id("piano")
            .one(db)
            .await?
            .ok_or("no pianos")?;
        assert!(
            orders
                .iter()
                .all(|order| self.outcomes.contains(&order.status)),
            "{orders:?}"
        );
        let reserved = orders
            .iter()
            .filter(|order| order.status == Status::Reserved);
        assert_eq!(usize::try_from(pianos.available)?, 3 - reserved.count());
        Ok(())
    }
}

const VALID: OnePiano = OnePiano {
    card: "valid",
    outcomes: &[Status::Reserved],
};

#[tokio::test]
async fn a_crash_loses_and_repeats_no_reservation() -> Result<(), BoxError> {
    let points = crash_everywhere(&VALID).await?;
    assert!(points > 20, "{points}");
    Ok(())
}

#[tokio::test]
async fn both_answers_are_joined_in_each_order() -> Result<(), BoxError> {
    assert_eq!(in_every_order(&VALID, Deadlines::Last).await?, 2);
    Ok(())
}

#[tokio::test]
async fn a_failed_order_releases_its_piano_in_each_order() -> Result<(), BoxError> {
    let stolen = OnePiano {
        card: "stolen",
        outcomes: &[Status::Declined, Status::Cancelled],
    };
    let orders = in_every_order(&stolen, Deadlines::Anytime).await?;
    assert!(orders > 2, "{orders}");
    Ok(())
}
