//! The statements for operators.

mod backlog;
mod changes;
mod handled;
mod journal;
mod processes;
mod replays;
mod server;
mod trace;

use std::time::Duration;

use outbox_core::{
    broker::ServerInfo,
    error::StoreError,
    store::{
        AdminStore, Backlog, Handled, HeldFilter, HeldRow, MessageKey, MessageTrace, WaitingMessage,
    },
};
use uuid::Uuid;

use crate::{
    SeaOrm,
    inbox::{discard, prune},
    outbox::held,
};

impl AdminStore for SeaOrm {
    async fn record_discarded(
        &self,
        consumer: &str,
        message: MessageKey,
    ) -> Result<(), StoreError> {
        for insert in discard::statements(self, consumer, message) {
            self.insert_new("record a discarded message", insert)
                .await?;
        }
        Ok(())
    }

    async fn forget_consumer(&self, consumer: &str) -> Result<bool, StoreError> {
        prune::forget(self, consumer).await
    }

    async fn backlog(&self, target: &str) -> Result<Backlog, StoreError> {
        backlog::backlog(self, target).await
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
        handled::by_minute(self).await
    }

    async fn last_handled(&self, consumer: &str) -> Result<Option<Duration>, StoreError> {
        handled::last(self, consumer).await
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
        server::missing_permissions(self).await
    }

    async fn replay_dead(&self, target: &str, id: i64) -> Result<bool, StoreError> {
        changes::replay_dead(self, target, id).await
    }

    async fn edit_dead(&self, target: &str, id: i64, payload: &[u8]) -> Result<bool, StoreError> {
        changes::edit_dead(self, target, id, payload).await
    }

    async fn reschedule(
        &self,
        target: &str,
        id: i64,
        delay: Option<Duration>,
    ) -> Result<bool, StoreError> {
        changes::reschedule(self, target, id, delay).await
    }

    async fn release_dead(&self, target: &str, id: i64) -> Result<bool, StoreError> {
        changes::release_dead(self, target, id).await
    }

    async fn discard_dead(&self, target: &str, id: i64) -> Result<bool, StoreError> {
        changes::discard_dead(self, target, id).await
    }
}
