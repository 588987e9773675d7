//! A hundred meals in three processes, which are killed.

use std::time::Duration;

use outbox::Consumer;
use outbox_tests::eventually;

use super::meal::{self, BURNING, SLOW, SLOW_TIME, SOLD_OUT, histories, kitchen, meals, order};
use crate::{
    consume::{cell::Cell, child, jobs::support::on_each_broker, world::World},
    support::shop::DEADLINE,
};

on_each_broker!(each_meal_is_right_although_processes_are_killed);

const KILLS: i64 = 4;

/// What an order has besides a burger and a menu, whose side dishes are a second fork.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Healthy,
    RacesItsDeadline,
    Refused,
    HasStepThatDies,
}

impl Kind {
    /// Of a hundred orders, 68 are healthy, 20 race their deadline, 10 are refused, and 2 have a step that dies.
    const fn of(order_id: i64) -> Self {
        match order_id {
            _ if order_id % 5 == 0 => Self::RacesItsDeadline,
            _ if order_id % 10 == 3 => Self::Refused,
            _ if order_id % 50 == 7 => Self::HasStepThatDies,
            _ => Self::Healthy,
        }
    }

    const fn parts(self) -> &'static [&'static str] {
        match self {
            Self::Healthy => &["burger", "menu"],
            Self::RacesItsDeadline => &["burger", "menu", SLOW],
            Self::Refused => &["burger", "menu", SOLD_OUT],
            Self::HasStepThatDies => &["burger", "menu", BURNING],
        }
    }
}

fn consumers() -> [Consumer; 2] {
    [meals(), kitchen()]
}

async fn each_meal_is_right_although_processes_are_killed(cell: Cell) {
    child::serve_if_spawned(cell, consumers()).await;
    let world = World::open(cell).await;
    world.run(meal::TABLE).await;
    let bus = world.real_clock_bus();
    // RabbitMQ keeps only the messages of consumers that have subscribed before.
    let subscribing = consumers()
        .into_iter()
        .fold(bus.runtime(), outbox::Runtime::consumer);
    world
        .start_as_it_is(subscribing)
        .await
        .stop()
        .await
        .unwrap();
    let relay = world.start_as_it_is(bus.runtime()).await;
    let mut processes = [(); 3].map(|()| child::spawn(&world));

    for order_id in 1..=100 {
        let kind = Kind::of(order_id);
        let patience = match kind {
            Kind::RacesItsDeadline => SLOW_TIME * u32::try_from(order_id).unwrap() / 20,
            _ => Duration::from_hours(1),
        };
        let tx = bus.begin().await.unwrap();
        for _start in 0..=i64::from(order_id % 3 == 1) {
            bus.publish(&tx, &order(order_id, kind.parts(), patience))
                .await
                .unwrap();
        }
        tx.commit().await.unwrap();
        if order_id % (100 / KILLS) == 0 {
            let before = world.count("steps").await;
            eventually("work in progress", DEADLINE, async || {
                world.count("steps").await > before
                    || histories(&world.db.connection).await.len() as i64 == order_id
            })
            .await;
            let victim = &mut processes[order_id as usize % 3];
            victim.kill();
            *victim = child::spawn(&world);
        }
    }

    let check = async || {
        let histories = histories(&world.db.connection).await;
        for order_id in 1..=100 {
            let kind = Kind::of(order_id);
            let history = histories
                .get(&order_id)
                .ok_or(format!("order {order_id} has no step"))?;
            let is_served = history
                .is_served(kind.parts().len() + 2)
                .map_err(|why| format!("order {order_id}: {why}"))?;
            assert!(
                kind == Kind::RacesItsDeadline || is_served == (kind == Kind::Healthy),
                "order {order_id}: {history:?}"
            );
        }
        Ok::<_, String>(())
    };
    eventually("each meal is right", DEADLINE * 4, check).await;
    eventually("all work is done", DEADLINE, async || {
        world.count("outbox_event").await == 0
            && world.is_settled().await
            && world.dead_letters().await.len() == 12
    })
    .await;
    // A compensation can still have been on its way.
    eventually("each meal is still right", DEADLINE, check).await;
    let letters = world.dead_letters().await;
    assert!(
        letters
            .iter()
            .all(|letter| letter.subject == "shop.kitchen.cook"),
        "{letters:?}"
    );
    assert_eq!(world.count("outbox_saga WHERE status = 'ended'").await, 100);
    assert_eq!(
        world
            .count("outbox_saga WHERE status IN ('open', 'awaited', 'unawaited')")
            .await,
        0
    );
    assert_eq!(
        world.count("outbox_held").await,
        0,
        "each deadline has ended with its saga"
    );
    relay.stop().await.unwrap();
}
