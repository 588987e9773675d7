//! What waits in the outbox and the broker, and what is wrong.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use super::error::AdminError;
use crate::store::part::Part;
use crate::{
    broker::{Broker, ConsumerProgress, DeadLetter, ServerInfo},
    bus::Bus,
    error::{StoreError, StoreErrorKind},
    store::{AdminStore, Backlog, Handled, HeldFilter, HeldReason, JournalEntry, OrderedStore},
    telemetry::Chain,
};

/// What has waited longer than this is a problem.
const LATE: Duration = Duration::from_secs(60);
/// A consumer gives up everything if it has this many of the latest dead letters, and has handled nothing since.
const MANY: usize = 5;
/// How many dead letters are looked at for this, and how old they may be.
const LATEST: usize = 32;
const RECENT: Duration = Duration::from_secs(600);
/// The codes of problems, the worst first.
const CODES: [&str; 13] = [
    "schema",
    "database",
    "broker",
    "gives-up-everything",
    "no-relay",
    "dead-messages",
    "dead-events",
    "target-without-relay",
    "refused",
    "late",
    "unread-consumer",
    "behind",
    "paused",
];

/// The state of an outbox and of its broker's consumers, in all processes.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Overview {
    /// The events that wait in the outbox. `None` if the database does not answer.
    pub backlog: Option<Backlog>,
    /// What operators have paused.
    pub paused: Vec<JournalEntry>,
    /// The service's consumers. `None` if the database or the broker does not answer, or if the broker's user has no right
    /// to list consumers.
    pub consumers: Option<Vec<ConsumerProgress>>,
    /// The number of messages that consumers could not handle. `None` if the broker does not answer.
    pub dead_messages: Option<u64>,
    /// What is wrong, the worst first.
    pub problems: Vec<Problem>,
    /// Events wait for a dead one of their key.
    dead_blocks: bool,
}

/// Something that is wrong, and what to do.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Problem {
    /// Its name for alerts and scripts, such as `no-relay`. The operating guide lists them.
    pub code: &'static str,
    /// What is wrong, as a sentence.
    pub text: String,
    /// An error that belongs to it: what the broker or a handler said of one of the messages.
    pub error: Option<String>,
    /// The consumer or relay that it concerns, if it is one that can be paused.
    pub part: Option<Part>,
    /// Since when, if known.
    pub since: Option<SystemTime>,
    /// What to do first.
    pub remedy: &'static str,
}

impl<S: AdminStore + OrderedStore> Bus<S> {
    /// Reads the state of this outbox and of its consumers, and looks for problems.
    ///
    /// This method sends about ten statements to the database. With NATS, it also sends some requests for each stream and
    /// consumer. A large backlog does not slow it down, so you can call it every few seconds. If the database or the broker
    /// does not answer, `problems` contains an entry for it.
    pub async fn overview<B: Broker>(&self, broker: &B) -> Overview {
        let mut overview = Overview::default();
        match self.read_database(&mut overview).await {
            Ok(()) => {
                // Ordered consumers have queues and dead letters in the database.
                let broker = self.store().ordered(broker.clone());
                self.read_broker(&broker, &mut overview).await;
            }
            Err(error) => {
                let (code, remedy) = match error.kind() {
                    StoreErrorKind::Schema => ("schema", "Run `outbox migrate`."),
                    _ => (
                        "database",
                        "Check the database, the way to it, and the rights of the service's role.",
                    ),
                };
                overview.add(code, Chain(&error).to_string(), None, remedy);
            }
        }
        overview.find_dead();
        overview.find_stuck(self.target());
        overview.find_paused();
        let rank = |problem: &Problem| CODES.iter().position(|code| *code == problem.code);
        overview.problems.sort_by_key(rank);
        overview
    }

    /// Describes the servers of the database and of the broker: their versions, and what to correct. That includes settings with
    /// which they can lose committed data or published events, and a wrong clock.
    ///
    /// # Errors
    ///
    /// [`AdminError`].
    pub async fn servers<B: Broker>(&self, broker: &B) -> Result<[ServerInfo; 2], AdminError> {
        Ok([self.store().server().await?, broker.server().await?])
    }

    /// How many messages each consumer has handled in each minute of the last hour, as the inbox shows. Minutes without any are
    /// left out. If there are more than [`Handled::LIMIT`], only the latest ones are counted.
    ///
    /// # Errors
    ///
    /// [`AdminError`].
    pub async fn handled(&self) -> Result<Vec<Handled>, AdminError> {
        Ok(self.store().handled_by_minute().await?)
    }

