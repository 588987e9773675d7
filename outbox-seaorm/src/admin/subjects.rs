//! Removes a subject from a consumer. Only an operator can end a subscription, because the consumer may never get the
//! messages that are published to the subject afterwards.

use outbox_core::{
    broker::{Broker, ConsumerSpec, DeadReason, History, Resume, StartAt, StreamWindow},
    foreign::KeyFunctions,
    internal::counted,
    store::{QueueStore, ServiceRecord, SubjectRecord, Subscribed},
    subject::{covers, matches, union},
};

use super::{
    action::SubjectRemoval,
    error::AdminError,
    handle::{Admin, current},
    names::check_name,
    pending::PendingMessage,
    plan::{MessageLocation, Plan, PlannedMessage},
    selection::MessageFilter,
    sql::{self, queued::QueuedMessage},
    waiting::BacklogPlace,
};
use crate::{ingest::source, moves, queue::consumers, service_record::subscriptions};

/// The most messages that a plan reads from the consumer's queue.
const MAX_QUEUED: usize = 1_000_000;
/// The most delivered messages that a removal reads from a stream. Each needs a request.
const MAX_UNSETTLED: u64 = 10_000;

impl Admin {
    /// Checks that the subject can be removed, and adds the warnings and the dead letters to discard to `plan`.
    pub(super) async fn plan_subject_removal(
        &self,
        removal: &SubjectRemoval,
        plan: &mut Plan,
    ) -> Result<(), AdminError> {
        let SubjectRemoval {
            consumer, subject, ..
        } = removal;
        let kept = self.without_subject(removal).await?;
        plan.subject = format!("subject {subject} of consumer {consumer}");
        let recorded = subscriptions::read(self.store()).await?;
        plan.warnings.extend(recorded.partners(consumer, subject).map(|partner| {
            format!(
                "This finishes the move of `{}`: consumer `{}` keeps the inbox, and has its own copy of each waiting message \
                 and dead letter. A build that gives the subject to `{consumer}` then needs `moved_from`.",
                partner.subject, partner.consumer
            )
        }));
        if recorded
            .partners(consumer, subject)
            .any(|partner| covers(&partner.subject, subject))
        {
            return Ok(());
        }
        plan.warnings.push(format!(
            "The consumer keeps `{}`. A handler that returns later continues at the present position, with the messages that the \
             stream of the database or of JetStream still has then. With RabbitMQ, it misses the messages in between.",
            kept.subjects.join("`, `")
        ));

        let letters = self.letters_of_subject(removal, &kept).await?;
        let count = counted(letters.len() as u64, "dead letter");
        if removal.discard {
            plan.warnings.push(format!(
                "This discards {count} of the subject, and releases their keys. \
                A later handler does not get them."
            ));
            // The waiting messages come first, because a discarded letter lets the next message of its key continue.
            plan.messages = self.queued_of_subject(removal, &kept).await?;
            if !plan.messages.is_empty() {
                let count = counted(plan.messages.len() as u64, "message");
                plan.warnings.push(format!(
                    "It also discards {count} of the subject in the consumer's queue."
                ));
            }
            plan.messages.extend(letters);
            // A discard would also stop the copy that the handler gets in its new consumer.
            plan.messages.retain(|message| {
                message
                    .subject
                    .as_ref()
                    .is_none_or(|subject| !recorded.is_shared(consumer, subject))
            });
        } else if !letters.is_empty() {
            plan.warnings.push(format!("The subject has {count}, which can block keys. They stay, unless you add `--discard`."));
        }

        let processes = self.own_processes().await?;
        plan.warnings.extend(self.unseen_broker(&processes).map(|broker| {
            format!(
                "This tool has no connection to {broker}. A running process of the consumer removes the subject there. If none \
                 runs, delete RabbitMQ's binding yourself."
            )
        }));
        Ok(())
    }

    pub(super) async fn remove_subject(&self, removal: &SubjectRemoval) -> Result<(), AdminError> {
        let store = self.store();
        let kept = self.without_subject(removal).await?;
        self.record_positions(removal, &kept).await?;
        // The subject is removed from the broker first, and from the consumer's queue in the database last. If a step
        // fails, the queue still lists the subject, so the operator can repeat the action.
        if let Some(direct) = self.direct_to_change().await?
            && !direct.unsubscribe(&kept, &removal.subject).await?
        {
            return Err(AdminError::Refused(format!(
                "the broker keeps `{}`: a handler needs it after a subject transform",
                removal.subject
            )));
        }
        if let Broker::Source(broker) = &self.broker {
            source::unbind(store, broker, &kept.name, &removal.subject).await?;
        }
        moves::letters::delete_shared(store, &kept.name, |subject| {
            is_removed(removal, &kept, subject)
        })
        .await?;
        let remove = |record: &mut ServiceRecord| {
            removed_entries(&mut record.subjects, removal, &kept)
                .for_each(|entry| entry.is_removed = true)
        };
        moves::change(store, remove).await?;
        Ok(consumers::keep_subjects(store, &kept.name, &kept.subjects).await?)
    }

