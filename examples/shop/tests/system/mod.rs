//! The whole shop, with the default settings of outbox, while its processes are killed.

mod customer;
mod running;

use std::{collections::BTreeSet, time::Duration};

use outbox_tests::eventually;
use shop::{events::Status, ordering::order, payment::receipt, provider::charge, stock::product};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use self::{
    customer::{Visit, visit},
    running::{DEADLINE, Shop},
};

/// Most of the time, this test waits: NATS delivers the messages of a killed process again after 30 seconds.
#[tokio::test]
async fn each_order_is_paid_once_although_each_service_is_killed() {
    let mut shop = Shop::start().await;
    let catalog = shop.rows("stock", product::Entity).await;
    customer::check_out(&shop.webs()[0]).await;
    let closing = CancellationToken::new();
    let customers = tokio::spawn(send_customers(shop.webs(), closing.clone()));

    kill_each_service(&mut shop).await;
    closing.cancel();
    let visits = customers.await.unwrap();
    let visits = timeout(DEADLINE, visits.join_all()).await;
    let visits = visits.expect("both pages of each customer show a final status");
    // A customer who got no answer has ordered again, and does not watch the first order.
    eventually("each order has a final status", DEADLINE, async || {
        let orders = shop.rows("ordering", order::Entity).await;
        orders.iter().all(|order| order.status >= Status::Paid)
    })
    .await;
    let orders = shop.rows("ordering", order::Entity).await;
    // The release follows the final status.
    eventually("the stock is exact", DEADLINE, async || {
        check_stock(&shop, &catalog, &orders).await
    })
    .await;
    shop.await_acknowledgements().await;
    shop.stop().await;

    check_stock(&shop, &catalog, &orders).await.unwrap();
    check_payments(&shop, &catalog, &orders).await;
    check_statuses(&orders, &visits);
}

/// Sends eight customers per second.
async fn send_customers(webs: [String; 2], closing: CancellationToken) -> JoinSet<Visit> {
    let mut visits = JoinSet::new();
    while !closing.is_cancelled() {
        visits.spawn(visit(visits.len(), webs.clone()));
        sleep(Duration::from_millis(125)).await;
    }
    visits
}

/// Begins at the end of an order's path, so that each service has work when it is killed. The outages overlap.
async fn kill_each_service(shop: &mut Shop) {
    let count = |status| {
        move |orders: Vec<order::Model>| {
            orders.iter().filter(|order| order.status == status).count()
        }
    };
    let pieces = |products: Vec<product::Model>| {
        products
            .iter()
            .map(|product| product.available)
            .sum::<i32>()
    };
    shop.await_change("ordering", order::Entity, count(Status::Paid))
        .await;

    // Both die between a charge and its answer.
    shop.await_change("provider", charge::Entity, |charges| charges.len())
        .await;
    shop.kill("payment").await;
    shop.kill("web-1").await;
    shop.await_process("payment").await;
    shop.await_change("provider", charge::Entity, |charges| charges.len())
        .await;
    shop.kill("provider").await;

    shop.await_change("stock", product::Entity, pieces).await;
    shop.kill("stock").await;
    shop.await_change("ordering", order::Entity, count(Status::Confirmed))
        .await;
    shop.kill("ordering").await;
    shop.kill("web-2").await;

    // The payment API stays unavailable for three more seconds.
    shop.kill("provider").await;
    shop.await_change("ordering", order::Entity, |orders| orders.len())
        .await;
}

/// Exactly the pieces of the paid orders are gone.
async fn check_stock(
    shop: &Shop,
    catalog: &[product::Model],
    orders: &[order::Model],
) -> Result<(), String> {
    for product in shop.rows("stock", product::Entity).await {
        let before = catalog
            .iter()
            .find(|before| before.name == product.name)
            .unwrap();
        let paid = orders
            .iter()
            .filter(|order| order.status == Status::Paid && order.item == product.name);
        let sold: i32 = paid.map(|order| order.quantity).sum();
        if product.available != before.available - sold || product.available < 0 {
            return Err(format!(
                "{sold} of {} are sold: {product:?}",
                before.available
            ));
        }
    }
    Ok(())
}

/// A paid order has one charge and one receipt. Other orders have neither.
async fn check_payments(shop: &Shop, catalog: &[product::Model], orders: &[order::Model]) {
    let charges = shop.rows("provider", charge::Entity).await;
    let receipts = shop.rows("payment", receipt::Entity).await;
    for order in orders {
        let product = catalog
            .iter()
            .find(|product| product.name == order.item)
            .unwrap();
        let price = product.cents * i64::from(order.quantity);
        let expected = Vec::from_iter((order.status == Status::Paid).then_some(price));
        let charged = charges
            .iter()
            .filter(|charge| charge.approved && charge.reference == order.id);
        let (ids, cents): (Vec<_>, Vec<_>) =
            charged.map(|charge| (charge.id, charge.cents)).unzip();
        assert_eq!(cents, expected, "the charges of {order:?}");
        let recorded = receipts
            .iter()
            .filter(|receipt| receipt.order_id == order.id);
        let recorded: Vec<_> = recorded.map(|receipt| receipt.charge_id).collect();
        assert_eq!(recorded, ids, "the receipts of {order:?}");
    }
    assert!(
        charges.iter().any(|charge| charge.requests > 1),
        "no kill has lost an answer"
    );
}

/// Each order has ended as it must, and both web instances have shown that.
fn check_statuses(orders: &[order::Model], visits: &[Visit]) {
    let seen: BTreeSet<_> = orders.iter().map(|order| order.status).collect();
    assert_eq!(
        seen,
        [
            Status::Paid,
            Status::Declined,
            Status::OutOfStock,
            Status::Cancelled
        ]
        .into()
    );
    for visit in visits {
        let order = orders
            .iter()
            .find(|order| order.id == visit.order_id)
            .unwrap();
        let possible: &[Status] = match (order.item.as_str(), order.card.as_str()) {
            _ if visit.cancelled => &[Status::Cancelled],
            (_, "expired") => &[Status::Declined],
            ("piano", _) => &[Status::Paid, Status::OutOfStock],
            _ => &[Status::Paid],
        };
        assert!(possible.contains(&order.status), "{order:?}, {visit:?}");
        let shown = visit.pages.each_ref().map(|page| page.last());
        assert_eq!(shown, [Some(&order.status); 2], "{order:?}");
    }
    let live = |visit: &&Visit| visit.pages.iter().all(|page| page.len() > 1);
    assert!(
        visits.iter().filter(live).count() > visits.len() / 4,
        "too few changes were pushed: {visits:?}"
    );
}