    /// Checks whether the user of this connection may insert, update and delete in each of the tables. Each missing right is a
    /// sentence. This takes some forty statements.
    ///
    /// # Errors
    ///
    /// [`AdminError`].
    pub async fn missing_rights(&self) -> Result<Vec<String>, AdminError> {
        Ok(self.store().missing_rights().await?)
    }

    async fn read_broker(&self, broker: &impl Broker, overview: &mut Overview) {
        match broker.dead_letter_count().await {
            Ok(count) => overview.dead_messages = Some(count),
            Err(error) => {
                let remedy = "Check the broker, the way to it, and the rights of its user. Events wait in the outbox meanwhile.";
                return overview.add("broker", Chain(&error).to_string(), None, remedy);
            }
        }
        overview.consumers = broker.consumers().await.ok();
        if let Ok(processes) = self.own_processes().await {
            for consumer in overview.consumers.iter_mut().flatten() {
                let mut live = processes.iter().filter(|process| process.is_live());
                if !live.any(|process| process.consumer(&consumer.name).is_some()) {
                    consumer.read = Some(false);
                }
            }
        }
        if overview.dead_messages > Some(0)
            && let Ok(latest) = broker.latest_dead_letters(LATEST).await
        {
            self.find_those_that_give_up(&latest, overview).await;
        }
    }

    async fn read_database(&self, overview: &mut Overview) -> Result<(), StoreError> {
        let store = self.store();
        store.check_schema().await?;
        overview.backlog = Some(store.backlog(self.target()).await?);
        overview.paused = self.paused().await?;
        let refused = HeldFilter {
            reasons: vec![HeldReason::Retrying],
            limit: 1,
            max_bytes: 1,
            after_id: None,
        };
        for row in store.held(self.target(), &refused).await? {
            let subject = &row.row.subject;
            overview.add(
                "refused",
                format!("the broker refuses events, such as one for `{subject}`"),
                Some(row.held_at),
                "Remove the cause. The relay tries these events again, and gives them up after their last attempt.",
            );
            overview.with_error(row.last_error.unwrap_or_default());
        }
        let backlog = overview.backlog.clone().unwrap_or_default();
        if backlog.held(HeldReason::Dead) > 0 && backlog.held(HeldReason::Blocked) > 0 {
            let dead = HeldFilter {
                reasons: vec![HeldReason::Dead],
                limit: 1,
                max_bytes: 1,
                after_id: None,
            };
            // Those that block their keys are listed first.
            let first = store.held(self.target(), &dead).await?;
            overview.dead_blocks = first.iter().any(|row| row.blocks_key);
        }
        for target in store.targets() {
            let checked =
                target != self.target() && !overview.is_paused(&format!("relay {target}"));
            if checked && !store.backlog(&target).await?.is_relayed_or_empty() {
                overview.add(
                    "target-without-relay",
                    format!("events wait for target `{target}`, and no process has a relay for it"),
                    None,
                    "Start a runtime with this target.",
                );
            }
        }
        Ok(())
    }

    async fn find_those_that_give_up(&self, latest: &[(u64, DeadLetter)], overview: &mut Overview) {
        let mut consumers = BTreeMap::<&str, (Vec<SystemTime>, &str)>::new();
        for (_, letter) in latest {
            if letter.dead_at.elapsed().unwrap_or_default() < RECENT {
                let (times, error) = consumers.entry(&letter.consumer).or_default();
                times.push(letter.dead_at);
                *error = &letter.error;
            }
        }
        for (consumer, (times, error)) in consumers {
            let Some(first) = times.iter().min().filter(|_| times.len() >= MANY) else {
                continue;
            };
            let since = first.elapsed().unwrap_or_default();
            let last = self.store().last_handled(consumer).await;
            if last.is_ok_and(|last| last.is_none_or(|ago| ago > since)) {
                overview.add(
                    "gives-up-everything",
                    format!("consumer `{consumer}` gives up every message"),
                    // It may have begun before the latest ones.
                    Some(*first).filter(|_| latest.len() < LATEST),
                    "Pause the consumer. Fix the causes of its dead letters, then resume the consumer.",
                );
                overview.concerns(Part::Consumer(consumer.to_owned()));
                overview.with_error(error.to_owned());
            }
        }
    }
}

/// Such as "1 event", or "2 events".
fn counted(count: u64, what: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    let more = if count == Backlog::COUNT_LIMIT {
        " or more"
    } else {
        ""
    };
    format!("{count}{more} {what}{plural}")
}

impl Backlog {
    fn is_relayed_or_empty(&self) -> bool {
        self.relay.is_some() || self.waiting == 0
    }

