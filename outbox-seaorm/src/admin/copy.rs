//! Prepares a copy of the database, so that it no longer acts for its original.

use std::time::Duration;

use outbox_core::{
    error::StoreError,
    internal::with_earlier_releases,
    periods::Periods,
    store::{RuntimeStore, ServiceRecord},
};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::{error::AdminError, handle::Admin, plan::Plan};
use crate::{
    Bus, SeaOrm,
    db::dialect::sql,
    moves,
    queue::stream::counter::{self, LockedStream},
    service_record,
};

const PREPARE: &str = "prepare a copy of the database";
const LOOK_EVERY: Duration = Duration::from_millis(500);

impl Admin {
    pub(super) async fn plan_copy(&self, plan: &mut Plan) -> Result<(), AdminError> {
        let store = self.store();
        let owner = store
            .owner()
            .await?
            .map(|owner| owner.database)
            .unwrap_or_default();
        plan.subject = format!("the copy {owner}");
        plan.warnings.push(
            "This deletes the unsent events, timers, waiting messages, dead letters and sagas of all services in this database. \
             Never run it on the original."
                .to_owned(),
        );
        self.check_unused().await
    }

    /// Fails if a heartbeat advances. A recent copy has the last heartbeats of its original, which look live.
    async fn check_unused(&self) -> Result<(), AdminError> {
        let store = self.store();
        let first = heartbeats(store).await?;
        let end = Instant::now() + Periods::current().copy_check;
        let is_recent = |processes: Vec<outbox_core::store::Process>| {
            processes.iter().any(|process| {
                !process.stopped && process.heartbeat_age < Periods::current().copy_check * 2
            })
        };
        while Instant::now() < end && is_recent(store.processes().await?) {
            sleep(LOOK_EVERY).await;
            if let Some(advanced) = heartbeats(store)
                .await?
                .into_iter()
                .find(|heartbeat| !first.contains(heartbeat))
            {
                let processes = store.processes().await?;
                let process = processes
                    .iter()
                    .find(|process| process.id == advanced.process);
                let host = process
                    .map(|process| &*process.description.host)
                    .unwrap_or_default();
                return Err(AdminError::Refused(format!(
                    "a process uses this database ({host}), so it can be the original. Check `DATABASE_URL`. If it is the copy, \
                     stop that process first"
                )));
            }
        }
        Ok(())
    }

    pub(super) async fn prepare_copy(&self) -> Result<(), AdminError> {
        let store = self.store();
        let processes = store.processes().await?;
        let LockedStream { tx, counter } = counter::lock(store, PREPARE).await?;
        // The entries of the processes are deleted, and only they describe the handlers of release 0.2.
        let records = with_earlier_releases(&service_record::read_in(&tx).await?, &processes);
        for (service, record) in &records {
            let without_brokers = ServiceRecord {
                brokers: Default::default(),
                ..record.clone()
            };
            service_record::write_facts(&tx, service, &without_brokers).await?;
        }
        let tables = store.tables();
        let emptied = [
            &tables.confirmed,
            &tables.timer,
            &tables.held,
            &tables.schedule,
            &tables.lease,
            &tables.attempt,
            &tables.job,
            &tables.queue_claim,
            &tables.queue_message,
            &tables.queue,
            &tables.stream_message,
            &tables.dead_letter,
            &tables.loss,
            &tables.process,
        ];
        let outboxes = tables.outboxes().map(|(_, table)| table);
        for table in outboxes
            .chain(emptied)
            .chain(tables.has_sagas.then_some(&tables.saga))
        {
            tx.execute(store.statement(sql!("DELETE FROM {table}")))
                .await?;
        }
        let renewals = [
            sql!("UPDATE {tables.stream} SET pruned_seq = ${counter.last_seq}"),
            sql!("UPDATE {tables.installation} SET id = ${Uuid::new_v4()}"),
        ];
        tx.execute_all(renewals.map(|renewal| store.statement(renewal)).into())
            .await?;
        tx.commit().await?;

        // The positions of moved and removed subjects are those in the original's streams.
        for service in records.keys() {
            let bus = Bus::new(service.as_str(), store.clone());
            moves::change(bus.store(), |record| {
                record
                    .subjects
                    .0
                    .iter_mut()
                    .for_each(|entry| entry.moved_at.clear())
            })
            .await?;
        }
        Ok(())
    }
}

/// The last heartbeat of one process.
#[derive(PartialEq, Eq)]
struct Heartbeat {
    process: Uuid,
    micros: i64,
}

async fn heartbeats(store: &SeaOrm) -> Result<Vec<Heartbeat>, StoreError> {
    let at = store.micros("heartbeat_at");
    let select = sql!("SELECT id, {at} AS micros FROM {store.tables().process}");
    let read = store.fetch(PREPARE, store.statement(select), |row| {
        Ok(Heartbeat {
            process: row.get("id")?,
            micros: row.get("micros")?,
        })
    });
    read.await
}
