//! Random events and operator's actions. After each one, each view must give each job the state that a model gives it.

use std::{collections::HashMap, sync::Arc, time::Duration};

use outbox::{
    Bus, Consumer, HandlerError, PublishOptions, Running, State,
    admin::{Action, Admin, MessageFilter, MessageRef, MessageState, Selection},
    handler, handlers,
};
use outbox_tests::{eventually, seed};
use tokio::sync::watch;
use uuid::Uuid;

use super::support::{job, on_each_broker};
use crate::{
    admin::{client::Client, command_line::Cli},
    consume::{
        cell::{Broker, Cell, on_servers},
        job_service::{Job, RETRY_AFTER},
        world::World,
    },
    support::shop::DEADLINE,
};
use MessageState::{
    Blocked, Cancelled, Dead, Discarded, Erased, Handled, Retrying, Running as IsRunning,
    Scheduled, Waiting,
};

const STEPS: usize = 24;
/// The most jobs that are neither handled nor erased. With few of them, each one gets a long life.
const MOST_OPEN: usize = 4;

/// The state to which the handler takes each job, by its number. A running job follows a change.
type Fates = Arc<watch::Sender<HashMap<i64, MessageState>>>;

#[handler(consumer = "worker", timeout = Duration::from_hours(1))]
async fn follow_fate(job: Job, fates: State<Fates>) -> Result<(), HandlerError> {
    let mut fates = fates.subscribe();
    let fate = fates
        .wait_for(|fates| fates[&job.number] != IsRunning)
        .await?[&job.number];
    match fate {
        Dead => Err(HandlerError::reject("refused")),
        Retrying => Err(HandlerError::retry_after("busy", RETRY_AFTER)),
        _ => Ok(()),
    }
}

#[derive(Debug, Clone)]
struct ModelJob {
    id: Uuid,
    key: String,
    state: MessageState,
    /// The state that a restore gives the job. `None` if no copy is kept.
    restores_to: Option<MessageState>,
    /// The job waits or retries as the replay of a letter. Only its consumer can cancel it.
    is_replay: bool,
}

#[derive(Debug, Clone, Copy)]
enum Event {
    Publish {
        fate: MessageState,
        is_timer: bool,
    },
    /// Publishes a job with the key of a running one.
    Follow(usize),
    Finish(usize),
    StartOrStop,
    Operate(fn(Selection) -> Action, usize),
}

struct Experiment {
    world: World,
    bus: Bus,
    admin: Admin,
    dashboard: Client,
    consumer: fn() -> Consumer,
    has_key_limit: bool,
    fates: Fates,
    process: Option<Running>,
    jobs: Vec<ModelJob>,
    log: Vec<String>,
}

impl Experiment {
    /// RabbitMQ and Kafka cannot be searched, so their jobs are visible only while a process runs.
    const fn can_search_broker(&self) -> bool {
        matches!(self.world.cell.broker, Broker::Database | Broker::JetStream)
    }

    async fn start(&self, runtime: outbox::Runtime) -> Running {
        match self.world.cell.broker {
            Broker::Database => runtime.start().await.unwrap(),
            _ => self.world.start_as_it_is(runtime).await,
        }
    }

    fn possible_events(&self) -> Vec<Event> {
        let mut events = Vec::new();
        let open = self
            .jobs
            .iter()
            .filter(|job| job.state <= Scheduled || job.restores_to.is_some());
        if open.count() < MOST_OPEN {
            events.extend([Dead, Retrying, IsRunning].map(|fate| Event::Publish {
                fate,
                is_timer: false,
            }));
            events.push(Event::Publish {
                fate: Retrying,
                is_timer: true,
            });
        }
        if self.can_search_broker() && self.jobs.iter().all(|job| job.state != IsRunning) {
            events.push(Event::StartOrStop);
        }
        let is_up = self.process.is_some();
        for (index, job) in self.jobs.iter().enumerate() {
            let operate = |action: fn(Selection) -> Action| Event::Operate(action, index);
            let is_alone = self
                .jobs
                .iter()
                .filter(|other| other.key == job.key)
                .count()
                == 1;
            match job.state {
                Dead => events.extend([operate(Action::Replay), operate(Action::Discard)]),
                Retrying if is_up => {
                    events.extend([operate(Action::RetryNow), operate(Action::DeadLetterNow)])
                }
                IsRunning if self.has_key_limit && is_alone => {
                    events.extend([Event::Follow(index); 3])
                }
                IsRunning => events.push(Event::Finish(index)),
                Scheduled => events.push(operate(|ids| Action::Reschedule(ids, Duration::ZERO))),
                _ if job.restores_to.is_some() => events.extend([
                    operate(Action::Restore),
                    operate(Action::Restore),
                    operate(Action::Erase),
                ]),
                _ => {}
            }
            if job.state.is_unfinished() && (!job.is_replay || is_up && job.state != Blocked) {
                events.push(operate(Action::Cancel));
            }
        }
        events
    }

