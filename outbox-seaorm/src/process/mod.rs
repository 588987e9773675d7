//! Implements [`RuntimeStore`]: a runtime's registration, its schedules, its records of losses, and its periodic clean-up.

pub(crate) mod loss;
pub(crate) mod position;

use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use outbox_core::{
    Broker,
    broker::{ConsumerSpec, InheritedSubject},
    error::BoxError,
    error::StoreError,
    store::OperatorState,
    store::{
        Backlog, Copies, DatabaseServer, Installation, KnownOrigins, Loss, Move, OpenSagas,
        OutboxRecord, Process, ProcessDescription, ProcessStatus, RuntimeStore, SagaRows,
        ServiceRecord, ServiceRecords, StoredSchedule,
    },
};
use uuid::Uuid;

use crate::{
    SeaOrm,
    db::error::is_denied,
    dead_letter::{read, retention},
    job, moves,
    outbox::{backlog, schedules},
    queue, registry, service_record,
};

#[async_trait]
#[doc(hidden)]
impl RuntimeStore for SeaOrm {
    async fn heartbeat(
        &self,
        id: Uuid,
        description: &ProcessDescription,
        status: &ProcessStatus,
    ) -> Result<(), StoreError> {
        registry::heartbeat(self, id, description, status).await
    }

    async fn service_records(&self) -> Result<ServiceRecords, StoreError> {
        service_record::read(self).await
    }

    async fn replace_record(
        &self,
        old: &ServiceRecords,
        new: &ServiceRecord,
        planned: &[Move],
    ) -> Result<bool, StoreError> {
        moves::record(self, old, new, planned).await
    }

    async fn installation(&self) -> Result<Installation, StoreError> {
        self.read_installation().await
    }

    async fn add_probe(&self, value: Uuid) -> Result<(), StoreError> {
        service_record::add_probe(self, value).await
    }

    async fn has_probe(&self, value: Uuid) -> Result<bool, StoreError> {
        service_record::has_probe(self, value).await
    }

    async fn remove_probe(&self, value: Uuid) -> Result<bool, StoreError> {
        service_record::remove_probe(self, value).await
    }

    async fn mark_stopped(&self, id: Uuid, status: &ProcessStatus) -> Result<(), StoreError> {
        registry::mark_stopped(self, id, status).await
    }

    async fn processes(&self) -> Result<Vec<Process>, StoreError> {
        registry::list(self, registry::Statuses::Omitted).await
    }

    async fn delete_process(&self, id: Uuid) -> Result<(), StoreError> {
        registry::delete_process(self, id).await
    }

    async fn schedules(&self) -> Result<Vec<StoredSchedule>, StoreError> {
        schedules::schedules(self).await
    }

    async fn add_schedule(&self, name: &str) -> Result<bool, StoreError> {
        schedules::add_schedule(self, name).await
    }

    async fn set_period(
        &self,
        old: &StoredSchedule,
        definition: Uuid,
        period: SystemTime,
        targets: &[&str],
        record: &OutboxRecord,
    ) -> Result<bool, StoreError> {
        schedules::set_period(self, old, definition, period, targets, record).await
    }

    async fn withdraw_period(&self, old: &StoredSchedule) -> Result<bool, StoreError> {
        schedules::withdraw_period(self, old).await
    }

    async fn delete_schedule(&self, old: &StoredSchedule) -> Result<bool, StoreError> {
        schedules::delete_schedule(self, old).await
    }

    async fn current_time(&self) -> Result<SystemTime, StoreError> {
        schedules::current_time(self).await
    }

    async fn losses(&self) -> Result<Vec<Loss>, StoreError> {
        loss::losses(self).await
    }

    async fn loss(&self, consumer: &str) -> Result<Option<Loss>, StoreError> {
        loss::row(self, consumer).await
    }

    async fn save_checkpoint(&self, old: Option<&str>, new: &Loss) -> Result<bool, StoreError> {
        loss::save_baseline(self, old, new).await
    }

