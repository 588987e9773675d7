//! The service of these tests. Each job has one effect and one event, unless its fault prevents that.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use outbox::{
    BatchContext, BoxError, Context, Envelope, HandlerError, IntegrationEvent, PublishOptions,
    PublishTx, SeaOrm, State, handler,
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionTrait};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

pub(super) const RETRY_AFTER: Duration = Duration::from_mins(10);

#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.jobs.added", key = key)]
pub(super) struct Job {
    pub(super) number: i64,
    pub(super) key: Option<String>,
    pub(super) steps: Vec<Step>,
}

/// It is published with a long delay, so it stays in the table `outbox_held`.
#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.jobs.done")]
struct Done {}

/// The step of a handler between its effect and its event, until the test calls [`Probe::repair`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    Fail,
    /// Fails at the job's first call.
    FailOnce,
    RetryAfter,
    Unavailable,
    UnavailableFor(Duration),
    Reject,
    /// Rejects the job at its first call.
    RejectOnce,
    FailWith(String),
    Panic,
    /// Ends the process.
    Abort,
    /// Waits for the repair.
    Hang,
    Sleep(Duration),
    /// Blocks the thread, and returns without a further statement.
    BlockThread(Duration),
    /// Runs a statement, and ignores its error.
    Sql(String),
    /// The same in a savepoint.
    OptionalSql(String),
    /// The job's number is the next version of an entity.
    NextVersion,
    /// Cancels the timer `job-` and the job's number, which has to be in time.
    CancelTimer,
}

pub(super) fn sql(sql: &str) -> Step {
    Step::Sql(sql.to_owned())
}

/// The jobs from 1 to `count`, of which some have steps.
pub(super) fn jobs(count: i64, steps: impl Fn(i64) -> Vec<Step>) -> Vec<Job> {
    let job = |number: i64| Job {
        number,
        key: Some(number.to_string()),
        steps: steps(number),
    };
    (1..=count).map(job).collect()
}

/// The jobs from 1 to `count`, of which the third has `step`.
pub(super) fn third_has(count: i64, step: &Step) -> Vec<Job> {
    jobs(count, |number| {
        Vec::from_iter((number == 3).then(|| step.clone()))
    })
}

/// Records the calls of the handlers.
#[derive(Default)]
pub(super) struct Probe {
    repaired: CancellationToken,
    /// Job and attempt.
    calls: Mutex<Vec<(i64, u32)>>,
    /// Each running handler has a clone.
    running: Arc<()>,
    pub(super) most_at_once: AtomicUsize,
    pub(super) hangs: AtomicBool,
}

impl Probe {
    pub(super) fn repair(&self) {
        self.repaired.cancel();
    }

    /// The attempt number of each call for a job.
    pub(super) fn attempts(&self, number: i64) -> Vec<u32> {
        let calls = self.calls.lock().unwrap();
        calls
            .iter()
            .filter(|call| call.0 == number)
            .map(|call| call.1)
            .collect()
    }

    pub(super) fn calls(&self) -> usize {
        self.calls.lock().unwrap().len()
    }

    pub(super) fn running(&self) -> usize {
        Arc::strong_count(&self.running) - 1
    }
}

/// What a job does with its transaction, in each library.
pub(super) trait JobTransaction {
    async fn run(&mut self, sql: &str) -> Result<(), HandlerError>;

    /// Runs `sql` in a savepoint, and ignores its error.
    async fn run_optional(&mut self, sql: &str) -> Result<(), HandlerError>;

    fn borrow(&mut self) -> impl PublishTx<'_, SeaOrm>;
}

impl JobTransaction for &DatabaseTransaction {
    async fn run(&mut self, sql: &str) -> Result<(), HandlerError> {
        self.execute_unprepared(sql).await?;
        Ok(())
    }

    async fn run_optional(&mut self, sql: &str) -> Result<(), HandlerError> {
        let savepoint = self.begin().await?;
        match savepoint.execute_unprepared(sql).await {
            Ok(_) => Ok(savepoint.commit().await?),
            Err(_) => Ok(savepoint.rollback().await?),
        }
    }

    fn borrow(&mut self) -> impl PublishTx<'_, SeaOrm> {
        *self
    }
}

#[handler(consumer = "worker")]
pub(super) async fn work(
    job: Job,
    tx: &DatabaseTransaction,
    probe: State<Arc<Probe>>,
    cx: Context,
) -> Result<(), HandlerError> {
    run_job(job, tx, &probe, &cx).await
}

