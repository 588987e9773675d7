//! Implements the outbox: publishers write events, and the relay reads, deletes and moves them.
//!
//! | step | files |
//! |---|---|
//! | A publisher begins a transaction, or brings one | `transaction`, `lazy_guard`, `sqlx_transaction`, `writer` |
//! | A publisher writes events | `publishing`, `insert`, `requests`, `caller_transaction`, `open_check` |
//! | A publisher sets or cancels a delayed event | `timers`, `timer_names`, `timer_lock`, `schedules`, `request_failure` |
//! | A relay becomes the leader | `lease`, `fencing` |
//! | The leader reads rows, and deletes or keeps the confirmed ones | `read`, `low_watermark`, `replicated`, `confirmed` |
//! | The leader moves rows to the held table, and back | `hold`, `requeue`, `passing`, `reinsert`, `timer_claims` |
//! | Operators and health checks read the tables | `backlog`, `held` |

pub(crate) mod backlog;
pub(crate) mod caller_transaction;
pub(crate) mod cancellation;
mod confirmed;
mod fencing;
pub(crate) mod held;
mod hold;
pub(crate) mod in_transaction;
pub(crate) mod insert;
mod lazy_guard;
pub(crate) mod lease;
mod low_watermark;
pub(crate) mod maybe_transaction;
mod open_check;
mod ordering_key;
mod owners;
pub(crate) mod passing;
mod publishing;
mod read;
mod reinsert;
#[cfg(feature = "replication")]
mod replicated;
pub(crate) mod request_failure;
pub(crate) mod requests;
mod requeue;
pub(crate) mod rows;
pub(crate) mod schedules;
pub(crate) mod sqlx_transaction;
mod timer_claims;
mod timer_lock;
pub(crate) mod timer_names;
mod timers;
pub(crate) mod transaction;
pub(crate) mod writer;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use outbox_core::{
    DeadKeyPolicy,
    broker::Publisher,
    error::StoreError,
    store::{
        ConfirmedRow, HeldFrom, HeldSummary, HoldMove, Lease, OutboxRow, PassedHeld, QueueWriter,
        ReadQuery, RelayStore, WatermarkProbe,
    },
};
use uuid::Uuid;

use crate::{SeaOrm, queue, store::Renewal};

pub(crate) use read::select;

#[async_trait]
#[doc(hidden)]
impl RelayStore for SeaOrm {
    async fn read(&self, target: &str, query: &ReadQuery) -> Result<Vec<OutboxRow>, StoreError> {
        let rows = select(self, target, query).await?;
        #[cfg(feature = "replication")]
        let rows = self.reconcile_with_feed(target, query, rows).await?;
        Ok(rows)
    }

    #[cfg(feature = "replication")]
    async fn received(
        &self,
        target: &str,
        limit: u32,
        max_bytes: usize,
    ) -> Result<Option<Vec<OutboxRow>>, StoreError> {
        self.take_received(target, limit, max_bytes).await
    }

    fn poll_interval(&self, target: &str) -> Duration {
        self.inner.poll_rate.relay_interval(target)
    }

    fn queue_writer(
        &self,
        target: &str,
        publisher: &dyn Publisher,
    ) -> Option<Arc<dyn QueueWriter>> {
        queue::writer(self, target, publisher)
    }

    async fn delete_confirmed(
        &self,
        target: &str,
        rows: &[ConfirmedRow],
    ) -> Result<u64, StoreError> {
        read::delete_confirmed(self, target, rows).await
    }

    async fn hold(
        &self,
        lease: &Lease,
        moves: &[HoldMove],
        on_dead_event: DeadKeyPolicy,
    ) -> Result<(), StoreError> {
        hold::hold(self, lease, moves, on_dead_event).await
    }

    async fn requeue(&self, lease: &Lease, rows: &[HeldSummary]) -> Result<(), StoreError> {
        requeue::requeue(self, lease, rows).await
    }

    async fn held_due(
        &self,
        target: &str,
        except: &[String],
        limit: u32,
    ) -> Result<Vec<HeldSummary>, StoreError> {
        requeue::due(self, target, except, limit).await
    }

    async fn held_from(
        &self,
        target: &str,
        from: &HeldFrom,
        limit: u32,
    ) -> Result<Vec<HeldSummary>, StoreError> {
        requeue::blocking_from(self, target, from, limit).await
    }

    async fn lowest_held(
        &self,
        target: &str,
        keys: &[&str],
    ) -> Result<Vec<(String, i64)>, StoreError> {
        requeue::lowest_blocking(self, target, keys).await
    }

    async fn passing(
        &self,
        target: &str,
        seqs: &[i64],
        subjects: &[String],
    ) -> Result<Vec<i64>, StoreError> {
        passing::find(self, target, seqs, subjects).await
    }

    async fn held_behind(
        &self,
        target: &str,
        key: &str,
        seq: i64,
        passed: &PassedHeld,
        limit: u32,
    ) -> Result<Vec<HeldSummary>, StoreError> {
        passing::behind(self, target, key, seq, passed, limit).await
    }

    async fn next_due(&self, target: &str) -> Result<Option<Duration>, StoreError> {
        held::next_due(self, target).await
    }

    async fn probe_watermark(
        &self,
        target: &str,
        last: Option<WatermarkProbe>,
    ) -> Result<Option<WatermarkProbe>, StoreError> {
        low_watermark::probe(self, target, last).await
    }

    async fn acquire(
        &self,
        target: &str,
        owner: Uuid,
        length: Duration,
    ) -> Result<bool, StoreError> {
        // The check of the target is here and not in `lease::acquire`. That function also takes the leases for
        // transfers from a broker into a queue, whose names are not targets.
        self.outbox(target, lease::ACQUIRE)?;
        lease::acquire(self, target, owner, length).await
    }

    async fn renew(&self, lease: &Lease) -> Result<(), StoreError> {
        lease::renew(self, lease, Renewal::Plain).await
    }

    async fn release(&self, lease: &Lease) -> Result<(), StoreError> {
        lease::release(self, lease).await
    }

    async fn keep(&self, target: &str, rows: &[ConfirmedRow]) -> Result<u64, StoreError> {
        confirmed::keep(self, target, rows).await
    }

    async fn prune_kept(
        &self,
        target: &str,
        stream: &str,
        age: Duration,
        limit: u32,
    ) -> Result<u64, StoreError> {
        confirmed::prune(self, target, stream, age, limit).await
    }

    async fn kept_streams(&self, target: &str) -> Result<Vec<String>, StoreError> {
        confirmed::streams(self, target).await
    }

    async fn last_kept(
        &self,
        target: &str,
        stream: &str,
        up_to: u64,
    ) -> Result<Option<(u64, Uuid)>, StoreError> {
        confirmed::last(self, target, stream, up_to).await
    }

    fn add_notice(&self, notice: outbox_core::Problem) {
        self.note(notice);
    }

    async fn return_kept(
        &self,
        lease: &Lease,
        stream: &str,
        from: u64,
        limit: u32,
    ) -> Result<Vec<(Uuid, u64)>, StoreError> {
        confirmed::return_to_outbox(self, lease, stream, from, limit).await
    }
}