    /// Records how far the consumer has got the subject's messages, while it still has the subject. A handler that returns begins
    /// there, so it gets no message that the inbox has forgotten.
    async fn record_positions(
        &self,
        removal: &SubjectRemoval,
        kept: &ConsumerSpec,
    ) -> Result<(), AdminError> {
        let store = self.store();
        let mut positions =
            Vec::from_iter(consumers::position(store, &kept.name, &removal.subject).await?);
        if let Some(direct) = self.direct().await? {
            let subject = std::slice::from_ref(&removal.subject);
            let progress = direct.progress(&kept.name, subject).await?;
            // An earlier try has removed the subject from the broker, and has recorded its positions.
            let Some(progress) = progress.filter(|progress| {
                progress.is_transformed || progress.subjects.contains(&removal.subject)
            }) else {
                return Ok(());
            };
            for mut position in progress.positions {
                if let Resume::After(settled) = &mut position.resume {
                    *settled = self
                        .last_finished(removal, &position.window, *settled)
                        .await?;
                }
                positions.push(position);
            }
        }
        let record = |record: &mut ServiceRecord| {
            removed_entries(&mut record.subjects, removal, kept)
                .for_each(|entry| entry.moved_at.clone_from(&positions));
        };
        Ok(moves::change(store, record).await?)
    }

    /// Returns the number after which the subject's handler has finished no message. A message that waits for a retry keeps
    /// `settled` behind messages that are handled, and the inbox forgets these.
    async fn last_finished(
        &self,
        removal: &SubjectRemoval,
        window: &StreamWindow,
        settled: u64,
    ) -> Result<u64, AdminError> {
        let unsettled = window.delivered_sequence.saturating_sub(settled);
        // A delivered message that the position passes still comes back, and becomes a dead letter.
        if unsettled == 0 || unsettled > MAX_UNSETTLED {
            return Ok(settled.max(window.delivered_sequence));
        }
        let mut sequences = Vec::new();
        let mut messages = Vec::new();
        let visit = |message: PendingMessage, place| {
            if let BacklogPlace::Stream { origin, .. } = place
                && origin.stream == window.stream
                && message
                    .subject
                    .as_ref()
                    .is_some_and(|subject| matches(&removal.subject, subject))
            {
                sequences.push(origin.sequence);
                messages.push(PlannedMessage::of_pending(message));
            }
        };
        self.visit_backlog(Some(&removal.consumer), unsettled as usize, visit)
            .await?;
        self.set_planned_states(&mut messages, None).await?;
        let finished = sequences
            .into_iter()
            .zip(messages)
            .filter(|(_, message)| !message.state.is_unfinished());
        Ok(finished
            .map(|(sequence, _)| sequence)
            .fold(settled, u64::max))
    }

    /// Returns the consumer as it will be after the removal. Fails while a live process handles the subject, if another
    /// subject of the consumer covers it with a wildcard, or if it is the consumer's only subject.
    async fn without_subject(&self, removal: &SubjectRemoval) -> Result<ConsumerSpec, AdminError> {
        let SubjectRemoval {
            consumer, subject, ..
        } = removal;
        self.check_consumer(consumer).await?;
        let mut processes = self.own_processes().await?;
        processes.retain(|process| process.consumer(consumer).is_some());
        self.compare_broker(&processes)?;

        let consumers = self.store().consumers(&self.broker).await?.into_iter();
        let subscribed = consumers
            .filter(|progress| progress.name == *consumer)
            .flat_map(|progress| progress.subjects);
        let mut subjects: Vec<_> = subscribed.collect();
        check_name("subject", subject, subjects.clone())?;

        let mut ack_wait = Default::default();
        for process in current(&processes) {
            let Some(described) = process.consumer(consumer) else {
                continue;
            };
            if process.is_live() && described.subjects.iter().any(|own| covers(own, subject)) {
                return Err(AdminError::Refused(format!(
                    "a process of consumer `{consumer}` still handles `{subject}` ({}): stop it first. A killed process counts \
                     as running for 50 seconds",
                    process.description.host
                )));
            }
            // The deployed code can handle a narrower subject, such as `shop.placed`, while the broker lists only the
            // removed subject that covers it, such as `shop.>`. The consumer must keep the narrower subject.
            subjects.extend(described.subjects.iter().cloned());
            ack_wait = described.ack_wait;
        }
        if let Some(wider) = subjects
            .iter()
            .find(|other| *other != subject && covers(other, subject))
        {
            return Err(AdminError::Refused(format!(
                "consumer `{consumer}` also gets `{subject}` through `{wider}`: remove that subject"
            )));
        }
        subjects.retain(|other| other != subject);
        if subjects.is_empty() {
            return Err(AdminError::Refused(format!(
                "`{subject}` is the only subject of consumer `{consumer}`: run `outbox remove-consumer {consumer}`"
            )));
        }
        Ok(ConsumerSpec {
            name: consumer.clone(),
            subjects: union(subjects.iter().map(String::as_str)),
            ack_wait,
            // A removal adds no subject, so the consumer needs no earlier messages from the stream.
            start: StartAt::Now,
            order: None,
            history: History::Unknown,
            recorded: Default::default(),
            limits: Default::default(),
            keys: KeyFunctions::default(),
            sagas: Default::default(),
        })
    }

