//! Mistakes that `crash_everywhere` finds. The table `ledger` stands for a payment provider, so handlers write to it beside their transactions.

use outbox::{
    BoxError, Bus, Context, HandlerError, IntegrationEvent, Runtime, State, handler, handlers,
    testing::{Scenario, crash_everywhere},
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction};

use super::{TABLES, numbers, run};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    ChargesWithoutKey,
    MarksBeforeItCharges,
    PublishesInSecondTransaction,
}

/// An order passes so many handlers before the one that charges.
const STEPS: u8 = 3;

#[derive(serde::Serialize, serde::Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.checked")]
struct Checked(u8);

#[derive(serde::Serialize, serde::Deserialize, IntegrationEvent)]
#[event(subject = "shop.orders.accepted")]
struct Accepted;

#[handler(consumer = "checks")]
async fn check(
    Checked(step): Checked,
    tx: &DatabaseTransaction,
    cx: Context,
) -> Result<(), HandlerError> {
    match step {
        STEPS => cx.publish(tx, &Accepted).await?,
        _ => cx.publish(tx, &Checked(step + 1)).await?,
    };
    Ok(())
}

#[handler(consumer = "payments")]
async fn charge(
    _: Accepted,
    cx: Context,
    State(Provider(bus)): State<Provider>,
    mistake: State<Option<Mistake>>,
) -> Result<(), HandlerError> {
    let write = async |sql: String| {
        let tx = bus.begin().await?;
        let rows = run(&*tx, sql).await?;
        tx.commit().await?;
        Ok::<_, HandlerError>(rows)
    };
    let key = match *mistake {
        Some(Mistake::ChargesWithoutKey) => "NULL".to_owned(),
        _ => format!("'{}'", cx.idempotency_key()),
    };
    let mark = "UPDATE orders SET status = 1 WHERE status = 0".to_owned();
    if *mistake == Some(Mistake::MarksBeforeItCharges) && write(mark).await? == 0 {
        return Ok(());
    }
    write(format!("INSERT OR IGNORE INTO ledger VALUES (1, {key})")).await?;
    Ok(())
}

#[derive(Clone)]
struct Provider(Bus);

struct Shop {
    mistake: Option<Mistake>,
    /// The first step of the order.
    first: u8,
}

impl Scenario for Shop {
    async fn prepare(&self, db: &DatabaseConnection) -> Result<(), BoxError> {
        db.execute_unprepared(TABLES).await?;
        Ok(())
    }

    fn service(&self, bus: &Bus) -> Runtime {
        let runtime = bus
            .runtime()
            .state(Provider(bus.may_repeat()))
            .state(self.mistake);
        runtime
            .consumer(handlers![check])
            .consumer(handlers![charge])
    }

    async fn act(&self, bus: &Bus) -> Result<(), BoxError> {
        let mut tx = bus.begin().await?;
        run(&*tx, "INSERT INTO orders (id) VALUES (1)".to_owned()).await?;
        if self.mistake == Some(Mistake::PublishesInSecondTransaction) {
            tx.commit().await?;
            tx = bus.begin().await?;
        }
        bus.publish(&tx, &Checked(self.first)).await?;
        Ok(tx.commit().await?)
    }

    async fn check(&self, db: &DatabaseConnection) -> Result<(), BoxError> {
        let orders = numbers(db, "SELECT id FROM orders").await?.len();
        match numbers(db, "SELECT number FROM ledger").await?.len() {
            charges if charges == orders => Ok(()),
            charges => Err(format!("{charges} charges for {orders} orders").into()),
        }
    }
}

async fn assert_caught(mistake: Mistake, first: u8, symptom: &str) {
    let mistake = Some(mistake);
    let error = Box::pin(crash_everywhere(&Shop { mistake, first }))
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with("crash after") && error.contains(symptom),
        "{error}"
    );
}

#[tokio::test]
async fn the_fourth_handler_charges_without_a_key() {
    assert_caught(Mistake::ChargesWithoutKey, 1, "2 charges for 1 orders").await;
}

#[tokio::test]
async fn a_handler_marks_the_order_before_it_charges() {
    assert_caught(
        Mistake::MarksBeforeItCharges,
        STEPS,
        "0 charges for 1 orders",
    )
    .await;
}

#[tokio::test]
async fn the_event_is_published_in_a_second_transaction() {
    assert_caught(
        Mistake::PublishesInSecondTransaction,
        STEPS,
        "0 charges for 1 orders",
    )
    .await;
}

#[tokio::test]
async fn the_twin_of_these_services_passes() {
    let shop = Shop {
        mistake: None,
        first: 1,
    };
    Box::pin(crash_everywhere(&shop)).await.unwrap();
}
