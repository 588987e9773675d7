//! Ordering and stock run in one process, which is killed at each step. Afterwards, each order has one reservation.

use std::{num::NonZeroU16, time::Duration};

use outbox::{
    BoxError, Bus, Runtime,
    testing::{Scenario, crash_everywhere},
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
    stock::{self, product},
};

struct OnePiano;

impl Scenario for OnePiano {
    async fn prepare(&self, db: &DatabaseConnection) -> Result<(), BoxError> {
        create_table(db, order::Entity).await?;
        Ok(product::create_catalog(db).await?)
    }

    fn service(&self, bus: &Bus) -> Runtime {
        let runtime = bus.runtime().consumer(ordering::handlers::consumer());
        runtime.consumer(stock::handlers::consumer())
    }

    async fn act(&self, bus: &Bus) -> Result<(), BoxError> {
        let order = NewOrder {
            item: "piano".to_owned(),
            quantity: NonZeroU16::MIN,
            card: "valid".to_owned(),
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
            orders.iter().all(|order| order.status == Status::Reserved),
            "{orders:?}"
        );
        assert_eq!(usize::try_from(pianos.available)?, 3 - orders.len());
        Ok(())
    }
}

#[tokio::test]
async fn a_crash_loses_and_repeats_no_reservation() -> Result<(), BoxError> {
    let places = crash_everywhere(&OnePiano).await?;
    assert!(places > 20, "{places}");
    Ok(())
}
