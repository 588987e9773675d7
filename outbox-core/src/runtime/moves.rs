//! This module records the subjects that a starting runtime's consumers take, and refuses a consumer that could repeat the
//! effects of another one.
//!
//! The rule: a consumer begins to take a subject. Another consumer of the service is recorded for that subject, and does not
//! take it in this build. Then the program must declare a move, or set `start_at` for an independent consumer.

use crate::{
    consumer::{ConsumerError, Declarations},
    message::subject::{covers, intersection, overlaps},
    store::{ConsumerDescription, Move, Process, SubjectRecord, Subscribed},
};

/// A durable consumer of the starting runtime.
#[derive(Debug, Clone)]
pub(super) struct Starting {
    pub(super) name: String,
    pub(super) subjects: Vec<String>,
    pub(super) declared: Declarations,
}

/// The record after the start, and the moves that lead to it.
pub(super) struct SubscriptionPlan {
    pub(super) subscriptions: SubjectRecord,
    pub(super) moves: Vec<Move>,
}

/// Returns the changes that the start of `build` makes to the record of `service`.
pub(super) fn plan(
    service: &str,
    build: &[Starting],
    recorded: &SubjectRecord,
    processes: &[Process],
) -> Result<SubscriptionPlan, ConsumerError> {
    let before = with_old_release(service, recorded, processes);
    let mut plan = SubscriptionPlan {
        subscriptions: before.clone(),
        moves: Vec::new(),
    };
    for consumer in build {
        let refuse = |why| ConsumerError::new(&consumer.name, why);
        if before.0.is_empty() {
            check_new_service(service, consumer, processes).map_err(refuse)?;
        }
        for subject in &consumer.subjects {
            plan.take(consumer, subject, build, &before)
                .map_err(refuse)?;
        }
    }
    for consumer in build {
        check_partners(consumer, build, &plan.subscriptions)
            .map_err(|why| ConsumerError::new(&consumer.name, why))?;
    }
    Ok(plan)
}

/// Adds the consumers that only version 0.1 has run. That version has listed its subjects in its processes' entries.
fn with_old_release(
    service: &str,
    recorded: &SubjectRecord,
    processes: &[Process],
) -> SubjectRecord {
    let mut all = recorded.clone();
    let old = processes
        .iter()
        .filter(|process| process.service == service && !process.description.records_subjects);
    for ConsumerDescription { name, subjects, .. } in
        old.flat_map(|process| &process.description.consumers)
    {
        for subject in subjects {
            if all.entry(name, subject).is_none() {
                all.0.push(Subscribed::new(name, subject, name));
            }
        }
    }
    all
}

impl SubscriptionPlan {
    /// Records that `consumer` takes `subject`.
    fn take(
        &mut self,
        consumer: &Starting,
        subject: &str,
        build: &[Starting],
        before: &SubjectRecord,
    ) -> Result<(), String> {
        let name = &consumer.name;
        let known = before
            .entry(name, subject)
            .filter(|entry| !entry.is_removed);
        let inbox = match known {
            Some(entry) if entry.subject == subject => return Ok(()),
            Some(wider) => &wider.inbox,
            None => match origin(consumer, subject, before)? {
                Some(old) => {
                    self.add_move(&old.consumer, name, subject);
                    &old.inbox
                }
                None => {
                    check_independent(consumer, subject, build, before)?;
                    // A handler that returns after `remove-subject` must still know the messages that it has handled.
                    let earlier = before
                        .entry(name, subject)
                        .filter(|_| !before.is_shared(name, subject));
                    earlier.map_or(name, |entry| &entry.inbox)
                }
            },
        };
        let entries = &mut self.subscriptions.0;
        entries.retain(|entry| entry.consumer != *name || entry.subject != subject);
        entries.push(Subscribed::new(name, subject, inbox));
        Ok(())
    }

    fn add_move(&mut self, from: &str, to: &str, subject: &str) {
        match self
            .moves
            .iter_mut()
            .find(|known| known.from == from && known.to == to)
        {
            Some(known) => known.subjects.push(subject.to_owned()),
            None => self.moves.push(Move {
                from: from.to_owned(),
                to: to.to_owned(),
                subjects: vec![subject.to_owned()],
            }),
        }
    }
}