    async fn finish_background(&self) {
        self.inner.background.finish().await;
    }

    async fn database_server(&self) -> Result<DatabaseServer, StoreError> {
        position::server(self).await
    }

    async fn save_position(
        &self,
        old: Option<&Loss>,
        new: &Loss,
        on: &DatabaseServer,
        copies: Option<Copies<'_>>,
    ) -> Result<bool, StoreError> {
        position::save(self, old, new, on, copies).await
    }

    async fn known_origins(&self, consumer: &str, first: u64) -> Result<KnownOrigins, StoreError> {
        position::known_origins(self, consumer, first, "1 = 1").await
    }

    async fn inherited_subjects(
        &self,
        consumer: &str,
    ) -> Result<Vec<InheritedSubject>, StoreError> {
        Ok(service_record::subscriptions::read_one(self, consumer)
            .await?
            .moved_to(consumer))
    }

    async fn request_rewind(&self, consumer: &str, old: Option<&Loss>) -> Result<(), StoreError> {
        position::request_rewind(self, consumer, old).await
    }

    async fn confirm_repeat(&self, consumer: &str, lost: u64) -> Result<bool, StoreError> {
        position::confirm_repeat(self, consumer, Some(lost)).await
    }

    fn notices(&self) -> Vec<outbox_core::Problem> {
        self.inner.notices.of(self.service.name())
    }

    async fn broker_retries(
        &self,
        consumer: &str,
        min_age: Duration,
    ) -> Result<Vec<Uuid>, StoreError> {
        loss::broker_retries(self, consumer, min_age).await
    }

    async fn backlog(&self, target: &str) -> Result<Backlog, StoreError> {
        backlog::backlog(self, target).await
    }

    async fn dead_letter_count(&self) -> Result<u64, StoreError> {
        read::count(self).await
    }

    async fn operator_state(&self) -> Result<OperatorState, StoreError> {
        self.read_operator_state().await
    }

    async fn redeliver_cancelled(
        &self,
        broker: &Broker,
        consumers: &[ConsumerSpec],
    ) -> Result<(), BoxError> {
        job::retries::redeliver_cancelled(self, broker, consumers).await
    }

    async fn prune_jobs(&self, broker: &Broker, age: Duration) -> Result<(), BoxError> {
        job::retention::prune(self, broker, age).await
    }

    async fn prune_messages(&self) -> Result<(), StoreError> {
        queue::stream::unread::follow_instances(self, self.processes()).await?;
        queue::delete_old(self).await
    }

    async fn open_sagas(&self) -> Result<Vec<OpenSagas>, StoreError> {
        #[cfg(feature = "sagas")]
        if self.tables().has_sagas {
            return crate::saga::read::count_open(self).await;
        }
        Ok(Vec::new())
    }

    #[cfg_attr(
        not(feature = "sagas"),
        allow(unused_variables, reason = "no handler can take a saga")
    )]
    async fn replay_readable(&self, rows: &SagaRows) -> Result<u64, StoreError> {
        #[cfg(feature = "sagas")]
        return crate::saga::letters::replay_readable(self, rows).await;
        #[cfg(not(feature = "sagas"))]
        return Ok(0);
    }

    #[cfg_attr(
        not(feature = "sagas"),
        allow(unused_variables, reason = "no handler can write such rows")
    )]
    async fn prune_sagas(&self, rows: &SagaRows, age: Duration) -> Result<(), StoreError> {
        #[cfg(feature = "sagas")]
        crate::saga::retention::prune(self, rows, age).await?;
        Ok(())
    }

    async fn prune_history(&self) -> Result<(), StoreError> {
        service_record::prune_probes(self).await?;
        retention::prune(self).await?;
        match self.prune_audit_log().await {
            // The database's administrator wants to keep the log.
            Err(error) if is_denied(&error) => Ok(()),
            pruned => pruned,
        }
    }
}