    /// How many events are held for this reason.
    #[must_use]
    pub fn held(&self, reason: HeldReason) -> u64 {
        let held = self.held.iter().find(|(held, _)| *held == reason);
        held.map_or(0, |(_, count)| *count)
    }
}

impl Overview {
    fn add(
        &mut self,
        code: &'static str,
        text: String,
        since: Option<SystemTime>,
        remedy: &'static str,
    ) {
        self.problems.push(Problem {
            code,
            text,
            error: None,
            part: None,
            since,
            remedy,
        });
    }

    /// The last problem concerns this part.
    fn concerns(&mut self, part: Part) {
        if let Some(problem) = self.problems.last_mut() {
            problem.part = Some(part);
        }
    }

    /// The last problem has this error.
    fn with_error(&mut self, error: String) {
        if let Some(problem) = self.problems.last_mut() {
            problem.error = Some(error);
        }
    }

    fn is_paused(&self, part: &str) -> bool {
        self.paused.iter().any(|entry| entry.subject == part)
    }

    fn find_dead(&mut self) {
        const REMEDY: &str = "Look at the causes of the dead letters. Fix a cause, then replay the dead letters with this cause.";
        const BLOCKED: &str = "Look at the dead letters. Replay, discard or release the one that blocks its key: then the later events are published.";
        if let Some(count) = self.dead_messages.filter(|count| *count > 0) {
            let text = format!("{} could not be handled", counted(count, "message"));
            self.add("dead-messages", text, None, REMEDY);
        }
        let dead = self.backlog.as_ref();
        let dead = dead.map_or(0, |backlog| backlog.held(HeldReason::Dead));
        if dead > 0 {
            let text = format!("{} could not be published", counted(dead, "event"));
            if self.dead_blocks {
                let text = format!("{text}, and later events of the same key wait");
                self.add("dead-events", text, None, BLOCKED);
            } else {
                self.add("dead-events", text, None, REMEDY);
            }
        }
    }

    fn find_stuck(&mut self, target: &str) {
        let late = |age: Option<Duration>| {
            let age = age.filter(|age| *age > LATE)?;
            SystemTime::now().checked_sub(age)
        };
        if let Some(backlog) = &self.backlog
            && !self.is_paused(&format!("relay {target}"))
        {
            let since = late(backlog.oldest_age);
            if backlog.relay.is_none() {
                self.add(
                    "no-relay",
                    "no relay is active, so no event is published".to_owned(),
                    since,
                    "Start a process with a relay. If one runs, its log says why its relay is not active.",
                );
            } else if since.is_some() {
                let held = backlog.held(HeldReason::Retrying) + backlog.held(HeldReason::Blocked);
                let remedy = match held {
                    0 => {
                        "Look at the log of the process with the active relay: it names what the database or the broker refuses."
                    }
                    _ => {
                        "Look at the held events, and at the log of the process with the active relay."
                    }
                };
                let text = "events wait longer than a minute to be published".to_owned();
                self.add("late", text, since, remedy);
            }
        }
        for consumer in self.consumers.clone().unwrap_or_default() {
            let ConsumerProgress { name, .. } = &consumer;
            let left = consumer.waiting + consumer.unsettled;
            let since = late(consumer.oldest);
            if since.is_none() || self.is_paused(&format!("consumer {name}")) {
                continue;
            }
            if consumer.read == Some(false) {
                self.add(
                    "unread-consumer",
                    format!("{left} messages wait for consumer `{name}`, and no process reads them"),
                    since,
                    "Start a process with this consumer. If it was removed from the code, run `outbox remove-consumer`.",
                );
            } else {
                self.add(
                    "behind",
                    format!("consumer `{name}` is behind: {left} messages are not handled yet"),
                    since,
                    "Check that a process with this consumer runs, and what its log says. If all is well, start more processes.",
                );
            }
            self.concerns(Part::Consumer(name.clone()));
        }
    }

    fn find_paused(&mut self) {
        for entry in self.paused.clone() {
            let by = if entry.reason.is_empty() {
                entry.operator
            } else {
                format!("{}: {}", entry.operator, entry.reason)
            };
            self.add(
                "paused",
                format!("{} is paused by {by}", entry.subject),
                Some(entry.at),
                "Ask this operator whether the reason is gone. Then resume it.",
            );
            if let Some((kind, name)) = entry.subject.split_once(' ') {
                self.concerns(match kind {
                    "relay" => Part::Relay(name.to_owned()),
                    _ => Part::Consumer(name.to_owned()),
                });
            }
        }
    }
}
