//! Several processes of one consumer, whose handler records its calls.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};

use outbox::{Consumer, Context, HandlerError, Running, State, handler, handlers};
use outbox_tests::eventually;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    consume::{
        cell::Cell,
        job_service::{Job, RETRY_AFTER, Redo, Step},
        world::World,
    },
    support::shop::DEADLINE,
};

/// Makes the tests `name::broker::database` of each `async fn name(cell: Cell)`.
macro_rules! on_each_broker {
    ($($name:ident),+ $(,)?) => {$(
        mod $name {
            use $crate::consume::{cell::*, jobs::support::on_each_broker};

            fn run(cell: Cell) {
                outbox_tests::block_on(Box::pin(super::$name(cell)));
            }

            on_each_broker!(@ jetstream JetStream);
            on_each_broker!(@ database Database);
            #[cfg(feature = "rabbitmq")]
            on_each_broker!(@ rabbitmq RabbitMq);
            #[cfg(feature = "kafka")]
            on_each_broker!(@ kafka Kafka);
        }
    )+};
    (@ $module:ident $broker:ident) => {
        mod $module {
            use super::*;
            matrix!(@databases $broker Plain: postgres, mariadb, mysql, sqlite);
        }
    };
}

pub(in crate::consume) use on_each_broker;

/// The size of a burst is above the bound of a queue that RabbitMQ or Kafka fills.
pub(super) const BURST: i64 = 6000;

pub(super) fn job(number: i64, key: &str, steps: &[Step]) -> Job {
    Job {
        number,
        key: Some(key.to_owned()),
        steps: steps.to_vec(),
    }
}

/// Returns the consumer `worker`, whose handler takes no transaction.
pub(super) fn worker() -> Consumer {
    handlers![run_job]
}

/// The calls of all processes.
#[derive(Default)]
pub(super) struct Calls {
    log: Mutex<CallLog>,
    /// The jobs whose step `Hang` has ended.
    released: watch::Sender<BTreeSet<i64>>,
}

#[derive(Default)]
struct CallLog {
    started: Vec<(i64, Instant)>,
    /// The number of running calls per tenant, or per key for a job without a tenant.
    running: HashMap<String, usize>,
    most_per_group: usize,
    most_in_total: usize,
}

impl Calls {
    /// Returns the numbers of the jobs, in the order of their calls.
    pub(super) fn started(&self) -> Vec<i64> {
        self.log
            .lock()
            .started
            .iter()
            .map(|(number, _)| *number)
            .collect()
    }

    pub(super) fn start_times(&self) -> Vec<Instant> {
        self.log.lock().started.iter().map(|(_, at)| *at).collect()
    }

    pub(super) fn sorted(&self) -> Vec<i64> {
        let mut started = self.started();
        started.sort_unstable();
        started
    }

    pub(super) fn most_per_group(&self) -> usize {
        self.log.lock().most_per_group
    }

    pub(super) fn most_in_total(&self) -> usize {
        self.log.lock().most_in_total
    }

    pub(super) fn release(&self, numbers: impl IntoIterator<Item = i64>) {
        self.released
            .send_modify(|released| released.extend(numbers));
    }

    fn begin(&self, number: i64, group: &str) {
        let mut log = self.log.lock();
        log.started.push((number, Instant::now()));
        *log.running.entry(group.to_owned()).or_default() += 1;
        log.most_per_group = log.most_per_group.max(log.running[group]);
        log.most_in_total = log.most_in_total.max(log.running.values().sum());
    }

    fn end(&self, group: &str) {
        *self.log.lock().running.get_mut(group).unwrap() -= 1;
    }

