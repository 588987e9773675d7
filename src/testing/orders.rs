//! Runs a scenario once for each order in which its sagas can get their messages.
//!
//! A layer refuses each message of a saga's handler until the message is chosen. Whenever nothing else can run, one of
//! the refused messages is chosen. The runs walk the tree of these choices, depth first.
//!
//! The queues of the sagas keep no order meanwhile. Instead, a message is not chosen before one that must arrive earlier.

use std::{
    collections::{BTreeSet, HashSet},
    fmt,
    sync::{Arc, atomic::Ordering},
    time::{Duration, SystemTime},
};

use outbox_core::{Delivery, DeliveryOutcome, internal::ReturnAddress, subject};
use outbox_seaorm::SeaOrmBuilder;
use parking_lot::Mutex;
use sea_orm::Database;
use tower::load_shed::error::Overloaded;
use uuid::Uuid;

use super::{
    Test,
    databases::{Folder, with_new_database},
    scenario::{Scenario, run_check},
};
use crate::{
    BoxError, Bytes, Runtime,
    causes::with_causes,
    middleware::{self, Next},
};

/// The most runs of one scenario. Six messages without an order give 720 runs.
const MAX_RUNS: usize = 1000;
/// The most steps of one run. This ends a saga whose messages keep causing each other.
const MAX_STEPS: usize = 200;

/// When the delayed events of [`in_every_order`] become due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Deadlines {
    /// A delayed event is due only when no message waits. So each reply is in time.
    Last,
    /// The next delayed event can also become due before each message. So each reply can be late.
    Anytime,
}

/// The error of [`in_every_order`]. It lists the steps of the first order that has failed.
#[derive(thiserror::Error)]
#[error("{0}")]
pub struct OrderError(String);

/// Prints one step per line, because a test shows this text if it calls `unwrap`.
impl fmt::Debug for OrderError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\n{self}")
    }
}

/// Runs a scenario once for each order in which the handlers that take a saga can get their messages. Your check runs
/// after each order. Returns the number of orders.
///
/// Replies and failures come in each order. Two events with one key keep their order if the scenario's `act` or one call
/// of a handler has published both. A run ends after the scenario's [`duration`](Scenario::duration).
///
/// Each run has a new database, on the scenario's [`server`](Scenario::server) or in SQLite.
/// Other handlers run as usual. The number of orders grows quickly, so start one saga.
/// The orders are complete only if each run publishes the same payloads, so use no random values in them.
///
/// ```no_run
/// use outbox::testing::{Deadlines, Scenario, in_every_order};
///
/// async fn each_meal_is_served(one_meal: &impl Scenario) {
///     let orders = in_every_order(one_meal, Deadlines::Last).await.unwrap();
///     assert_eq!(orders, 6); // three replies
/// }
/// ```
///
/// # Errors
///
/// [`OrderError`] if the check fails, or if a message of a saga becomes a dead letter. The error is also returned after
/// 1,000 orders, and after 200 steps of one order.
#[cfg_attr(docsrs, doc(cfg(feature = "sagas")))]
pub async fn in_every_order(
    scenario: &impl Scenario,
    deadlines: Deadlines,
) -> Result<usize, OrderError> {
    let mut path = Vec::new();
    for runs in 1..=MAX_RUNS {
        let mut run = OrderedRun {
            deadlines,
            path,
            taken: 0,
            steps: Vec::new(),
        };
        if let Err(error) = run.run(scenario).await {
            let cause = with_causes(error.as_ref());
            return Err(OrderError(format!(
                "{cause}\nin this order:\n- {}",
                run.steps.join("\n- ")
            )));
        }
        path = run.next_path();
        if path.is_empty() {
            return Ok(runs);
        }
    }
    Err(OrderError(format!(
        "the scenario has more than {MAX_RUNS} orders: start fewer sagas, or fewer steps"
    )))
}

/// A step at which several things can happen next.
struct Choice {
    chosen: usize,
    alternatives: usize,
}

