//! Reports the deadlines that are overdue, and the sagas and requests that nothing will move.

use std::collections::BTreeSet;

use outbox_core::{
    Problem, ProblemKind,
    broker::WireMessage,
    error::StoreError,
    internal::{SagaAddress, announcement_type, one_line},
    periods::Periods,
    store::{HandlerDescription, Process, RuntimeStore},
    wire,
};

use crate::{
    admin::{Admin, Overview},
    queue::blocked,
    saga::{
        STORES_FAILURES,
        overdue::{self, UnansweredRequests},
        read::capped_count,
    },
};

/// The most subjects per type of request whose consumers are looked up. JetStream needs a request for each subject.
///
/// A request that nothing reads becomes the oldest one, so its subject is checked in the end.
const CHECKED_SUBJECTS: usize = 20;

impl Admin {
    pub(super) async fn stalled_sagas(
        &self,
        overview: &Overview,
    ) -> Result<Vec<Problem>, StoreError> {
        if !self.has_sagas() {
            return Ok(Vec::new());
        }
        let mut problems = self.overdue_deadlines(overview).await?;
        problems.extend(self.sagas_without_handler(overview).await?);
        let late = Periods::current().late;
        let has_steps = overdue::has_awaited_steps(self.store()).await?;
        let mut unanswered = Vec::new();
        if has_steps {
            unanswered = overdue::awaited_steps(self.store(), late).await?;
        }
        unanswered.extend(overdue::requests(self.store(), late).await?);
        problems.extend(self.unanswerable_requests(overview, &unanswered).await?);
        if has_steps {
            problems.extend(self.discarded_steps().await?);
        }
        Ok(problems)
    }

    /// Reports each name of open sagas that no handler takes any more.
    async fn sagas_without_handler(&self, overview: &Overview) -> Result<Vec<Problem>, StoreError> {
        // A service that has never run, or was forgotten, has no known handlers.
        if overview.processes.is_empty() {
            return Ok(Vec::new());
        }
        let latest = overview
            .consumers
            .iter()
            .flat_map(|consumer| &consumer.description);
        let live = overview
            .processes
            .iter()
            .filter(|process| process.is_live());
        let consumers = latest.chain(live.flat_map(|process| &process.description.consumers));
        let handlers = consumers.flat_map(|consumer| &consumer.handlers);
        if handlers.clone().any(HandlerDescription::is_of_early_build) {
            return Ok(Vec::new());
        }
        let taken = BTreeSet::from_iter(handlers.filter_map(|handler| handler.saga.as_ref()));
        let mut names = overdue::open_names(self.store()).await?;
        names.retain(|name| !taken.contains(name));
        let problems = names.iter().map(|name| {
            Problem::new(ProblemKind::Stalled, format!("sagas `{name}` are open, and no handler takes them"))
                .about(&format!("handlers of {name}"))
                .with_error(
                    "if the saga was renamed, restore its `name`, because its messages miss the stored states. If it is \
                     retired, end each one with `outbox sagas erase`",
                )
        });
        Ok(problems.collect())
    }

    /// Reports each name of sagas with a deadline that has not been handled in time, for any reason.
    async fn overdue_deadlines(&self, overview: &Overview) -> Result<Vec<Problem>, StoreError> {
        let mut problems = Vec::new();
        for overdue in overdue::sagas(self.store(), Periods::current().late).await? {
            let saga = overdue.first;
            let name = name_of(&saga);
            let mut summary = match overdue.count {
                1 => format!("a deadline of {name} is overdue"),
                count => format!(
                    "{} have an overdue deadline, such as {name}",
                    capped_count(count, "saga")
                ),
            };
            if let Some(first) = self.first_waiting_message(overview, &saga).await? {
                summary = format!("{summary}; {first}");
            }
            let problem = Problem::new(ProblemKind::Stalled, summary)
                .about(&format!("deadlines of {}", saga.name))
                .with_count(overdue.count)
                .lasting(overdue.age);
            problems.push(problem.of_saga(saga));
        }
        Ok(problems)
    }

    /// Describes the first message of a saga that is not settled. The saga's later messages wait for that one.
    async fn first_waiting_message(
        &self,
        overview: &Overview,
        saga: &SagaAddress,
    ) -> Result<Option<String>, StoreError> {
        let takes_saga = |handler: &HandlerDescription| handler.saga.as_ref() == Some(&saga.name);
        let described = overview
            .consumers
            .iter()
            .filter_map(|consumer| consumer.description.as_ref());
        for consumer in described.filter(|consumer| consumer.handlers.iter().any(takes_saga)) {
            if let Some(first) =
                blocked::first_of_saga(self.store(), &consumer.name, &saga.key).await?
            {
                let name = &consumer.name;
                return Ok(Some(format!(
                    "consumer `{name}` has not finished {}",
                    describe(&first)
                )));
            }
        }
        Ok(None)
    }

