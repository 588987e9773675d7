//! This module gives each subject of a program's consumers its inbox, and refuses a consumer that could repeat effects.
//!
//! The rule: a consumer begins to take a subject or a type. Another consumer is recorded for it, and does not take it in this
//! program. Then the program must declare a move, or that the two are independent.

use std::collections::BTreeSet;

use super::program::{Program, ProgramConsumer, Usage};
use crate::{
    consumer::ConsumerError,
    message::subject::{covers, intersection, overlaps},
    store::{
        Move, Process, RecordedHandler, ServiceRecord, ServiceRecords, SubjectRecord, Subscribed,
    },
};

/// The built-in consumer that stores replies. It has none of the application's handlers, so no handler moves from it.
pub const REPLY_CONSUMER: &str = "outbox-replies";

/// Adds the program's subjects to `record`, and returns the moves that this needs.
pub(super) fn compare(
    program: &Program,
    record: &mut ServiceRecord,
    usage: Option<&Usage>,
) -> Result<Vec<Move>, ConsumerError> {
    for consumer in &program.consumers {
        let is_unused = usage.is_some_and(|usage| usage.unused_consumers.contains(&consumer.name));
        match check_moves(consumer, program, &record.subjects) {
            Err(_) if is_unused => {
                let is_replaced = |entry: &Subscribed| {
                    entry.consumer == consumer.name && entry.inbox == consumer.name
                };
                record.subjects.0.retain(|entry| !is_replaced(entry));
            }
            checked => checked.map_err(|why| ConsumerError::new(&consumer.name, why))?,
        }
    }
    let before = record.subjects.clone();
    let mut moves = Vec::new();
    for consumer in &program.consumers {
        for subject in &consumer.subjects {
            let taken = take(consumer, subject, &before, &mut moves);
            if let Some(new) = taken.map_err(|why| ConsumerError::new(&consumer.name, why))? {
                let entries = &mut record.subjects.0;
                entries
                    .retain(|entry| entry.consumer != new.consumer || entry.subject != new.subject);
                entries.push(new);
            }
        }
    }
    for consumer in &program.consumers {
        let change = ChangedConsumer {
            consumer,
            program,
            before: &before,
            record,
            moves: &moves,
        };
        change
            .check()
            .map_err(|why| ConsumerError::new(&consumer.name, why))?;
    }
    Ok(moves)
}

fn current<'a>(record: &'a SubjectRecord, consumer: &str, subject: &str) -> Option<&'a Subscribed> {
    record
        .entry(consumer, subject)
        .filter(|entry| !entry.is_removed)
}

/// Returns the entry that `consumer` needs for `subject`, unless the record has it.
fn take(
    consumer: &ProgramConsumer,
    subject: &str,
    before: &SubjectRecord,
    moves: &mut Vec<Move>,
) -> Result<Option<Subscribed>, String> {
    let name = &consumer.name;
    if let Some(known) = current(before, name, subject) {
        return Ok((known.subject != subject).then(|| Subscribed::new(name, subject, &known.inbox)));
    }
    // A handler that returns after `remove-subject` must still know the messages that it has handled.
    let own = before
        .entry(name, subject)
        .filter(|_| !before.is_shared(name, subject));
    let is_needed =
        |old: &&Subscribed| !old.is_removed || own.is_none_or(|own| own.inbox != old.inbox);
    let origin = origin(consumer, subject, before)?.filter(is_needed);
    if let Some(old) = origin {
        add_move(moves, &old.consumer, name, subject);
    }
    let earlier = origin.or(own);
    let mut entry = Subscribed::new(
        name,
        subject,
        earlier.map_or(name, |earlier| &earlier.inbox),
    );
    if earlier.is_some_and(|earlier| earlier.is_removed)
        && (origin.is_some() || !consumer.starts_now)
    {
        let removals = before.0.iter().filter(|old| {
            old.is_removed && old.inbox == entry.inbox && covers(&old.subject, subject)
        });
        let latest = removals.max_by_key(|old| {
            old.moved_at
                .iter()
                .map(|position| position.observed_at)
                .max()
        });
        entry.moved_at = latest.map(|old| old.moved_at.clone()).unwrap_or_default();
    }
    Ok(Some(entry))
}

fn add_move(moves: &mut Vec<Move>, from: &str, to: &str, subject: &str) {
    match moves
        .iter_mut()
        .find(|known| known.from == from && known.to == to)
    {
        Some(known) => known.subjects.push(subject.to_owned()),
        None => moves.push(Move {
            from: from.to_owned(),
            to: to.to_owned(),
            subjects: vec![subject.to_owned()],
        }),
    }
}