    fn set_fate(&self, index: usize, fate: MessageState) {
        self.fates
            .send_modify(|fates| _ = fates.insert(index as i64, fate));
    }

    async fn publish(&mut self, key: String, fate: MessageState, delay: Option<Duration>) {
        let index = self.jobs.len();
        self.set_fate(index, fate);
        let options = delay.map_or_else(PublishOptions::new, |delay| {
            PublishOptions::new().delay(delay)
        });
        let tx = self.bus.begin().await.unwrap();
        let id = self
            .bus
            .publish_with(&tx, &job(index as i64, &key, &[]), options)
            .await
            .unwrap();
        tx.commit().await.unwrap();
        let state = if delay.is_some() { Scheduled } else { Waiting };
        self.jobs.push(ModelJob {
            id,
            key,
            state,
            restores_to: None,
            is_replay: false,
        });
    }

    async fn apply(&mut self, event: Event) {
        match event {
            Event::Publish { fate, is_timer } => {
                self.publish(
                    format!("key-{}", self.jobs.len()),
                    fate,
                    is_timer.then_some(Duration::from_hours(1)),
                )
                .await;
            }
            Event::Follow(index) => {
                self.publish(self.jobs[index].key.clone(), Handled, None)
                    .await
            }
            Event::Finish(index) => {
                self.set_fate(index, Handled);
                self.jobs[index].state = Handled;
            }
            Event::StartOrStop => match self.process.take() {
                Some(process) => drop(process.stop().await.unwrap()),
                None => {
                    let runtime = self
                        .bus
                        .runtime()
                        .without_relay()
                        .state(Arc::clone(&self.fates));
                    self.process = Some(self.start(runtime.consumer((self.consumer)())).await);
                }
            },
            Event::Operate(action, index) => {
                self.operate(action(MessageRef::from(self.jobs[index].id).into()), index)
                    .await
            }
        }
        for index in 0..self.jobs.len() {
            let job = &self.jobs[index];
            if self.process.is_some() && matches!(job.state, Waiting | Blocked) {
                let is_taken = self
                    .jobs
                    .iter()
                    .any(|other| other.key == job.key && other.state == IsRunning);
                self.jobs[index].state = if is_taken {
                    Blocked
                } else {
                    self.fates.borrow()[&(index as i64)]
                };
            }
        }
    }

    async fn operate(&mut self, action: Action, index: usize) {
        if matches!(action, Action::Replay(_) | Action::RetryNow(_)) {
            self.set_fate(index, Handled);
        }
        let job = &mut self.jobs[index];
        self.log.push(format!("{} job {index}", action.name()));
        let plan = self.admin.plan(action.clone()).await.unwrap();
        let planned = Vec::from_iter(plan.messages().iter().map(|message| message.state));
        assert_eq!(planned, [job.state], "{:#?}", self.log);

        (job.state, job.restores_to) = match action {
            Action::Cancel(_) if job.state == IsRunning || job.is_replay => (Cancelled, None),
            Action::Cancel(_) if job.state == Scheduled => (Cancelled, Some(Scheduled)),
            Action::Cancel(_) => (Cancelled, Some(Waiting)),
            Action::Discard(_) => (Discarded, Some(Dead)),
            Action::Erase(_) => (Erased, None),
            Action::Restore(_) => (job.restores_to.unwrap(), None),
            Action::DeadLetterNow(_) => (Dead, None),
            _ => (Waiting, None),
        };
        job.is_replay |=
            job.state == Waiting && matches!(action, Action::Replay(_) | Action::Restore(_));
        let is_lost = job.state == Cancelled && job.restores_to.is_none();
        assert_eq!(
            plan.warnings().concat().contains("cannot be restored"),
            is_lost,
            "{plan:?} {:#?}",
            self.log
        );
        let outcome = self.admin.apply(&plan, "ann", "").await.unwrap();
        assert_eq!(
            (outcome.changed.len(), outcome.irreversible.len()),
            (1, usize::from(is_lost)),
            "{:#?}",
            self.log
        );
    }

