//! Waits for the effects of the chain, and checks them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use async_nats::jetstream::{Context, consumer::PullConsumer};
use tokio::time::{Instant, sleep};

use super::{
    faults::ChainFault,
    services::{KEYS, STREAM, Service},
    world::{Chain, REPLACED},
};
use crate::eventually::limited;

/// The longest time without progress. The messages of a killed process first wait for their redelivery.
const PATIENCE: Duration = Duration::from_secs(90);
const LOOK: Duration = Duration::from_millis(230);

/// An effect that each order must have once.
struct Effect {
    service: Service,
    kind: &'static str,
    is_ordered: bool,
}

const EFFECTS: [Effect; 4] = [
    Effect {
        service: Service::Warehouse,
        kind: "packed",
        is_ordered: true,
    },
    Effect {
        service: Service::Warehouse,
        kind: "billed",
        is_ordered: false,
    },
    Effect {
        service: Service::Delivery,
        kind: "delivered",
        is_ordered: true,
    },
    Effect {
        service: Service::Delivery,
        kind: "booked",
        is_ordered: false,
    },
];

/// The result of a history of the chain.
#[derive(Debug)]
pub struct ChainFindings {
    /// The number of committed orders.
    pub orders: usize,
    /// How often each fault has happened.
    pub faults: BTreeMap<ChainFault, u32>,
    /// The broken promises.
    pub violations: Vec<String>,
}

impl fmt::Display for ChainFindings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} orders, {:?}", self.orders, self.faults)?;
        self.violations
            .iter()
            .try_for_each(|it| write!(f, "\n{it}"))
    }
}

impl Chain {
    /// Waits until no work is left or the work stalls, and checks the effects of all orders.
    pub async fn check(&mut self) -> ChainFindings {
        self.start_missing().await;
        let mut violations = self.violations.clone();
        if let Err(state) = self.catch_up().await {
            violations.push(format!("the chain stalls: {state}"));
        }
        let orders = self.orders().await;
        for effect in &EFFECTS {
            violations.extend(compare(effect, &orders, &self.effects(effect).await));
        }
        violations.extend(self.needless_repairs());
        ChainFindings {
            orders: orders.len(),
            faults: self.faults.clone(),
            violations,
        }
    }

    /// Without a loss, nothing is delivered again, paused or reported. A loss in the database replaces no durable.
    fn needless_repairs(&self) -> Vec<String> {
        let has_had = |fault| self.faults.contains_key(&fault);
        let mut repairs = self.repairs();
        if has_had(ChainFault::LoseWrites) || has_had(ChainFault::DeleteDurable) {
            repairs.clear();
        } else if has_had(ChainFault::FailOver) {
            repairs.retain(|line| line.contains(REPLACED));
        }
        repairs
    }

    async fn orders(&self) -> BTreeSet<i64> {
        let orders = self.numbers(Service::Orders, "SELECT number FROM orders");
        orders.await.into_iter().collect()
    }

    async fn effects(&self, effect: &Effect) -> Vec<i64> {
        let kind = effect.kind;
        let sql = format!("SELECT number FROM effects WHERE kind = '{kind}' ORDER BY id");
        self.numbers(effect.service, &sql).await
    }

    /// Waits until the orders so far have their effects, and each step of the chain has finished its present messages.
    /// Later messages do not count, because the chain is never idle while orders are placed.
    ///
    /// A stall returns the last state. It does not panic, because the check must still count the effects.
    pub(super) async fn catch_up(&self) -> Result<(), String> {
        let orders = self.orders().await;
        let jetstream = self.nats.nats().jetstream().await;
        for effect in &EFFECTS {
            until_zero(&format!("orders are not {}", effect.kind), async || {
                let effects = self.effects(effect).await.into_iter().collect();
                orders.difference(&effects).count()
            })
            .await?;
        }
        // In the order of the chain, so that each copy of a message has reached the end.
        for service in Service::ALL {
            let name = service.name();
            let build = self.slots[self.slots_of(service)[0]].build;
            for consumer in build.working_consumers() {
                let durable = format!("{name}_{consumer}");
                let what = format!("messages wait for {durable}");
                let stream = jetstream.get_stream(STREAM).await;
                let last = stream.map_or(u64::MAX, |it| it.cached_info().state.last_sequence);
                until_zero(&what, async || unsettled(&jetstream, &durable, last).await).await?;
            }
            // The other consumer of a move keeps its copies.
            let queues = Vec::from_iter(
                build
                    .working_consumers()
                    .iter()
                    .map(|it| format!("{name}.{it}")),
            );
            let queued = format!(
                "outbox_queue_message WHERE queue IN ('{}')",
                queues.join("', '")
            );
            for (table, id) in [
                (&*queued, "hashtextextended(queue, seq)"),
                ("outbox_event", "seq"),
            ] {
                let sql = format!("SELECT {id} AS number FROM {table}");
                let rows = async || BTreeSet::from_iter(self.numbers(service, &sql).await);
                let present = rows().await;
                until_zero(&format!("rows wait in {table} of {name}"), async || {
                    rows().await.intersection(&present).count()
                })
                .await?;
            }
        }
        Ok(())
    }
}

/// The messages that a durable has not settled, or zero if it has passed the sequence `last`. A missing durable counts
/// as one message.
async fn unsettled(jetstream: &Context, durable: &str, last: u64) -> usize {
    let consumer: Result<PullConsumer, _> =
        jetstream.get_consumer_from_stream(durable, STREAM).await;
    consumer.map_or(1, |consumer| match consumer.cached_info() {
        info if info.ack_floor.stream_sequence >= last => 0,
        info => info.num_pending as usize + info.num_ack_pending,
    })
}

/// Waits for as long as the count reaches new lows.
async fn until_zero(what: &str, count: impl AsyncFn() -> usize) -> Result<(), String> {
    let mut lowest = usize::MAX;
    let mut moved = Instant::now();
    loop {
        let left = Box::pin(count()).await;
        if left == 0 {
            return Ok(());
        }
        if left < lowest {
            lowest = left;
            moved = Instant::now();
        }
        if moved.elapsed() > limited(PATIENCE) {
            return Err(format!("{left} {what}"));
        }
        sleep(LOOK).await;
    }
}

/// Returns what is wrong with the effects of one kind, which `found` has in their order.
fn compare(effect: &Effect, orders: &BTreeSet<i64>, found: &[i64]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let mut repeated = BTreeSet::new();
    let mut late = BTreeSet::new();
    let mut highest = BTreeMap::new();
    for &number in found {
        let highest = highest.entry(number % KEYS).or_insert(number);
        if !seen.insert(number) {
            repeated.insert(number);
        } else if effect.is_ordered && number < *highest {
            late.insert(number);
        }
        *highest = number.max(*highest);
    }
    let wrong = [
        ("never", orders - &seen),
        ("more than once", repeated),
        ("after a later order of their key", late),
        ("although they rolled back", &seen - orders),
    ];
    let wrong = wrong.into_iter().filter(|(_, numbers)| !numbers.is_empty());
    wrong
        .map(|(how, numbers)| {
            let first: Vec<_> = numbers.iter().take(10).collect();
            format!(
                "{} orders are {} {how}, first {first:?}",
                numbers.len(),
                effect.kind
            )
        })
        .collect()
}