/// Returns whether an operator has removed `entry` at the end of a move, so that another consumer has its handler.
fn has_moved_on(record: &SubjectRecord, entry: &Subscribed) -> bool {
    entry.is_removed
        && record
            .current()
            .any(|heir| heir.inbox == entry.inbox && covers(&heir.subject, &entry.subject))
}

/// Returns the entry of the consumer from which `subject` moves. A declaration without such an entry has no effect, so that
/// the program also starts on a new database.
fn origin<'a>(
    consumer: &ProgramConsumer,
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
        let mut parts = recorded.of(old).filter(|entry| !entry.is_removed);
        if current(recorded, old, subject).is_none()
            && let Some(part) = parts.find(|entry| overlaps(&entry.subject, subject))
        {
            return Err(format!(
                "it takes `{subject}`, and consumer `{old}` has taken only `{0}`. Move the handler with `.subjects([\"{0}\"])` \
                 first, and widen its subjects in a later deploy",
                intersection(&part.subject, subject)
            ));
        }
        let Some(entry) = recorded
            .entry(old, subject)
            .filter(|entry| !has_moved_on(recorded, entry))
        else {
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

/// Refuses a `moved_from` whose only subjects the consumer already takes with another inbox than the named consumer.
fn check_moves(
    consumer: &ProgramConsumer,
    program: &Program,
    recorded: &SubjectRecord,
) -> Result<(), String> {
    for (filter, old) in &consumer.declared.moves {
        let stays = |subject: &str| {
            program
                .consumers
                .iter()
                .any(|other| other.name == *old && other.takes(subject))
        };
        let mut contradiction = None;
        let mut has_effect = false;
        for subject in consumer
            .subjects
            .iter()
            .filter(|subject| covers(filter, subject))
        {
            match (
                recorded.entry(old, subject),
                current(recorded, &consumer.name, subject),
            ) {
                (Some(theirs), Some(own)) if theirs.inbox != own.inbox => {
                    contradiction = contradiction
                        .or((!theirs.is_removed && !stays(subject)).then_some(subject));
                }
                (theirs, _) => has_effect |= theirs.is_some(),
            }
        }
        if let Some(subject) = contradiction.filter(|_| !has_effect) {
            return Err(format!(
                "it declares `moved_from(\"{old}\")`, but has already run for `{subject}` with a separate inbox, and the two \
                 inboxes cannot be joined. Remove the declaration. If `{old}` is no longer needed, run \
                 `outbox remove-consumer {old}`"
            ));
        }
    }
    Ok(())
}

/// One consumer of the program, with the record in which all subjects of the program have their inboxes.
struct ChangedConsumer<'a> {
    consumer: &'a ProgramConsumer,
    program: &'a Program,
    before: &'a SubjectRecord,
    record: &'a ServiceRecord,
    moves: &'a [Move],
}