    /// Returns the lists that have each job, as the states of these lists.
    async fn listed(&self) -> HashMap<Uuid, Vec<MessageState>> {
        let all = MessageFilter::default();
        let mut rows = Vec::new();
        for state in MessageState::UNFINISHED {
            rows.extend(
                self.admin
                    .messages(state, &all)
                    .await
                    .unwrap()
                    .iter()
                    .map(|message| (message.message_id, message.state)),
            );
        }
        rows.extend(
            self.admin
                .dead_letters(&all)
                .await
                .unwrap()
                .iter()
                .map(|letter| (letter.message_id.unwrap(), Dead)),
        );
        rows.extend(
            self.admin
                .discarded(&all)
                .await
                .unwrap()
                .iter()
                .map(|it| (it.dead_letter.message_id.unwrap(), it.state)),
        );
        let mut listed: HashMap<_, Vec<_>> = HashMap::new();
        for (id, state) in rows {
            listed.entry(id).or_default().push(state);
        }
        listed
    }

    /// Describes the first view that differs from the model.
    async fn compare(&self) -> Result<(), String> {
        if self.world.count("outbox_event").await > 0 {
            return Err("the relay has work".to_owned());
        }
        let mut listed = self.listed().await;
        for (index, job) in self.jobs.iter().enumerate() {
            let is_listed = job.state <= Scheduled || job.restores_to.is_some();
            let by_key = self.admin.with_key(&job.key).await.unwrap().messages;
            let by_key = by_key
                .iter()
                .find(|message| message.id == job.id)
                .map(|message| message.state);
            let views = [
                (
                    "status",
                    vec![self.bus.status(job.id).await.unwrap().of("worker").state],
                ),
                (
                    "history",
                    Vec::from_iter(
                        self.admin
                            .history(&job.id.into())
                            .await
                            .unwrap()
                            .states
                            .iter()
                            .map(|placed| placed.state),
                    ),
                ),
                // The broker need not keep a job that has ended.
                (
                    "search by key",
                    Vec::from_iter(by_key.or((!is_listed).then_some(job.state))),
                ),
                (
                    "lists",
                    [
                        listed.remove(&job.id).unwrap_or_default(),
                        Vec::from_iter((!is_listed).then_some(job.state)),
                    ]
                    .concat(),
                ),
            ];
            if let Some((view, states)) =
                views.into_iter().find(|(_, states)| *states != [job.state])
            {
                return Err(format!(
                    "job {index} is {}, and has {states:?} in the {view}, after {:#?}",
                    job.state, self.log
                ));
            }
        }
        Ok(())
    }

    /// Starts the relay and the consumer. Returns the relay, too.
    async fn open(cell: Cell, consumer: fn() -> Consumer) -> (Self, Running) {
        let world = World::open(cell).await;
        let bus = world.real_clock_bus();
        let admin = match cell.broker {
            Broker::Database => bus.admin(),
            _ => bus.admin().broker(world.broker()),
        };
        assert_eq!(
            bus.status(Uuid::now_v7()).await.unwrap().of("worker").state,
            MessageState::Unknown
        );
        let mut experiment = Self {
            dashboard: Client::as_admin(admin.clone()).await,
            world,
            bus,
            admin,
            consumer,
            has_key_limit: false,
            fates: Arc::default(),
            process: None,
            jobs: Vec::new(),
            log: Vec::new(),
        };
        experiment.apply(Event::StartOrStop).await;
        let worker = eventually("the consumer", DEADLINE, async || {
            experiment
                .admin
                .overview()
                .await
                .consumers
                .pop()?
                .description
        })
        .await;
        experiment.has_key_limit = worker.limits().into_iter().next().is_some()
            && !worker.latest_per_key
            && !worker.ordered;
        let relay = experiment.start(experiment.bus.runtime()).await;
        (experiment, relay)
    }