pub(super) async fn run_job(
    job: Job,
    mut tx: impl JobTransaction,
    probe: &Probe,
    cx: &Context,
) -> Result<(), HandlerError> {
    let _running = Arc::clone(&probe.running);
    probe.most_at_once.fetch_max(probe.running(), SeqCst);
    probe.calls.lock().unwrap().push((job.number, cx.attempt()));
    if job.steps.contains(&Step::NextVersion) {
        // Boxed, as a handler with another error type would return it.
        let is_next = cx
            .is_next(tx.borrow(), ("job", "entity"), job.number.try_into()?)
            .await;
        assert!(is_next.map_err(BoxError::from)?);
    }
    tx.run(&format!(
        "INSERT INTO effects (number) VALUES ({})",
        job.number
    ))
    .await?;
    let steps = if probe.repaired.is_cancelled() {
        Vec::new()
    } else {
        job.steps
    };
    for step in steps {
        match step {
            Step::FailOnce if probe.attempts(job.number).len() > 1 => {}
            Step::Fail | Step::FailOnce => return Err("the carrier is closed".into()),
            Step::RetryAfter => {
                return Err(HandlerError::retry_after(
                    "the carrier is busy",
                    RETRY_AFTER,
                ));
            }
            Step::Unavailable => return Err(HandlerError::unavailable("the carrier is down")),
            Step::UnavailableFor(delay) => {
                return Err(HandlerError::unavailable_for("the carrier is busy", delay));
            }
            Step::Reject => return Err(HandlerError::reject("the carrier refuses")),
            Step::RejectOnce if probe.attempts(job.number).len() > 1 => {}
            Step::RejectOnce => return Err(HandlerError::reject("the carrier refuses")),
            Step::FailWith(text) => return Err(HandlerError::retry(text)),
            Step::Panic => panic!("the carrier has a bug"),
            Step::Abort => std::process::abort(),
            Step::Hang => {
                probe.hangs.store(true, SeqCst);
                probe.repaired.cancelled().await;
            }
            Step::Sleep(time) => tokio::time::sleep(time).await,
            Step::BlockThread(time) => {
                std::thread::sleep(time);
                return Ok(());
            }
            Step::Sql(sql) => drop(tx.run(&sql).await),
            Step::OptionalSql(sql) => tx.run_optional(&sql).await?,
            Step::NextVersion => {}
            Step::CancelTimer => {
                let result = cx
                    .cancel(tx.borrow(), format!("job-{}", job.number))
                    .await?;
                assert!(result.is_cancelled());
            }
        }
    }
    let later = PublishOptions::new().delay(Duration::from_hours(24 * 300));
    cx.publish_with(tx.borrow(), &Done {}, later).await?;
    Ok(())
}

#[handler(consumer = "worker")]
pub(super) async fn work_in_batches(
    jobs: Vec<Envelope<Job>>,
    tx: &DatabaseTransaction,
    probe: State<Arc<Probe>>,
    cx: BatchContext,
) -> Result<(), HandlerError> {
    for job in jobs {
        let cx = cx.for_message(&job);
        work(job.payload, tx, probe.clone(), cx).await?;
    }
    Ok(())
}

#[handler(consumer = "worker")]
pub(super) async fn work_without_transaction(
    job: Job,
    probe: State<Arc<Probe>>,
    cx: Context,
) -> Result<(), HandlerError> {
    work(job, cx.begin().await?, probe, cx.clone()).await
}

/// A job with another subject, for a handler that a release adds or removes.
#[derive(Debug, Clone, Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.jobs.reopened", key = key)]
pub(super) struct Redo {
    pub(super) number: i64,
    pub(super) key: Option<String>,
}

/// Jobs of one key without steps.
pub(super) fn of_one_key(numbers: impl IntoIterator<Item = i64>) -> Vec<Job> {
    let job = |number| Job {
        number,
        key: Some("one".to_owned()),
        steps: Vec::new(),
    };
    numbers.into_iter().map(job).collect()
}

/// The same as events of the second handler.
pub(super) fn redos(numbers: impl IntoIterator<Item = i64>) -> Vec<Redo> {
    let redo = |Job { number, key, .. }| Redo { number, key };
    of_one_key(numbers).into_iter().map(redo).collect()
}

#[handler(consumer = "worker")]
pub(super) async fn redo(
    Redo { number, key }: Redo,
    tx: &DatabaseTransaction,
    probe: State<Arc<Probe>>,
    cx: Context,
) -> Result<(), HandlerError> {
    let steps = Vec::new();
    work(Job { number, key, steps }, tx, probe, cx).await
}

#[handler(consumer = "worker")]
pub(super) async fn redo_in_batches(
    events: Vec<Envelope<Redo>>,
    tx: &DatabaseTransaction,
    probe: State<Arc<Probe>>,
    cx: BatchContext,
) -> Result<(), HandlerError> {
    for event in events {
        let cx = cx.for_message(&event);
        redo(event.payload, tx, probe.clone(), cx).await?;
    }
    Ok(())
}

/// The event of a second consumer.
#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.mails.requested")]
pub(super) struct Mail(pub(super) Duration);

/// Takes the event's time, and then writes a row into `mails`.
#[handler(consumer = "mailer")]
pub(super) async fn send(mail: Mail, cx: Context) -> Result<(), HandlerError> {
    tokio::time::sleep(mail.0).await;
    cx.begin()
        .await?
        .execute_unprepared("INSERT INTO mails (number) VALUES (1)")
        .await?;
    Ok(())
}