impl ChangedConsumer<'_> {
    fn check(&self) -> Result<(), String> {
        let name = &self.consumer.name;
        for subject in &self.consumer.subjects {
            let is_moved = self
                .moves
                .iter()
                .any(|planned| planned.to == *name && planned.subjects.contains(subject));
            if !is_moved && current(self.before, name, subject).is_none() {
                self.check_new_subject(subject)?;
            }
        }
        self.check_partners()?;
        self.check_independence()?;
        // The handlers of a consumer are unknown if the entries of its processes of release 0.2 are gone.
        let is_known = self
            .record
            .handlers
            .iter()
            .any(|known| known.consumer == *name);
        if is_known || self.before.of(name).next().is_none() {
            self.consumer.handlers.iter().try_for_each(|handler| {
                self.check_new_type(handler)
                    .and(self.check_function(handler))
            })?;
        }
        Ok(())
    }

    fn inbox<'a>(&'a self, consumer: &'a str, subject: &str) -> &'a str {
        self.record.subjects.inbox(consumer, subject)
    }

    /// Returns the program's other consumers that take `subject` with the inbox of `old`.
    fn heirs(&self, old: &str, subject: &str) -> Vec<&ProgramConsumer> {
        let inbox = self.inbox(old, subject);
        self.others_with(&[inbox])
            .into_iter()
            .filter(|other| other.takes(subject) && self.inbox(&other.name, subject) == inbox)
            .collect()
    }

    /// Returns the program's other consumers that use one of `inboxes` for any subject. A look-up for each pair of consumers is slow.
    fn others_with(&self, inboxes: &[&str]) -> Vec<&ProgramConsumer> {
        let entries = self
            .record
            .subjects
            .0
            .iter()
            .filter(|entry| inboxes.contains(&&*entry.inbox));
        let mut names = BTreeSet::from_iter(
            entries
                .map(|entry| &*entry.consumer)
                .chain(inboxes.iter().copied()),
        );
        names.remove(&*self.consumer.name);
        self.program
            .consumers
            .iter()
            .filter(|other| names.contains(&*other.name))
            .collect()
    }

    /// Returns whether one of the two consumers declares the other as independent. A moved handler counts under each name.
    fn is_independent(&self, old: &str, subject: &str) -> bool {
        let declared = &self.consumer.declared;
        let is_old = |name: &String| self.inbox(name, subject) == self.inbox(old, subject);
        let mut of_others = self.record.independent.iter();
        declared.is_built_in
            || old == REPLY_CONSUMER
            || declared.independent_of.iter().any(is_old)
            || of_others.any(|(other, names)| is_old(other) && names.contains(&self.consumer.name))
    }

    fn check_new_subject(&self, subject: &str) -> Result<(), String> {
        let name = &self.consumer.name;
        let others = self
            .before
            .0
            .iter()
            .filter(|other| other.consumer != *name && overlaps(&other.subject, subject));
        for other in others.filter(|other| !has_moved_on(self.before, other)) {
            let old = &other.consumer;
            let common = intersection(&other.subject, subject);
            let returns = other.is_removed && self.before.entry(name, &common).is_some();
            if returns || current(self.before, name, &common).is_some() {
                continue;
            }
            if other.inbox == *name {
                return Err(format!(
                    "its handler of `{subject}` has moved to consumer `{old}`, which keeps the inbox `{name}`. To move the handler \
                     back, add `.moved_from(\"{old}\")`. For an independent consumer, choose another name"
                ));
            }
            if self.heirs(old, &common).is_empty() && !self.is_independent(old, &common) {
                let mut declared = self
                    .consumer
                    .declared
                    .moves
                    .iter()
                    .map(|(_, declared)| declared);
                let unknown = declared.find(|declared| self.before.of(declared).next().is_none());
                let hint = unknown
                    .map(|unknown| {
                        format!(
                            ". Its `moved_from` names `{unknown}`, which the service has never run"
                        )
                    })
                    .unwrap_or_default();
                return Err(format!(
                    "it begins to take `{subject}`, which consumer `{old}` has taken, and this program does not give to `{old}`. If \
                     the handler has moved or the consumer was renamed, add `.moved_from(\"{old}\")`, or `moved_from = \"{old}\"` in \
                     its `#[handler(..)]`, so that no effect repeats. If the two are independent, add `.independent_of(\"{old}\")`{hint}"
                ));
            }
        }
        Ok(())
    }

    /// Refuses a type that another consumer has lost, although it keeps the subject.
    fn check_new_type(&self, handler: &RecordedHandler) -> Result<(), String> {
        let name = &self.consumer.name;
        let same_events = || {
            self.record
                .handlers
                .iter()
                .filter(|known| known.takes_events_of(handler))
        };
        if same_events()
            .any(|known| known.consumer == *name && covers(&known.subject, &handler.subject))
        {
            return Ok(());
        }
        for other in same_events() {
            let old = &other.consumer;
            let common = intersection(&other.subject, &handler.subject);
            let inbox = self.inbox(name, &common);
            let has_inbox = |known: &RecordedHandler| {
                covers(&known.subject, &common) && self.inbox(&known.consumer, &common) == inbox
            };
            let mut kept = self
                .heirs(old, &common)
                .into_iter()
                .flat_map(|heir| &heir.handlers);
            if !kept.any(|kept| kept.takes_events_of(other))
                && !same_events().any(has_inbox)
                && !self.is_independent(old, &common)
            {
                let events = handler.event_type.as_ref().unwrap_or(&common);
                return Err(format!(
                    "it begins to handle `{events}`, which consumer `{old}` has handled with another inbox, and this program does \
                     not give to `{old}`. The handlers of `{common}` can only move together, to a consumer that lacks this subject \
                     and has `.moved_from(\"{old}\")`. If the two are independent, add `.independent_of(\"{old}\")`"
                ));
            }
        }
        Ok(())
    }

    /// Refuses a function that another consumer has lost, although that consumer still handles the function's events.
    fn check_function(&self, handler: &RecordedHandler) -> Result<(), String> {
        let is_same = |other: &&RecordedHandler| {
            other.function == handler.function && other.takes_events_of(handler)
        };
        let recorded = || self.record.handlers.iter().filter(is_same);
        let inbox = |known: &RecordedHandler| {
            self.record
                .subjects
                .inbox(&known.consumer, &handler.subject)
                .to_owned()
        };
        if recorded().any(|known| known.consumer == handler.consumer)
            || recorded().any(|known| inbox(known) == inbox(handler))
        {
            return Ok(());
        }
        for RecordedHandler {
            consumer: old,
            subject,
            function,
            ..
        } in recorded()
        {
            let common = intersection(subject, &handler.subject);
            let heirs = self.heirs(old, &common);
            let mut kept = heirs.iter().flat_map(|heir| &heir.handlers).filter(is_same);
            if !heirs.is_empty() && kept.next().is_none() && !self.is_independent(old, &common) {
                return Err(format!(
                    "its handler `{function}` has run in consumer `{old}`, which now has another handler for `{common}`, so its \
                     effects would repeat. Keep `{function}` in `{old}`, and give the new handler the other consumer. If the two \
                     functions only share their name, add `.independent_of(\"{old}\")`"
                ));
            }
        }
        Ok(())
    }

    /// Refuses two consumers of one program that share an inbox and a subject. Each message would have only one of their effects.
    fn check_partners(&self) -> Result<(), String> {
        let name = &self.consumer.name;
        for other in self.others_with(&self.record.subjects.inboxes(name)) {
            let mut common = self.common_subjects(other.subjects.iter());
            if let Some(subject) =
                common.find(|subject| self.inbox(name, subject) == self.inbox(&other.name, subject))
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

    /// Refuses an `independent_of` that names a consumer with the same inbox in all common subjects.
    fn check_independence(&self) -> Result<(), String> {
        let name = &self.consumer.name;
        for other in &self.consumer.declared.independent_of {
            let theirs = self
                .record
                .subjects
                .current()
                .filter(|entry| entry.consumer == *other);
            let common = Vec::from_iter(self.common_subjects(theirs.map(|entry| &entry.subject)));
            if !common.is_empty()
                && common
                    .iter()
                    .all(|subject| self.inbox(name, subject) == self.inbox(other, subject))
            {
                return Err(format!(
                    "it declares `independent_of(\"{other}\")`, but shares an inbox with `{other}` because of a move. Each message \
                     would run in only one of them. Remove the declaration, or give the independent consumer another name"
                ));
            }
        }
        Ok(())
    }

    fn common_subjects<'a>(
        &self,
        theirs: impl Iterator<Item = &'a String>,
    ) -> impl Iterator<Item = String> {
        theirs.flat_map(|theirs| {
            let own = self
                .consumer
                .subjects
                .iter()
                .filter(|own| overlaps(own, theirs));
            own.map(|own| intersection(own, theirs))
        })
    }
}