/// Returns the entry of the consumer from which `subject` moves. A declaration without such an entry has no effect, so that
/// the program also starts on a new database.
fn origin<'a>(
    consumer: &Starting,
    subject: &str,
    recorded: &'a SubjectRecord,
) -> Result<Option<&'a Subscribed>, String> {
    let declared = consumer
        .declared
        .moves
        .iter()
        .filter(|(filter, _)| covers(filter, subject));
    let mut found: Option<&Subscribed> = None;
    for (_, old) in declared {
        let Some(entry) = recorded
            .entry(old, subject)
            .filter(|entry| !entry.is_removed)
        else {
            let mut parts = recorded.of(old).filter(|entry| !entry.is_removed);
            if let Some(part) = parts.find(|entry| overlaps(&entry.subject, subject)) {
                return Err(format!(
                    "it takes `{subject}`, and consumer `{old}` has taken only `{0}`. Move the handler with `.subjects([\"{0}\"])` \
                     first, and widen its subjects in a later deploy",
                    intersection(&part.subject, subject)
                ));
            }
            continue;
        };
        if let Some(other) = found.filter(|other| other.inbox != entry.inbox) {
            return Err(format!(
                "consumers `{}` and `{old}` have both handled `{subject}`, each with its own inbox. Name the one that had \
                 the handler, with `moved_from = \"..\"` in its `#[handler(..)]`",
                other.consumer
            ));
        }
        found = Some(entry);
    }
    Ok(found)
}

/// Refuses a new subject of `consumer` that another consumer has taken, unless the program says that the two are independent.
fn check_independent(
    consumer: &Starting,
    subject: &str,
    build: &[Starting],
    recorded: &SubjectRecord,
) -> Result<(), String> {
    let name = &consumer.name;
    let others = recorded
        .current()
        .filter(|other| other.consumer != *name && overlaps(&other.subject, subject));
    for other in others {
        let old = &other.consumer;
        let common = intersection(&other.subject, subject);
        if recorded
            .entry(name, &common)
            .is_some_and(|own| !own.is_removed)
        {
            continue;
        }
        if other.inbox == *name {
            return Err(format!(
                "its handler of `{subject}` has moved to consumer `{old}`, which keeps the inbox `{name}`. To move the handler \
                 back, add `.moved_from(\"{old}\")`. For an independent consumer, choose another name"
            ));
        }
        let mut in_build = build
            .iter()
            .filter(|starting| starting.name == *old)
            .flat_map(|starting| &starting.subjects);
        let is_kept = in_build.any(|kept| covers(kept, &common));
        if !is_kept && !consumer.declared.has_start && !consumer.declared.is_built_in {
            return Err(format!(
                "it begins to take `{subject}`, which consumer `{old}` has taken, and this program does not give to `{old}`. If \
                 the handler has moved or the consumer was renamed, add `.moved_from(\"{old}\")`, or `moved_from = \"{old}\"` in \
                 its `#[handler(..)]`, so that no effect repeats. \
                 If the two are independent, add `.start_at(StartAt::Beginning)` or `.start_at(StartAt::Now)`"
            ));
        }
    }
    Ok(())
}

/// Refuses two consumers of one build that share an inbox and a subject. Each message would have only one of their effects.
fn check_partners(
    consumer: &Starting,
    build: &[Starting],
    planned: &SubjectRecord,
) -> Result<(), String> {
    let name = &consumer.name;
    for other in build.iter().filter(|other| other.name != *name) {
        let pairs = consumer
            .subjects
            .iter()
            .flat_map(|own| other.subjects.iter().map(move |theirs| (own, theirs)));
        let mut common = pairs
            .filter(|(own, theirs)| overlaps(own, theirs))
            .map(|(own, theirs)| intersection(own, theirs));
        if let Some(subject) = common
            .find(|subject| planned.inbox(name, subject) == planned.inbox(&other.name, subject))
        {
            return Err(format!(
                "after a move, it shares an inbox with consumer `{0}`, and both take `{subject}`. Each message would run in only \
                 one of them. Keep all handlers of the subject in one of the two, or give an independent handler a new consumer",
                other.name
            ));
        }
    }
    Ok(())
}

/// Refuses a consumer of a new service that looks like the consumer of a renamed service.
fn check_new_service(
    service: &str,
    consumer: &Starting,
    processes: &[Process],
) -> Result<(), String> {
    if consumer.declared.has_start || consumer.declared.is_built_in {
        return Ok(());
    }
    let has_stopped = |name: &str| {
        processes
            .iter()
            .all(|process| process.service != name || !process.is_live())
    };
    let has_consumer = |process: &&Process| {
        let mut subjects = process
            .consumer(&consumer.name)
            .into_iter()
            .flat_map(|old| &old.subjects);
        subjects.any(|old| consumer.subjects.iter().any(|own| overlaps(own, old)))
    };
    let mut others = processes
        .iter()
        .filter(|process| process.service != service)
        .filter(has_consumer);
    match others.find(|process| has_stopped(&process.service)) {
        None => Ok(()),
        Some(Process { service: old, .. }) => Err(format!(
            "service `{service}` is new, and the stopped service `{old}` has a consumer with this name and these subjects. If \
             this is a rename, keep the name `{old}`, because the consumer would repeat all effects. Otherwise add \
             `.start_at(StartAt::Beginning)` or `.start_at(StartAt::Now)`"
        )),
    }
}
