//! Random rolling deploys of one service. Each is refused, or leaves each message with one effect and one outside call.
//!
//! The service has one handler, whose subject has a topic. A build gives topics to consumers.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fastrand::Rng;
use outbox::{
    Consumer, Context, HandlerError, IntegrationEvent, Running, StartAt, State,
    admin::{Action, MessageFilter, SubjectRemoval},
    handler, handlers,
};
use outbox_tests::{Database, chain, eventually, seed};
use sea_orm::ConnectionTrait;
use serde::{Deserialize, Serialize};

use super::support::{Outside, Pair, SOON, Service, Sharing, column, stop, test_brokers};

const TOPICS: [char; 4] = ['a', 'b', 'c', 'd'];
const DEPLOYS: usize = 24;

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.mails.{topic}")]
struct SendMail {
    topic: String,
    number: i64,
}

/// The call takes long enough for the other build of a deploy to get the same message.
#[handler(consumer = "mails")]
async fn send(mail: SendMail, outside: State<Outside>, cx: Context) -> Result<(), HandlerError> {
    outside.call(mail.number.to_string());
    tokio::time::sleep(Duration::from_millis(20)).await;
    let insert = format!("INSERT INTO mails VALUES ('', {}, '', 0)", mail.number);
    cx.begin().await?.execute_unprepared(&insert).await?;
    Ok(())
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "nowhere.things.done")]
struct Unstored;

#[handler(consumer = "strays")]
async fn stray(_: Unstored) -> Result<(), HandlerError> {
    Ok(())
}

#[derive(Debug, Clone, Default)]
struct Plan {
    topics: BTreeSet<char>,
    moved_from: BTreeSet<String>,
    has_start: bool,
}

type Build = BTreeMap<String, Plan>;

fn subject(topic: char) -> String {
    format!("shop.mails.{topic}")
}

fn consumers(build: &Build) -> Vec<Consumer> {
    let consumer = |(name, plan): (&String, &Plan)| {
        let consumer = handlers![send]
            .named(name)
            .subjects(plan.topics.iter().copied().map(subject));
        let consumer = plan.moved_from.iter().fold(consumer, Consumer::moved_from);
        if plan.has_start {
            consumer.start_at(StartAt::Beginning)
        } else {
            consumer
        }
    };
    build.iter().map(consumer).collect()
}

fn owner(build: &Build, topic: char) -> Option<&String> {
    build
        .iter()
        .find(|(_, plan)| plan.topics.contains(&topic))
        .map(|(name, _)| name)
}

struct History<'a> {
    rng: Rng,
    shop: &'a Service,
    accepted: Vec<Build>,
    running: Option<Running>,
    sent: i64,
}