/// Refuses a new consumer that looks like the consumer of a renamed service.
pub(super) fn check_namesakes(
    program: &Program,
    own: &ServiceRecord,
    others: &ServiceRecords,
    processes: &[Process],
) -> Result<(), ConsumerError> {
    let runs = |service: &str| {
        processes
            .iter()
            .any(|process| process.service == service && process.is_live())
    };
    for consumer in program.consumers.iter().filter(|consumer| {
        !consumer.declared.is_built_in && own.subjects.of(&consumer.name).next().is_none()
    }) {
        let name = &consumer.name;
        let is_alike = |known: &RecordedHandler| {
            known.consumer == *name
                && consumer
                    .subjects
                    .iter()
                    .any(|own| overlaps(own, &known.subject))
        };
        // `outbox forget` retires a service by deleting its brokers.
        for (old, record) in others
            .iter()
            .filter(|(old, record)| !runs(old) && !record.brokers.is_empty())
        {
            let qualified = format!("{old}.{name}");
            if record.handlers.iter().any(is_alike)
                && !consumer.declared.independent_of.contains(&qualified)
            {
                let why = format!(
                    "it is new in service `{}`, and the stopped service `{old}` has a consumer with this name and these subjects. If \
                     this is a rename, keep the name `{old}`, because the consumer would repeat all effects. Otherwise add \
                     `.independent_of(\"{qualified}\")`",
                    program.service
                );
                return Err(ConsumerError::new(name, why));
            }
        }
    }
    Ok(())
}