    /// Reports the sagas that nothing will move, because the message that they wait for was discarded.
    async fn discarded_steps(&self) -> Result<Option<Problem>, StoreError> {
        let mut sagas = overdue::abandoned_sagas(self.store()).await?;
        let count = sagas.len() as u64;
        Ok(sagas.pop_first().map(|saga| {
            let summary = format!(
                "{} has no deadline, and waits for a step whose request or outcome an operator has discarded",
                name_of(&saga)
            );
            let problem = Problem::new(ProblemKind::Stalled, summary).about("discarded steps");
            problem.with_count(count).of_saga(saga)
        }))
    }

    /// Reports requests without an outcome, if it is certain that they will get none.
    async fn unanswerable_requests(
        &self,
        overview: &Overview,
        unanswered: &[UnansweredRequests],
    ) -> Result<Vec<Problem>, StoreError> {
        if unanswered.is_empty() {
            return Ok(Vec::new());
        }
        let own = &overview.processes;
        // With several targets, a request can go to a broker that this `Admin` does not see.
        let has_one_broker = own
            .iter()
            .all(|process| process.description.targets.len() <= 1);
        let sees_broker = has_one_broker && self.compare_broker(own).is_ok();
        let mut unread = Vec::new();
        let mut all_processes = Vec::new();
        if sees_broker {
            let subjects = unanswered
                .iter()
                .flat_map(|requests| requests.subjects.iter().take(CHECKED_SUBJECTS))
                .map(|requests| requests.subject.clone());
            let subjects = BTreeSet::from_iter(subjects);
            // The broker's user may lack the permission to list consumers. An outage is reported elsewhere.
            unread = self
                .unread_subjects(own, subjects)
                .await
                .unwrap_or_default();
            all_processes = self.store().processes().await?;
        }
        let problems = unanswered.iter().filter_map(|requests| {
            let mut without_reader = requests.clone();
            without_reader.subjects.retain(|requests| unread.contains(&requests.subject));
            if let Some(first) = without_reader.subjects.first() {
                let cause = format!("no consumer reads `{}`: deploy a handler that returns the reply", first.subject);
                return Some(stalled_requests(&without_reader, &cause));
            }
            let cause = if is_only_observed(requests, own, &all_processes) {
                "no handler of the request returns its reply: let one handler return the reply".to_owned()
            } else if requests.saga.is_none() && !stores_outcomes(own, &requests.event_type) {
                "no runtime of this service stores the reply: add the request to `.consumer(replies![..])`".to_owned()
            } else {
                return None;
            };
            Some(stalled_requests(requests, &cause))
        });
        Ok(problems.collect())
    }
}

fn name_of(saga: &SagaAddress) -> String {
    format!(
        "saga `{}` with key `{}`",
        saga.name,
        one_line(&saga.key, 160)
    )
}

fn describe(message: &WireMessage) -> String {
    let event_type = one_line(&wire::event_type(message), 200);
    match message.id {
        Some(id) => format!("its message {id} of type `{event_type}`"),
        None => format!("its message of type `{event_type}`"),
    }
}

fn handlers(processes: &[Process]) -> impl Iterator<Item = &HandlerDescription> {
    let consumers = processes
        .iter()
        .flat_map(|process| &process.description.consumers);
    consumers.flat_map(|consumer| &consumer.handlers)
}

/// Returns whether all handlers of a request only observe it. Only with the broker in the database are all handlers known.
fn is_only_observed(requests: &UnansweredRequests, own: &[Process], all: &[Process]) -> bool {
    let mut targets = own.iter().flat_map(|process| &process.description.targets);
    let is_taker =
        |handler: &&HandlerDescription| handler.event_type.as_ref() == Some(&requests.event_type);
    let mut takers = handlers(all).filter(is_taker).peekable();
    targets.all(|target| target.broker.is_database())
        && !own.is_empty()
        && takers.peek().is_some()
        && takers.all(|handler| handler.only_observes)
}

fn stores_outcomes(own: &[Process], request_type: &str) -> bool {
    let failure_type = Some(announcement_type(request_type));
    handlers(own)
        .any(|handler| handler.name == STORES_FAILURES && handler.event_type == failure_type)
}

fn stalled_requests(requests: &UnansweredRequests, cause: &str) -> Problem {
    let event_type = &requests.event_type;
    let total = requests.count();
    let oldest = requests.subjects.first().map(|requests| requests.age);
    let count = capped_count(total, "request");
    let mut summary = format!("no outcome will come for {count} of type `{event_type}`");
    let mut error = cause.to_owned();
    match &requests.saga {
        Some(saga) => summary = format!("{summary}, which sagas `{saga}` wait for"),
        None => {
            error = format!(
                "{error}. To give these requests up, run `outbox sagas forget-requests {event_type}`"
            )
        }
    }
    let asker = requests.saga.as_deref().unwrap_or("callers");
    Problem::new(ProblemKind::Stalled, summary)
        .about(&format!("requests {event_type} of {asker}"))
        .with_error(error.as_str())
        .with_count(total)
        .lasting(oldest.unwrap_or_default())
}