/// One run of the scenario.
struct OrderedRun {
    deadlines: Deadlines,
    /// The choices that this run repeats. After them, the run takes and adds the first alternative of each choice.
    path: Vec<Choice>,
    /// The number of choices that the run has passed.
    taken: usize,
    /// A description of each step, for the error.
    steps: Vec<String>,
}

impl OrderedRun {
    async fn run(&mut self, scenario: &impl Scenario) -> Result<(), BoxError> {
        let folder = Folder::create()?;
        let run = async |url: &str| self.run_on(scenario, url).await;
        with_new_database(scenario, &folder.file("order.db"), run).await
    }

    async fn run_on(&mut self, scenario: &impl Scenario, url: &str) -> Result<(), BoxError> {
        let db = Database::connect(url).await?;
        scenario.prepare(&db).await?;
        let configure = |bus| scenario.configure(bus);
        let test = Test::starting_at(
            db.clone(),
            SystemTime::now(),
            SeaOrmBuilder::build,
            configure,
        )
        .await?;
        let faults = test.bus().store().faults();
        faults.chooses_saga_order.store(true, Ordering::Relaxed);
        let runtime = scenario.service(test.bus());
        let gate = Arc::new(OrderGate::for_sagas_of(&runtime)?);
        let layer = middleware::from_fn({
            let gate = Arc::clone(&gate);
            move |delivery: Delivery, next: Next| Arc::clone(&gate).pass(delivery, next)
        });
        let running = runtime.layer(layer).start().await?;
        scenario.act(test.bus()).await?;
        let stepped = self.take_steps(&test, &gate, scenario.duration()).await;
        running.stop().await?;
        stepped?;
        gate.check_dead_letters(&test).await?;
        run_check(scenario, &db).await?;
        Ok(db.close().await?)
    }

    async fn take_steps(
        &mut self,
        test: &Test,
        gate: &OrderGate,
        mut time_left: Duration,
    ) -> Result<(), BoxError> {
        let store = test.bus().store();
        for _ in 0..MAX_STEPS {
            test.settle_within(Duration::ZERO).await?;
            let waiting = gate.waiting();
            let next_due = match self.deadlines {
                _ if waiting.is_empty() => store.unfinished().await?.next_due,
                Deadlines::Anytime => store.next_delayed_event().await?,
                Deadlines::Last => None,
            };
            let next_due = next_due.filter(|time| *time <= time_left);
            let alternatives = waiting.len() + usize::from(next_due.is_some());
            if alternatives == 0 {
                return Ok(());
            }
            if let Some(message) = waiting.get(self.choose(alternatives)) {
                self.steps.push(message.to_string());
                gate.let_pass(message);
                store.end_retry_delays().await?;
            } else if let Some(time) = next_due {
                self.steps.push(format!("{time:.1?} pass"));
                time_left -= time;
                test.clock().advance(time.max(Duration::from_micros(1)));
            }
            store.wake_consumers();
        }
        Err(format!("the scenario has not ended after {MAX_STEPS} steps: if its saga never ends, shorten `Scenario::duration`").into())
    }

    /// Returns the index of the alternative that this run takes.
    fn choose(&mut self, alternatives: usize) -> usize {
        if alternatives == 1 {
            return 0;
        }
        let repeated = self
            .path
            .get(self.taken)
            .map(|choice| choice.chosen.min(alternatives - 1));
        if repeated.is_none() {
            self.path.push(Choice {
                chosen: 0,
                alternatives,
            });
        }
        self.taken += 1;
        repeated.unwrap_or(0)
    }

    /// Returns the choices of the next run: the same, up to the last one that has a further alternative. The result is
    /// empty after the last run.
    fn next_path(mut self) -> Vec<Choice> {
        while let Some(mut last) = self.path.pop() {
            last.chosen += 1;
            if last.chosen < last.alternatives {
                self.path.push(last);
                break;
            }
        }
        self.path
    }
}

/// A refused message. The fields are sorted by content first, so that an index means the same message in each run.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct RefusedMessage {
    consumer: String,
    subject: String,
    payload: Bytes,
    id: Uuid,
    /// The message's number in the stream.
    sequence: u64,
    /// The ordering key. This is `None` for the outcome of a request, whose handler can be slow or can retry.
    key: Option<String>,
    /// The id of the message whose handler has published this one.
    cause: Option<String>,
}