    /// Applies `event`, and waits until each view agrees with the model.
    async fn step(&mut self, event: Event) {
        if !matches!(event, Event::Operate(..)) {
            self.log.push(format!("{event:?}"));
        }
        Box::pin(self.apply(event)).await;
        eventually("the model's states", DEADLINE, async || {
            Box::pin(self.compare()).await
        })
        .await;

        let changed = match event {
            Event::Operate(_, index) | Event::Finish(index) => self.jobs.get(index),
            _ => self.jobs.last(),
        };
        if let Some(ModelJob { id, state, .. }) = changed {
            self.dashboard
                .sees(&format!("/message?id={id}"), &format!(" is {state} in "))
                .await;
        }
    }

    async fn finish(self, relay: Running) {
        let cli = Cli::new(&self.world.db.url);
        for ModelJob { id, state, .. } in &self.jobs {
            cli.says(&format!("trace {id}"), 0, &format!("  {state} in "))
                .await;
        }

        (0..self.jobs.len()).for_each(|index| self.set_fate(index, Handled));
        for process in self.process.into_iter().chain([relay]) {
            process.stop().await.unwrap();
        }
    }
}

async fn run(cell: Cell, consumer: fn() -> Consumer) {
    let seed = std::env::var("HISTORY_SEED").map_or(seed() as u64, |seed| seed.parse().unwrap());
    let mut random = fastrand::Rng::with_seed(seed);
    let (mut experiment, relay) = Experiment::open(cell, consumer).await;
    experiment.log.push(format!("seed {seed}"));
    for _ in 0..STEPS {
        let event = random.choice(experiment.possible_events()).unwrap();
        experiment.step(event).await;
    }
    experiment.finish(relay).await;
}

on_servers!(a_successor_does_not_inherit_the_retry_of_a_cancelled_job:
    jetstream = JetStream Plain,
    database = Database Plain,
);

/// No process runs, so the attempt log keeps the rows of the cancelled jobs.
async fn a_successor_does_not_inherit_the_retry_of_a_cancelled_job(cell: Cell) {
    let (mut experiment, relay) = Experiment::open(cell, || handlers![follow_fate]).await;
    let publish = Event::Publish {
        fate: Retrying,
        is_timer: false,
    };
    for event in [
        publish,
        publish,
        Event::StartOrStop,
        Event::Operate(Action::Cancel, 0),
        Event::Operate(Action::Restore, 0),
    ] {
        experiment.step(event).await;
    }

    let (bus, ModelJob { id, key, .. }) = (&experiment.bus, &experiment.jobs[1]);
    let tx = bus.begin().await.unwrap();
    bus.cancel(&tx, *id).await.unwrap();
    let same_id = PublishOptions::new().id(*id);
    bus.publish_with(&tx, &job(1, key, &[]), same_id)
        .await
        .unwrap();
    tx.commit().await.unwrap();
    let status = bus.status(*id).await.unwrap();
    let status = status.of("worker");
    assert_eq!(
        (status.state, status.attempts, status.due_at),
        (Waiting, 0, None)
    );

    experiment.jobs[1].state = Waiting;
    experiment.step(Event::StartOrStop).await;
    experiment.finish(relay).await;
}

on_each_broker!(
    each_view_has_the_state_of_the_model,
    each_view_has_the_state_of_the_model_with_a_key_limit,
    each_view_has_the_state_of_the_model_in_order,
    each_view_has_the_state_of_the_model_with_the_latest_per_key
);

async fn each_view_has_the_state_of_the_model(cell: Cell) {
    run(cell, || handlers![follow_fate]).await;
}

async fn each_view_has_the_state_of_the_model_with_a_key_limit(cell: Cell) {
    run(cell, || handlers![follow_fate].concurrency_per_key(1)).await;
}

async fn each_view_has_the_state_of_the_model_in_order(cell: Cell) {
    run(cell, || handlers![follow_fate].ordered()).await;
}

async fn each_view_has_the_state_of_the_model_with_the_latest_per_key(cell: Cell) {
    run(cell, || {
        handlers![follow_fate].latest_per_key(outbox::Replace::AnyPayload)
    })
    .await;
}
