//! The faults of the chain, and their random order.

use std::time::Duration;

use sea_orm::ConnectionTrait;
use time::OffsetDateTime;
use tokio::time::{Instant, sleep};

use super::{
    services::{Build, STREAM, Service},
    world::{Chain, End, ORDERS_SLOT, STEP},
};
use crate::{Periods, eventually};

/// The variable that restricts the faults, such as `FailOver,Kill`.
const ONLY: &str = "CHAIN_FAULTS";

/// A fault of the chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChainFault {
    /// The files of NATS return to an earlier state.
    LoseWrites,
    /// The warehouse's database fails over to a standby that lacks the last commits.
    FailOver,
    /// An inbox forgets its old rows, and the consumer's durable is deleted.
    DeleteDurable,
    /// A handler of the warehouse moves in a rolling deploy, or that deploy is rolled back.
    Move,
    /// A process is killed, and starts again.
    Kill,
    /// The link of the leaf node breaks or hangs, for up to ten seconds. Meanwhile, a process can start.
    CutLink,
    /// The warehouse's database stops cleanly, for up to five seconds.
    RestartDatabase,
    /// NATS stops cleanly, and starts again.
    RestartNats,
    /// Each process of a service is replaced gracefully, one after the other or all at once.
    Deploy,
}

impl ChainFault {
    /// The events of an ordinary week. Nothing may show that they have happened.
    pub const ROUTINE: [Self; 4] = [
        Self::RestartDatabase,
        Self::RestartNats,
        Self::Deploy,
        Self::Move,
    ];

    /// The faults that `CHAIN_FAULTS` names, or else `usual`.
    pub(super) fn chosen(usual: &[Self]) -> Vec<Self> {
        let Ok(only) = std::env::var(ONLY) else {
            return usual.to_vec();
        };
        let mut all = Self::all();
        all.retain(|fault| only.split(',').any(|name| name == format!("{fault:?}")));
        assert!(!all.is_empty(), "{ONLY}={only} names no fault");
        all
    }

    pub(super) fn all() -> Vec<Self> {
        [
            &[
                Self::LoseWrites,
                Self::FailOver,
                Self::DeleteDurable,
                Self::Kill,
            ],
            &Self::ROUTINE[..],
        ]
        .concat()
    }
}

impl Chain {
    /// Restricts the history to these faults.
    pub fn only(&mut self, faults: &[ChainFault]) {
        self.allowed = ChainFault::chosen(faults);
    }

    /// Places orders, and causes each fault once in a random order. Repeats that until `time` has passed.
    pub async fn rage(&mut self, time: Duration) {
        let began = Instant::now();
        self.deploy(ORDERS_SLOT, Build::Placing).await;
        loop {
            let mut faults = self.allowed.clone();
            // A round has a move and its rollback.
            if faults.contains(&ChainFault::Move) {
                faults.push(ChainFault::Move);
            }
            if self.leaf.is_some() {
                faults.extend([ChainFault::CutLink; 4]);
            }
            self.random.shuffle(&mut faults);
            // A loss would have to wait for the inbox, as `lose_writes` explains.
            let place = |wanted| faults.iter().position(|fault| *fault == wanted);
            if let Some((deletion, loss)) =
                place(ChainFault::DeleteDurable).zip(place(ChainFault::LoseWrites))
                && deletion < loss
            {
                faults.swap(deletion, loss);
            }
            for fault in faults {
                self.await_orders().await;
                Box::pin(self.strike(fault)).await;
                self.start_missing().await;
            }
            if began.elapsed() >= time || !self.violations.is_empty() {
                break;
            }
        }
        self.await_orders().await;
        self.deploy(ORDERS_SLOT, Build::Relaying).await;
    }

    async fn strike(&mut self, fault: ChainFault) {
        let earlier = self.count(fault);
        match fault {
            ChainFault::LoseWrites => self.lose_writes(earlier).await,
            ChainFault::FailOver => {
                self.warehouse_server.stop_replication().await;
                self.await_orders().await;
                self.fail_over().await;
            }
            ChainFault::DeleteDurable => self.delete_durable(earlier).await,
            ChainFault::Move => self.move_or_roll_back().await,
            ChainFault::CutLink => self.cut_link().await,
            ChainFault::RestartDatabase => {
                self.warehouse_server
                    .restart(Duration::from_millis(self.random.u64(..5000)))
                    .await
            }
            ChainFault::RestartNats => {
                self.nats.stop().await;
                self.nats.restart().await;
            }
            ChainFault::Deploy => self.deploy_same_build().await,
            ChainFault::Kill => {
                let slot = self.random.usize(..self.slots.len());
                self.end(slot, End::Kill).await;
            }
        }
    }

    async fn deploy_same_build(&mut self) {
        let service = [Service::Warehouse, Service::Delivery][self.random.usize(..2)];
        let is_rolling = self.random.bool();
        for slot in self.slots_of(service) {
            self.end(slot, End::Stop).await;
            if is_rolling {
                self.start_missing().await;
                self.await_orders().await;
            }
        }
    }

    async fn cut_link(&mut self) {
        let Some((_, link)) = &self.leaf else {
            return;
        };
        if self.random.bool() {
            link.cut().await;
        } else {
            link.pause();
        }
        if self.random.bool() {
            let slot = self.random.usize(..self.slots.len());
            self.end(slot, End::Kill).await;
            self.start_missing().await;
        }
        sleep(Duration::from_millis(self.random.u64(..10_000))).await;
        if let Some((_, link)) = &self.leaf {
            link.restore().await;
        }
    }