    async fn perform(&self, job: Job) -> Result<(), HandlerError> {
        let is_first_call = self
            .started()
            .iter()
            .filter(|number| **number == job.number)
            .count()
            == 1;
        for step in job.steps {
            match step {
                Step::Hang => {
                    let mut released = self.released.subscribe();
                    released
                        .wait_for(|released| released.contains(&job.number))
                        .await?;
                }
                Step::Sleep(time) => tokio::time::sleep(time).await,
                Step::RetryAfter if is_first_call => {
                    return Err(HandlerError::retry_after("busy", RETRY_AFTER));
                }
                Step::RejectOnce if is_first_call => return Err(HandlerError::reject("refused")),
                Step::UnavailableFor(delay) => {
                    return Err(HandlerError::unavailable_for("down", delay));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

#[handler(consumer = "worker")]
pub(super) async fn run_job(
    job: Job,
    calls: State<Arc<Calls>>,
    cx: Context,
) -> Result<(), HandlerError> {
    let group = cx
        .headers()
        .get("tenant")
        .or(job.key.as_deref())
        .unwrap_or_default()
        .to_owned();
    calls.begin(job.number, &group);
    let result = calls.perform(job).await;
    calls.end(&group);
    result
}

#[handler(consumer = "worker")]
pub(super) async fn run_redo(
    Redo { number, key }: Redo,
    calls: State<Arc<Calls>>,
    cx: Context,
) -> Result<(), HandlerError> {
    let steps = Vec::new();
    run_job(Job { number, key, steps }, calls, cx).await
}

/// A world with the processes of the consumer `worker`.
pub(super) struct Workers {
    pub(super) world: World,
    pub(super) calls: Arc<Calls>,
    pub(super) processes: Vec<Running>,
    /// The time after which a stop abandons the handlers that hang. `None` is the default of the runtime.
    pub(super) stop_timeout: Option<Duration>,
}

impl Workers {
    pub(super) async fn open(cell: Cell) -> Self {
        Self {
            world: World::open(cell).await,
            calls: Arc::default(),
            processes: Vec::new(),
            stop_timeout: None,
        }
    }

    /// Starts `count` further processes. Each has its own store, so only the database connects them.
    pub(super) async fn start(&mut self, count: usize, consumer: impl Fn() -> Consumer) {
        for _ in 0..count {
            let mut runtime = self.world.real_clock_bus().runtime();
            if let Some(timeout) = self.stop_timeout {
                runtime = runtime.stop_timeout(timeout);
            }
            let runtime = runtime.state(Arc::clone(&self.calls)).consumer(consumer());
            self.processes.push(self.world.start_runtime(runtime).await);
        }
    }

    pub(super) async fn stop(&mut self) {
        for process in self.processes.drain(..) {
            process.stop().await.unwrap();
        }
    }

    pub(super) async fn until_started(&self, number: i64) {
        eventually(&format!("the call of job {number}"), DEADLINE, async || {
            let started = self.calls.started();
            started
                .contains(&number)
                .then_some(())
                .ok_or(format!("{started:?}"))
        })
        .await;
    }

    pub(super) async fn until_calls(&self, count: usize) {
        eventually(&format!("{count} calls"), DEADLINE, async || {
            let started = self.calls.started();
            (started.len() >= count)
                .then_some(())
                .ok_or(format!("{started:?}"))
        })
        .await;
    }

    /// Waits until `from`, a table with an optional condition, has exactly `count` rows.
    pub(super) async fn until_rows(&self, from: &str, count: i64) {
        eventually(&format!("{count} rows of {from}"), DEADLINE, async || {
            let rows = self.world.count(from).await;
            (rows == count).then_some(()).ok_or(format!(
                "{rows}, after the calls {:?}",
                self.calls.started()
            ))
        })
        .await;
    }

    /// Waits until the queue has exactly `count` messages, including the running ones.
    pub(super) async fn until_queued(&self, count: i64) {
        self.until_rows("outbox_queue_message", count).await;
    }

    /// Waits until all messages are settled.
    pub(super) async fn settle(&self) {
        eventually("all messages are settled", DEADLINE, async || {
            let is_settled = self.world.is_settled().await;
            is_settled
                .then_some(())
                .ok_or(format!("{:?}", self.calls.started()))
        })
        .await;
    }
}
