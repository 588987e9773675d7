//! The worker publishes bursts of jobs, replays the rejected jobs while others run, and cancels imports.

use std::time::Duration;

use outbox::{
    Bus, PublishOptions,
    admin::{Admin, DeadLetterSummary, MessageFilter},
};
use outbox_core::BoxError;
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend, TransactionTrait,
};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    consumers::{CONSUMERS, ExportRequested, TenantSource, TextEdited, TitleEdited},
    imports,
    plan::{BURST, Behaviour, Burst, Edit, FIRST_NUMBER, Job, Part},
    results::{STALE_PARTS, now_in_micros},
};
use crate::{
    Operate,
    history::{
        service::Service,
        shop::{insert, insert_for, numbers, rejected_id, rejected_order},
    },
};

/// The time between two bursts, and between two looks at the dead letters.
const PACE: Duration = Duration::from_secs(2);
/// No burst is published while more parts wait for a run. A backlog would make the history longer. It would also
/// prove less, because no commit would come during a run of its document.
const MAX_STALE_PARTS: usize = 10;
/// A broken connection holds the worker for at most so long.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct Worker<'a> {
    pub(crate) seed: u64,
    pub(crate) bus: &'a Bus,
    pub(crate) db: &'a DatabaseConnection,
    pub(crate) admin: Admin,
}

impl Worker<'_> {
    /// A burst that fails is not repeated. The tables say which jobs exist.
    pub(crate) async fn publish_until(&self, stop: &CancellationToken) {
        while !stop.is_cancelled() {
            let _ = timeout(TIMEOUT, self.publish_burst()).await;
            stop.run_until_cancelled(sleep(PACE)).await;
        }
    }

    pub(crate) async fn replay_until(&self, stop: &CancellationToken) {
        while !stop.is_cancelled() {
            let _ = timeout(TIMEOUT, self.replay()).await;
            let cancel = Box::pin(imports::cancel_unwanted(&self.admin, self.db));
            let _ = timeout(TIMEOUT, cancel).await;
            stop.run_until_cancelled(sleep(PACE)).await;
        }
    }

    async fn publish_burst(&self) -> Result<(), BoxError> {
        if numbers(self.db, STALE_PARTS.sql).await?.len() > MAX_STALE_PARTS {
            return Ok(());
        }
        let last = format!("SELECT COALESCE(MAX(number), {FIRST_NUMBER}) AS number FROM edits");
        let last = numbers(self.db, &last).await?[0];
        let burst = Burst::new(self.seed, last / BURST + 1);
        let tx = self.db.begin().await?;
        self.publish_edits(&tx, &burst.slow_edits).await?;
        let slow = async {
            // SQLite has one writer, so its transactions cannot overlap.
            if self.db.get_database_backend() != DbBackend::Sqlite {
                sleep(burst.delay).await;
            }
            self.commit(tx, &burst.slow_edits).await
        };
        // The slow transaction must not wait for the fast one. A waiting lock of the table would deadlock them.
        let (slow, fast) = tokio::join!(slow, self.publish_fast(&burst));
        slow.and(fast)
    }

    async fn publish_fast(&self, burst: &Burst) -> Result<(), BoxError> {
        let tx = self.db.begin().await?;
        self.publish_edits(&tx, &burst.fast_edits).await?;
        for export in &burst.exports {
            let request = ExportRequested {
                job: export.job,
                tenant: export.tenant,
                // A limit per tenant must hold although all keys differ.
                key: match TenantSource::of_seed(self.seed) {
                    TenantSource::Key => export.tenant,
                    TenantSource::SubjectField => export.job.number,
                },
            };
            let options = options(export.job);
            self.bus.publish_with(&tx, &request, options).await?;
            insert(&tx, "exports", export.job.number).await?;
        }
        Box::pin(imports::publish(self.bus, &tx, burst.exports[0].job.number)).await?;
        self.commit(tx, &burst.fast_edits).await
    }

    async fn publish_edits(
        &self,
        tx: &DatabaseTransaction,
        edits: &[Edit],
    ) -> Result<(), BoxError> {
        for edit in edits {
            let Edit { job, document, .. } = *edit;
            match edit.part {
                Part::Text => {
                    let event = TextEdited { job, document };
                    self.bus.publish_with(tx, &event, options(job)).await?;
                }
                Part::Title => {
                    let event = TitleEdited { job, document };
                    self.bus.publish_with(tx, &event, options(job)).await?;
                }
            }
        }
        Ok(())
    }

    /// Writes the edits last, so that their time is just before the commit.
    async fn commit(&self, tx: DatabaseTransaction, edits: &[Edit]) -> Result<(), BoxError> {
        let now = now_in_micros();
        let row = |edit: &Edit| {
            let part = edit.part.of(edit.document);
            format!("({}, {part}, {now})", edit.job.number)
        };
        let rows = Vec::from_iter(edits.iter().map(row)).join(", ");
        let sql = format!("INSERT INTO edits (number, part, written_at) VALUES {rows}");
        tx.execute_unprepared(&sql).await?;
        tx.commit().await?;
        self.bus.notify_relay();
        Ok(())
    }

    async fn replay(&self) -> Result<(), BoxError> {
        for consumer in CONSUMERS {
            let filter = MessageFilter::for_consumer(consumer);
            for letter in self.admin.dead_letters(&filter).await? {
                if let Some(number) = rejected_job(&letter) {
                    insert_for(self.db, "repaired", Service::Shop.name(), number).await?;
                    self.admin.replay(letter.id).await?;
                }
            }
        }
        Ok(())
    }
}

fn options(job: Job) -> PublishOptions {
    match job.behaviour {
        Behaviour::Reject => PublishOptions::new().id(rejected_id(job.number)),
        _ => PublishOptions::new(),
    }
}

/// The number of the job of this dead letter, if the plan rejects the job.
pub(crate) fn rejected_job(letter: &DeadLetterSummary) -> Option<i64> {
    let is_job = CONSUMERS.contains(&letter.consumer.as_deref()?);
    rejected_order(letter.message_id?).filter(|_| is_job && letter.reason == "rejected")
}