    /// Finds the dead letters that were created because the removed subject had no handler. Leaves out the dead letters
    /// that a subject of `kept` still matches.
    async fn letters_of_subject(
        &self,
        removal: &SubjectRemoval,
        kept: &ConsumerSpec,
    ) -> Result<Vec<PlannedMessage>, AdminError> {
        let mut letters = Vec::new();
        let filter = MessageFilter::for_consumer(&removal.consumer);
        let scan = self.scan(&filter, usize::MAX, |letter| {
            let reason = DeadReason::from_name(&letter.reason);
            if reason.is_some_and(DeadReason::is_missing_handler)
                && is_removed(removal, kept, &letter.subject)
            {
                let location = MessageLocation::Dead(letter.dead_at);
                letters.push(PlannedMessage::of_dead(letter, location));
            }
        });
        scan.await?;
        Ok(letters)
    }

    /// Returns the subject's messages in the queue of an ordered consumer. They wait behind the dead letters of their
    /// keys, and would all become dead letters after the removal.
    async fn queued_of_subject(
        &self,
        removal: &SubjectRemoval,
        kept: &ConsumerSpec,
    ) -> Result<Vec<PlannedMessage>, AdminError> {
        let consumer = &removal.consumer;
        let description = self.latest_descriptions().await?.remove(consumer);
        if description.is_none_or(|consumer| !consumer.ordered || consumer.without_inbox) {
            return Ok(Vec::new());
        }
        let mut messages = Vec::new();
        let visit = |queued: QueuedMessage| {
            let seq = queued.seq;
            let pending = PendingMessage::of_queued(consumer, queued);
            let subject = pending.subject.as_deref().unwrap_or_default();
            if is_removed(removal, kept, subject) {
                messages.push(PlannedMessage {
                    location: MessageLocation::Waiting(BacklogPlace::Queue(seq)),
                    ..PlannedMessage::of_pending(pending)
                });
            }
        };
        sql::queued::visit(
            self.store(),
            Some(consumer),
            MAX_QUEUED,
            &crate::queue::prefilter::all(),
            visit,
        )
        .await?;

        // A dead letter that blocks its key is still in the queue.
        self.set_planned_states(&mut messages, None).await?;
        messages.retain(|message| message.state.is_unfinished());
        Ok(messages)
    }
}

/// Returns the consumer's current entries within the removed subject, except those that it keeps. Adds missing entries first.
fn removed_entries<'a>(
    recorded: &'a mut SubjectRecord,
    removal: &SubjectRemoval,
    kept: &ConsumerSpec,
) -> impl Iterator<Item = &'a mut Subscribed> {
    let name = &removal.consumer;
    for subject in kept.subjects.iter().chain([&removal.subject]) {
        if recorded.of(name).all(|entry| entry.subject != *subject) {
            let entry = Subscribed::new(name, subject, recorded.inbox(name, subject));
            recorded.0.push(entry);
        }
    }
    recorded.0.iter_mut().filter(move |entry| {
        let is_kept = kept
            .subjects
            .iter()
            .any(|filter| covers(filter, &entry.subject));
        entry.consumer == *name
            && !entry.is_removed
            && covers(&removal.subject, &entry.subject)
            && !is_kept
    })
}

/// Returns whether the consumer no longer gets `subject` after `removal`. `kept` is the consumer at that time.
fn is_removed(removal: &SubjectRemoval, kept: &ConsumerSpec, subject: &str) -> bool {
    let is_kept = kept.subjects.iter().any(|filter| matches(filter, subject));
    matches(&removal.subject, subject) && !is_kept
}