    /// Counts and logs a fault. Returns how often it has happened before.
    fn count(&mut self, fault: ChainFault) -> u32 {
        let now = OffsetDateTime::now_utc().time();
        self.log.push(format!("{now}: {fault:?}"));
        let count = self.faults.entry(fault).or_default();
        *count += 1;
        *count - 1
    }

    /// Waits for some further orders.
    async fn await_orders(&mut self) {
        let enough = self.last_order().await + self.random.i64(8..20);
        Box::pin(eventually("further orders", STEP, async || {
            match self.last_order().await {
                last if last >= enough => Ok(()),
                last => Err(format!("{last} of {enough}")),
            }
        }))
        .await;
    }

    async fn end_service(&mut self, service: Service) {
        let may_kill = self.allowed.contains(&ChainFault::Kill);
        for slot in self.slots_of(service) {
            let is_killed = self.random.u8(..3) == 0 && may_kill;
            let end = if is_killed { End::Kill } else { End::Stop };
            self.end(slot, end).await;
        }
    }

    async fn lose_writes(&mut self, earlier: u32) {
        // After a loss, a consumer starts a margin before its position. The retention keeps these rows, and the checker does not.
        if let Some(forgot_at) = self.forgot_at {
            sleep(
                Periods::current()
                    .start_margin
                    .saturating_sub(forgot_at.elapsed()),
            )
            .await;
        }
        let may_fail_over = self.allowed.contains(&ChainFault::FailOver);
        let fails_over = self.random.u8(..3) == 0 && may_fail_over;
        if fails_over {
            self.count(ChainFault::FailOver);
            self.warehouse_server.stop_replication().await;
        }
        // The copy has the files of one moment, as a disk has after a power failure.
        self.nats.freeze();
        self.nats.save();
        self.nats.thaw();
        self.await_orders().await;
        // While a service is down, the lost writes include messages that it has not handled.
        let down = [Some(Service::Warehouse), Some(Service::Delivery), None];
        if let Some(service) = down[earlier as usize % down.len()] {
            self.end_service(service).await;
            self.await_orders().await;
        }
        self.nats.lose_since_saved().await;
        if fails_over {
            self.fail_over().await;
        }
    }

    async fn fail_over(&mut self) {
        self.warehouse_server.fail_over().await;
        self.warehouse_server.add_standby().await;
    }

    /// The build in which a handler has moved. The seed chooses the handler.
    const fn moved_build(&self) -> Build {
        match self.seed % 3 {
            0 => Build::BillMoved,
            _ => Build::PackMoved,
        }
    }

    async fn move_or_roll_back(&mut self) {
        let slots = self.slots_of(Service::Warehouse);
        let build = match self.slots[slots[0]].build {
            Build::Warehouse => self.moved_build(),
            _ => Build::Warehouse,
        };
        for slot in slots {
            if self.deploy(slot, build).await {
                self.await_orders().await;
            }
        }
    }

    async fn delete_durable(&mut self, earlier: u32) {
        let service = [Service::Warehouse, Service::Delivery][self.random.usize(..2)];
        let build = self.slots[self.slots_of(service)[0]].build;
        let consumers = build.working_consumers();
        let consumer = consumers[self.random.usize(..consumers.len())];
        // A shared inbox keeps its rows for the consumer that does not run.
        let is_shared = self.faults.contains_key(&ChainFault::Move)
            && self.moved_build().sharing_consumers().contains(&consumer);
        if !is_shared {
            self.forget_old_rows(service, consumer).await;
        }
        // A process that runs has the position in its memory, so the first deletion finds none running.
        if earlier.is_multiple_of(2) {
            self.end_service(service).await;
        }
        let jetstream = self.nats.nats().jetstream().await;
        let durable = format!("{}_{consumer}", service.name());
        let deleted = jetstream
            .delete_consumer_from_stream(&durable, STREAM)
            .await;
        // After a loss, the durable can be missing already.
        let deleted = deleted.map(drop);
        self.log.push(format!("delete {durable}: {deleted:?}"));
    }

    /// Deletes inbox rows, as the retention does. Their messages lie clearly before the recorded position.
    async fn forget_old_rows(&mut self, service: Service, consumer: &str) {
        let now = "SELECT (extract(epoch FROM now()) * 1000)::bigint AS number";
        let now = self.numbers(service, now).await[0];
        // The relays publish lost events again before they publish these orders.
        self.await_orders().await;
        if let Err(state) = self.catch_up().await {
            self.violations.push(format!("the chain stalls: {state}"));
            return;
        }
        sleep(Periods::current().consumer_watch * 5 / 2).await;
        let forget = format!(
            "DELETE FROM outbox_inbox WHERE consumer = '{}.{consumer}' AND processed_at < to_timestamp({now} / 1000.0)",
            service.name()
        );
        let forgotten = self.connection(service).execute_unprepared(&forget).await;
        let rows = forgotten.expect("delete inbox rows").rows_affected();
        self.forgot_at = Some(Instant::now());
        self.log.push(format!("{consumer} forgets {rows} messages"));
    }
}
