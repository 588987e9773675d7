//! The relay's side.

mod admin;
mod bring_back;
mod held;
mod hold;
mod insert;
mod journal;
mod kept;
mod lease;
mod low_watermark;
mod put_back;
mod read;
mod replays;
mod server;
mod trace;
mod transaction;

use std::time::Duration;

use outbox_core::{
    broker::ServerInfo,
    error::StoreError,
    store::{
        AdminStore, Backlog, ConfirmedStore, Handled, HeldFilter, HeldFrom, HeldHead, HeldRow,
        HoldMove, Lease, LeaseStore, MessageTrace, OutboxRow, ReadQuery, RelayStore, Settled,
        WaitingMessage, WatermarkProbe,
    },
};
use uuid::Uuid;

pub(crate) use insert::insert;
pub(crate) use lease::acquire as take_lease;
pub(crate) use read::select;

use crate::SeaOrm;

impl LeaseStore for SeaOrm {
    async fn acquire(
        &self,
        target: &str,
        owner: Uuid,
        length: Duration,
    ) -> Result<bool, StoreError> {
        self.outbox(target, lease::ACQUIRE)?;
        lease::acquire(self, target, owner, length).await
    }

    async fn renew(&self, lease: &Lease) -> Result<(), StoreError> {
        lease::renew(self, lease).await
    }

    async fn release(&self, lease: &Lease) -> Result<(), StoreError> {
        lease::release(self, lease).await
    }
}

impl RelayStore for SeaOrm {
    async fn read(&self, target: &str, query: &ReadQuery) -> Result<Vec<OutboxRow>, StoreError> {
        let rows = select(self, target, query).await?;
        #[cfg(feature = "replication")]
        let rows = self.compare(target, query, rows).await?;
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

    async fn settle(&self, target: &str, rows: &[Settled]) -> Result<u64, StoreError> {
        read::settle(self, target, rows).await
    }

    async fn hold(
        &self,
        lease: &Lease,
        moves: &[HoldMove],
        dead_blocks: bool,
    ) -> Result<(), StoreError> {
        hold::hold(self, lease, moves, dead_blocks).await
    }

    async fn bring_back(&self, lease: &Lease, rows: &[HeldHead]) -> Result<(), StoreError> {
        bring_back::bring_back(self, lease, rows).await
    }

    async fn held_due(
        &self,
        target: &str,
        except: &[String],
        limit: u32,
    ) -> Result<Vec<HeldHead>, StoreError> {
        bring_back::due(self, target, except, limit).await
    }

    async fn held_from(
        &self,
        target: &str,
        from: &HeldFrom,
        limit: u32,
    ) -> Result<Vec<HeldHead>, StoreError> {
        bring_back::from(self, target, from, limit).await
    }

    async fn lowest_held(
        &self,
        target: &str,
        keys: &[&str],
    ) -> Result<Vec<(String, i64)>, StoreError> {
        bring_back::lowest(self, target, keys).await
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
}

impl ConfirmedStore for SeaOrm {
    async fn keep(&self, target: &str, rows: &[Settled]) -> Result<u64, StoreError> {
        kept::keep(self, target, rows).await
    }

    async fn prune_kept(
        &self,
        target: &str,
        stream: &str,
        age: Duration,
        limit: u32,
    ) -> Result<u64, StoreError> {
        kept::prune(self, target, stream, age, limit).await
    }

    async fn kept_streams(&self, target: &str) -> Result<Vec<String>, StoreError> {
        kept::streams(self, target).await
    }

    async fn last_kept(
        &self,
        target: &str,
        stream: &str,
        up_to: u64,
    ) -> Result<Option<(u64, Uuid)>, StoreError> {
        kept::last(self, target, stream, up_to).await
    }

    async fn return_kept(
        &self,
        lease: &Lease,
        stream: &str,
        from: u64,
        limit: u32,
    ) -> Result<u64, StoreError> {
        kept::return_to_outbox(self, lease, stream, from, limit).await
    }
}

impl AdminStore for SeaOrm {
    async fn backlog(&self, target: &str) -> Result<Backlog, StoreError> {
        admin::backlog(self, target).await
    }

    async fn held(&self, target: &str, filter: &HeldFilter) -> Result<Vec<HeldRow>, StoreError> {
        held::held(self, target, filter).await
    }

    async fn held_row(&self, target: &str, id: i64) -> Result<Option<HeldRow>, StoreError> {
        held::row(self, target, id).await
    }

    async fn trace(
        &self,
        target: &str,
        id: Uuid,
        attempt_ids: &[Uuid],
    ) -> Result<MessageTrace, StoreError> {
        trace::trace(self, target, id, attempt_ids).await
    }

    async fn handled_by_minute(&self) -> Result<Vec<Handled>, StoreError> {
        admin::handled_by_minute(self).await
    }

    async fn last_handled(&self, consumer: &str) -> Result<Option<Duration>, StoreError> {
        admin::last_handled(self, consumer).await
    }

    async fn waiting_with_key(
        &self,
        target: &str,
        key: &str,
    ) -> Result<Vec<WaitingMessage>, StoreError> {
        trace::with_key(self, target, key).await
    }

    async fn server(&self) -> Result<ServerInfo, StoreError> {
        server::server(self).await
    }

    async fn missing_rights(&self) -> Result<Vec<String>, StoreError> {
        server::missing_rights(self).await
    }

    async fn replay_dead(&self, target: &str, id: i64) -> Result<bool, StoreError> {
        admin::replay_dead(self, target, id).await
    }

    async fn edit_dead(&self, target: &str, id: i64, payload: &[u8]) -> Result<bool, StoreError> {
        admin::edit_dead(self, target, id, payload).await
    }

    async fn reschedule(
        &self,
        target: &str,
        id: i64,
        delay: Option<Duration>,
    ) -> Result<bool, StoreError> {
        admin::reschedule(self, target, id, delay).await
    }

    async fn release_dead(&self, target: &str, id: i64) -> Result<bool, StoreError> {
        admin::release_dead(self, target, id).await
    }

    async fn discard_dead(&self, target: &str, id: i64) -> Result<bool, StoreError> {
        admin::discard_dead(self, target, id).await
    }
}