impl RefusedMessage {
    /// Returns whether this message always reaches its consumer before `later`.
    fn precedes(&self, later: &Self) -> bool {
        let has_same_key =
            self.consumer == later.consumer && self.key.is_some() && self.key == later.key;
        let is_related = self.cause == later.cause || later.cause == Some(self.id.to_string());
        has_same_key && is_related && self.sequence < later.sequence
    }
}

impl fmt::Display for RefusedMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let payload: String = String::from_utf8_lossy(&self.payload)
            .chars()
            .take(200)
            .collect();
        write!(f, "`{}` gets `{}` {payload}", self.consumer, self.subject)
    }
}

/// The messages that one handler with a saga takes.
struct SagaRoute {
    consumer: String,
    event_type: Option<&'static str>,
    subject: &'static str,
}

/// Refuses the messages of sagas until they are chosen.
struct OrderGate {
    routes: Vec<SagaRoute>,
    refused: Mutex<BTreeSet<RefusedMessage>>,
    /// The consumer and the id of each chosen message. Its retries pass too.
    chosen: Mutex<HashSet<(String, Uuid)>>,
}

impl OrderGate {
    fn for_sagas_of(runtime: &Runtime) -> Result<Self, BoxError> {
        let (_, handled) = runtime.handled_messages();
        let with_saga = handled.iter().filter(|handler| handler.takes_saga);
        let routes = Vec::from_iter(with_saga.map(|handler| SagaRoute {
            consumer: handler.consumer.to_owned(),
            event_type: handler.event_type,
            subject: handler.subject,
        }));
        if routes.is_empty() {
            return Err("no handler of the scenario's service takes a saga".into());
        }
        Ok(Self {
            routes,
            refused: Mutex::default(),
            chosen: Mutex::default(),
        })
    }

    async fn pass(
        self: Arc<Self>,
        delivery: Delivery,
        next: Next,
    ) -> Result<DeliveryOutcome, BoxError> {
        let message = delivery.envelope();
        let consumer = delivery.consumer();
        let is_for_saga = self.routes.iter().any(|route| {
            route.consumer == consumer
                && route
                    .event_type
                    .is_none_or(|event_type| event_type == message.event_type)
                && subject::matches(route.subject, &message.subject)
        });
        if !is_for_saga
            || self
                .chosen
                .lock()
                .contains(&(consumer.to_owned(), message.id))
        {
            return next.run(delivery).await;
        }
        self.refused.lock().insert(RefusedMessage {
            consumer: consumer.to_owned(),
            subject: message.subject.clone(),
            payload: message.payload.clone(),
            id: message.id,
            sequence: delivery.origin().sequence,
            key: message
                .key
                .clone()
                .filter(|_| ReturnAddress::of_outcome(message).is_none()),
            cause: message.causation_id.clone(),
        });
        // With this error, the message uses no attempt and none of its `max_wait`.
        Err(Overloaded::new().into())
    }

    /// Returns the refused messages that can arrive next.
    fn waiting(&self) -> Vec<RefusedMessage> {
        let refused = self.refused.lock();
        let can_be_next =
            |message: &&RefusedMessage| !refused.iter().any(|other| other.precedes(message));
        refused.iter().filter(can_be_next).cloned().collect()
    }

    fn let_pass(&self, message: &RefusedMessage) {
        self.refused.lock().remove(message);
        self.chosen
            .lock()
            .insert((message.consumer.clone(), message.id));
    }

    /// Fails if a message of a saga is a dead letter, such as a late reply that no handler takes.
    async fn check_dead_letters(&self, test: &Test) -> Result<(), BoxError> {
        for letter in test.dead_letters().await? {
            let message = letter.consumer.zip(letter.message_id);
            if message.is_some_and(|message| self.chosen.lock().contains(&message)) {
                return Err(
                    format!("`{}` is a dead letter: {}", letter.subject, letter.error).into(),
                );
            }
        }
        Ok(())
    }
}
