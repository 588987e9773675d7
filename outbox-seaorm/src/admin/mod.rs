//! The statements for operators.

mod audit;
mod backlog;
mod changes;
mod expiry;
mod handled;
mod obstacles;
mod processes;
mod replays;
mod retrying;
mod server;
mod trace;

use std::time::Duration;

use outbox_core::{
    broker::{ServerInfo, StreamPosition},
    error::StoreError,
    store::{
        AdminStore, Backlog, DatabaseObstacles, HeldChange, HeldFilter, HeldReason, HeldRow,
        MessageKey, MessageTrace, OperatorRequest, Process, ProcessDescription, RetryingMessage,
        Throughput, TombstoneStore, WaitingMessage,
    },
};
use uuid::Uuid;

use crate::{
    SeaOrm,
    inbox::{discard, prune},
    outbox::held,
};

impl AdminStore for SeaOrm {
    async fn processes_with_status(&self) -> Result<Vec<Process>, StoreError> {
        processes::list(self, true).await
    }

    async fn set_description(
        &self,
        process: Uuid,
        description: &ProcessDescription,
    ) -> Result<(), StoreError> {
        processes::set_description(self, process, description).await
    }

    async fn record_restored(
        &self,
        consumer: &str,
        message: MessageKey,
        origin: &StreamPosition,
    ) -> Result<(), StoreError> {
        self.add_tombstone(consumer, message, origin).await?;
        for statement in discard::undo(self, consumer, message) {
            self.execute("record a restored message", statement).await?;
        }
        Ok(())
    }

    async fn record_discarded(
        &self,
        consumer: &str,
        message: MessageKey,
    ) -> Result<(), StoreError> {
        const RECORD: &str = "record a discarded message";
        let [finish, inserts @ ..] = discard::statements(self, consumer, message);
        self.execute(RECORD, finish).await?;
        for insert in inserts {
            self.insert_new(RECORD, insert).await?;
        }
        Ok(())
    }

    async fn forget_consumer(&self, consumer: &str) -> Result<bool, StoreError> {
        prune::forget(self, consumer).await
    }

    async fn backlog(&self, target: &str) -> Result<Backlog, StoreError> {
        backlog::backlog(self, target).await
    }

    async fn held(&self, filter: &HeldFilter) -> Result<Vec<HeldRow>, StoreError> {
        held::held(self, filter).await
    }

    async fn held_row(&self, id: i64) -> Result<Option<HeldRow>, StoreError> {
        held::row(self, id).await
    }

    async fn first_held(
        &self,
        target: &str,
        key: &str,
    ) -> Result<Option<(i64, HeldReason)>, StoreError> {
        held::first(self, target, key).await
    }

    async fn trace(&self, id: Uuid) -> Result<MessageTrace, StoreError> {
        trace::trace(self, id).await
    }

    async fn handled_by_minute(&self) -> Result<Vec<Throughput>, StoreError> {
        handled::by_minute(self).await
    }

    async fn last_handled(&self, consumer: &str) -> Result<Option<Duration>, StoreError> {
        handled::last(self, consumer).await
    }

    async fn waiting_with_key(&self, key: &str) -> Result<Vec<WaitingMessage>, StoreError> {
        trace::with_key(self, key).await
    }

    async fn obstacles(&self) -> Result<DatabaseObstacles, StoreError> {
        obstacles::find(self).await
    }

    async fn explain_silence(&self, process: Uuid) -> Result<Option<String>, StoreError> {
        obstacles::explain_silence(self, process).await
    }

    async fn server(&self) -> Result<ServerInfo, StoreError> {
        server::server(self).await
    }

    async fn check_permissions(&self) -> Result<Vec<String>, StoreError> {
        server::missing_permissions(self).await
    }

    async fn change_held(&self, id: i64, change: &HeldChange) -> Result<bool, StoreError> {
        changes::change(self, id, change).await
    }

    async fn insert_dead(&self, row: &HeldRow) -> Result<(), StoreError> {
        changes::insert_dead(self, row).await
    }

    async fn retrying(
        &self,
        consumer: Option<&str>,
        limit: u32,
    ) -> Result<Vec<RetryingMessage>, StoreError> {
        retrying::list(self, consumer, limit).await
    }

    async fn request_delivery(
        &self,
        consumer: &str,
        attempt_id: Uuid,
        request: OperatorRequest,
    ) -> Result<Option<Option<String>>, StoreError> {
        retrying::request(self, consumer, attempt_id, request).await
    }
}