impl History<'_> {
    fn current(&self) -> Build {
        self.accepted.last().cloned().unwrap_or_default()
    }

    fn last_owner(&self, topic: char) -> Option<String> {
        self.accepted
            .iter()
            .rev()
            .find_map(|build| owner(build, topic))
            .cloned()
    }

    /// Returns the next build. One in three of those that need a `moved_from` lacks it.
    fn next_build(&mut self) -> Build {
        let mut build = self.current();
        let topic = self.rng.choice(TOPICS).unwrap();
        let name = format!("mails-{}", self.rng.u8(..6));
        let from = self
            .last_owner(topic)
            .filter(|from| *from != name && self.rng.u8(..3) > 0);
        let topics = match (self.rng.u8(..8), owner(&build, topic).cloned()) {
            (0, _) if !self.accepted.is_empty() => {
                return self.rng.choice(&self.accepted).unwrap().clone();
            }
            (1, Some(old)) => {
                build.get_mut(&old).unwrap().topics.remove(&topic);
                BTreeSet::new()
            }
            (2 | 3, Some(old)) => build.remove(&old).unwrap().topics,
            (_, old) => {
                old.map(|old| build.get_mut(&old).unwrap().topics.remove(&topic));
                [topic].into()
            }
        };
        let plan = build.entry(name).or_default();
        plan.topics.extend(topics);
        plan.moved_from.extend(from);
        plan.has_start |= self.rng.bool();
        build.retain(|_, plan| !plan.topics.is_empty());
        build
    }

    async fn send_mails(&mut self) {
        let mail = |(topic, number): (char, i64)| SendMail {
            topic: topic.to_string(),
            number,
        };
        let mails = Vec::from_iter(TOPICS.into_iter().zip(self.sent..).map(mail));
        self.sent += mails.len() as i64;
        self.shop.publish(&mails).await;
    }

    /// Starts `build` beside the running one, which then stops.
    async fn deploy(&mut self, build: Build) -> Result<(), String> {
        self.send_mails().await;
        let started = self
            .shop
            .try_start(consumers(&build))
            .await
            .map_err(|error| chain(&error));
        println!("{build:?}: {:?}", started.as_ref().err());
        let old = self.running.replace(started?);
        self.accepted.push(build);
        self.send_mails().await;
        stop(old).await;
        Ok(())
    }

    /// Tries the starts that have forgotten their broker, or that the broker refuses.
    async fn try_wrong_starts(&mut self) {
        if self.shop.nats.is_none() || self.accepted.is_empty() {
            return;
        }
        let mut all = consumers(&self.next_build());
        let runtime = if self.rng.bool() {
            all.push(handlers![stray]);
            self.shop.runtime(all)
        } else {
            let runtime = self.shop.bus.runtime().state(self.shop.outside.clone());
            all.into_iter().fold(runtime, outbox::Runtime::consumer)
        };
        assert!(self.shop.try_run(runtime).await.is_err());
    }

    /// Lets an operator remove a subject. The command refuses a subject that is in use.
    async fn remove_subject(&mut self) {
        let name = format!("mails-{}", self.rng.u8(..6));
        let removal = SubjectRemoval::new(name, subject(self.rng.choice(TOPICS).unwrap()));
        let result = self
            .shop
            .admin()
            .run(Action::RemoveSubject(removal.clone()), "ann", "")
            .await;
        println!("{removal:?}: {}", result.is_ok());
    }

    /// Returns a build that has each topic.
    fn complete_build(&self) -> Build {
        let mut build = self.current();
        for topic in TOPICS
            .into_iter()
            .filter(|topic| owner(&self.current(), *topic).is_none())
        {
            let moved_from = self
                .accepted
                .iter()
                .filter_map(|build| owner(build, topic))
                .cloned()
                .collect();
            build.insert(
                format!("last-{topic}"),
                Plan {
                    topics: [topic].into(),
                    moved_from,
                    has_start: false,
                },
            );
        }
        build
    }
}

async fn random_deploys_are_refused_or_have_one_effect(kind: Database, sharing: Sharing) {
    let pair = Pair::new(kind, sharing).await;
    let shop = &pair.shop;
    let rng = Rng::with_seed(seed() as u64 * 10 + kind as u64);
    let mut history = History {
        rng,
        shop,
        accepted: Vec::new(),
        running: None,
        sent: 0,
    };
    for _ in 0..DEPLOYS {
        if history.rng.u8(..3) == 0 {
            history.try_wrong_starts().await;
        }
        let build = history.next_build();
        let _ = history.deploy(build).await;
        for _ in 0..history.rng.u8(..4) {
            history.remove_subject().await;
        }
    }
    assert!(
        history.accepted.len() > DEPLOYS / 3,
        "too many deploys are refused"
    );
    let complete = history.complete_build();
    history.deploy(complete.clone()).await.unwrap();

    let expected = Vec::from_iter(0..history.sent);
    let effects =
        async || column::<i64>(&shop.db, "SELECT number FROM mails ORDER BY number").await;
    eventually("each effect", SOON, async || {
        let effects = effects().await;
        let missing = Vec::from_iter(expected.iter().filter(|number| !effects.contains(number)));
        // On a slow machine, the messages of a topic without a consumer become dead letters. Only an operator replays these.
        for name in complete.keys() {
            shop.operate(Action::Replay(MessageFilter::for_consumer(name).into()))
                .await;
        }
        missing
            .is_empty()
            .then_some(())
            .ok_or(format!("{missing:?}"))
    })
    .await;
    for name in complete.keys() {
        shop.await_drained(name).await;
    }
    stop(history.running).await;
    assert_eq!(effects().await, expected);
    let mut calls = Vec::from_iter(
        shop.outside
            .calls()
            .iter()
            .map(|call| call.parse::<i64>().unwrap()),
    );
    calls.sort_unstable();
    assert_eq!(calls, expected);
}
test_brokers!(random_deploys_are_refused_or_have_one_effect: postgres, mysql, sqlite);
