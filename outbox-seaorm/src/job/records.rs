//! Collects what the tables record of some messages, and gives the state of each message in each consumer.
//!
//! A broker cannot tell that state. JetStream reports only the position up to which all messages are acknowledged. A queue in
//! the database keeps a message for a moment after its commit, and for as long as its dead letter blocks its key.

use std::collections::{BTreeSet, HashMap};

use outbox_core::{
    error::StoreError,
    store::{Process, SubjectRecord},
    tenant::differ,
};
use uuid::Uuid;

use super::{
    rows::{AttemptRow, EndedMessage, Failures, JobRow, Owned, RowReader},
    state::{AttemptFact, Facts, LetterFact, MessageState},
};
use crate::{
    SeaOrm,
    db::id_pages::MAX_IDS,
    inbox::checkpoint::CHECKPOINT,
    outbox::cancellation::{ALL_CONSUMERS, MARK, REPUBLISHED, TIMER},
    registry::{self, Statuses},
    service_record::subscriptions,
};

/// A message whose records are read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MessageIds {
    pub(crate) id: Uuid,
    /// The message's id in the attempt log. Without it, a first attempt is found only in a heartbeat.
    pub(crate) log_id: Option<Uuid>,
}

/// A message in one consumer.
#[derive(Clone, Copy)]
pub(crate) struct MessageCopy<'a> {
    pub(crate) id: Uuid,
    /// `None` stands for the outbox, and for each consumer that has no record of the message.
    pub(crate) consumer: Option<&'a str>,
    /// The subject chooses the inbox of a moved handler. Without it, each inbox of the consumer counts.
    pub(crate) subject: Option<&'a str>,
}

#[derive(Default)]
pub(crate) struct Records {
    by_id: HashMap<Uuid, MessageRows>,
    subscriptions: SubjectRecord,
    tenant: Option<Uuid>,
    /// The service's processes, in the order of their starts.
    pub(super) processes: Vec<Process>,
}

#[derive(Default)]
struct MessageRows {
    jobs: Vec<Owned<JobRow>>,
    attempts: Vec<Owned<AttemptRow>>,
    letters: Vec<Owned<(LetterFact, Failures)>>,
    inbox: Vec<Owned<EndedMessage>>,
    erased_in: Vec<Option<String>>,
    /// The consumers whose heartbeats list the message as running.
    running_in: Vec<String>,
}

impl MessageRows {
    /// Returns the row of the latest message that was published after a cancellation of its id.
    fn republished(&self) -> Option<&JobRow> {
        let jobs = self.jobs.iter().map(|job| &job.row);
        jobs.filter(|job| job.kind == REPUBLISHED)
            .max_by_key(|job| job.attempt_id)
    }

    /// Returns whether a cancellation of this `kind` concerns the latest message with the id, in one of `inboxes`.
    fn is_cancelled_by(&self, kind: &str, inboxes: &[&str]) -> bool {
        let followed = self.republished().map(|job| job.attempt_id);
        self.jobs.iter().any(|job| {
            job.row.kind == kind
                && job.row.owner.is_none()
                && Some(job.row.attempt_id) > followed
                && (job.consumer == ALL_CONSUMERS || inboxes.contains(&&*job.consumer))
        })
    }

    /// Returns the id in the attempt log of the latest message that was published after a cancellation, or was restored in one
    /// of `inboxes`.
    fn successor_log_id(&self, inboxes: &[&str]) -> Option<Uuid> {
        let successors = self.jobs.iter().filter(|job| {
            let is_own_mark = job.row.kind == MARK && inboxes.contains(&&*job.consumer);
            job.row.owner.is_some() && (job.row.kind == REPUBLISHED || is_own_mark)
        });
        successors.max_by_key(|job| job.row.attempt_id)?.row.owner
    }

    /// Returns the ids under which the attempt log can have the message, besides the one that follows from its source.
    fn further_log_ids(&self) -> Vec<Uuid> {
        let checkpoints = self.jobs.iter().filter(|job| job.row.kind == CHECKPOINT);
        let marks = self.jobs.iter().filter(|job| job.row.kind == MARK);
        let restored = marks.filter_map(|job| job.row.owner);
        match self.republished().and_then(|job| job.owner) {
            Some(own) => vec![own],
            None => checkpoints
                .map(|job| job.row.attempt_id)
                .chain(restored)
                .collect(),
        }
    }
}

fn of_consumer<'a, T>(rows: &'a [Owned<T>], consumer: Option<&str>) -> impl Iterator<Item = &'a T> {
    let own = rows
        .iter()
        .filter(move |row| Some(&*row.consumer) == consumer);
    own.map(|row| &row.row)
}

impl Records {
    /// Reads the records of `messages`, without those of another tenant than `tenant`.
    pub(crate) async fn read(
        store: &SeaOrm,
        mut messages: Vec<MessageIds>,
        tenant: Option<Uuid>,
    ) -> Result<Self, StoreError> {
        messages.sort_unstable();
        messages.dedup();
        let statuses = match messages[..] {
            [] => return Ok(Self::default()),
            [first, ..] if messages.iter().all(|message| message.id == first.id) => {
                Statuses::Naming(first.id)
            }
            _ => Statuses::OfOwnService,
        };

        let mut records = Self {
            tenant,
            ..Self::default()
        };
        records.processes = registry::list(store, statuses).await?;
        records
            .processes
            .retain(|process| Some(&*process.service) == store.service.name());
        let live = records.processes.iter().filter(|process| process.is_live());
        for call in live.flat_map(|process| &process.status.running) {
            if !differ(call.tenant, tenant) {
                let rows = records.by_id.entry(call.message_id).or_default();
                rows.running_in.push(call.consumer.clone());
            }
        }
        for page in messages.chunks(MAX_IDS) {
            records.add_page(store, page).await?;
        }
        records.subscriptions = subscriptions::read(store).await?;
        Ok(records)
    }

    /// The tables are read in the order of a message's life, so that a message that moves on meanwhile is not missed.
    async fn add_page(&mut self, store: &SeaOrm, page: &[MessageIds]) -> Result<(), StoreError> {
        let ids = Vec::from_iter(page.iter().map(|message| message.id));
        let reader = RowReader {
            store,
            ids: &ids,
            tenant: self.tenant,
        };
        for job in reader.jobs().await? {
            self.by_id.entry(job.id).or_default().jobs.push(job);
        }

        let mut log_ids = HashMap::new();
        for MessageIds { id, log_id } in page {
            let rows = self.by_id.get(id);
            // A message that follows a cancellation inherits nothing from the cancelled one.
            let by_source = log_id.filter(|_| !self.is_republished(*id));
            let further = rows.map(MessageRows::further_log_ids).unwrap_or_default();
            log_ids.extend(
                further
                    .into_iter()
                    .chain([by_source.unwrap_or(*id)])
                    .map(|log_id| (log_id, *id)),
            );
        }
        for attempt in reader.attempts(&log_ids).await? {
            self.by_id
                .entry(attempt.id)
                .or_default()
                .attempts
                .push(attempt);
        }
        for letter in reader.letters().await? {
            self.by_id
                .entry(letter.id)
                .or_default()
                .letters
                .push(letter);
        }
        for row in reader.inbox().await? {
            self.by_id.entry(row.id).or_default().inbox.push(row);
        }
        for (id, consumer) in reader.erasures().await? {
            self.by_id.entry(id).or_default().erased_in.push(consumer);
        }
        Ok(())
    }

    /// Returns the state of `copy`. `place` is the state that follows from where the caller has found the message.
    pub(crate) fn state(&self, copy: MessageCopy<'_>, place: MessageState) -> MessageState {
        let none = MessageRows::default();
        let rows = self.by_id.get(&copy.id).unwrap_or(&none);
        let inboxes = self.inboxes(copy);
        let is_republished = rows.republished().is_some();
        // A row without an effect can be that of an earlier message with this id, or that of a restored message's original.
        let is_outdated =
            is_republished && !rows.is_cancelled_by(MARK, &inboxes) || self.is_replaying(copy);
        let own_rows = rows
            .inbox
            .iter()
            .filter(|row| inboxes.contains(&&*row.consumer));
        let inbox = own_rows
            .filter(|own| !(own.row.can_yield && is_outdated))
            .map(|own| own.row.end)
            .max();
        let is_erased_in = |consumer: &Option<String>| match consumer {
            Some(_) => inbox.is_some() && consumer.as_deref() == copy.consumer,
            // The audit log has no tenants.
            None => self.tenant.is_none() && !is_republished && inbox.is_none(),
        };

        let logged = self.attempt(copy).map(|attempt| attempt.fact);
        let is_in_heartbeat = rows
            .running_in
            .iter()
            .any(|name| Some(&**name) == copy.consumer);
        let has_checkpoint = rows
            .jobs
            .iter()
            .any(|job| job.row.kind == CHECKPOINT && inboxes.contains(&&*job.consumer));
        let facts = Facts {
            place: match place {
                MessageState::Discarded if is_republished => MessageState::Unknown,
                // A job that has begun and not ended is still in its broker, also if no search has found it there.
                MessageState::Published | MessageState::Unknown
                    if has_checkpoint && !is_republished && self.letter(copy).is_none() =>
                {
                    MessageState::Waiting
                }
                _ => place,
            },
            inbox,
            letter: self.letter(copy),
            attempt: logged
                .into_iter()
                .chain(is_in_heartbeat.then_some(AttemptFact::InHeartbeat))
                .min(),
            is_cancelled_timer: rows.is_cancelled_by(TIMER, &[]),
            is_erased: rows.erased_in.iter().any(is_erased_in),
        };
        facts.state()
    }

    /// Works like [`state`](Self::state) for a message that a search has found, with this `log_id`. A search among the retries also
    /// finds the row of a cancelled predecessor.
    pub(crate) fn state_of_found(
        &self,
        copy: MessageCopy<'_>,
        log_id: Option<Uuid>,
        place: MessageState,
    ) -> MessageState {
        match (place, log_id) {
            (MessageState::Retrying, Some(id)) if self.is_of_predecessor(copy, id) => {
                self.state(copy, MessageState::Waiting)
            }
            _ => self.state(copy, place),
        }
    }

    /// Returns the consumers that have a record of the message `id`.
    pub(crate) fn consumers(&self, id: Uuid, subject: Option<&str>) -> BTreeSet<&str> {
        let Some(rows) = self.by_id.get(&id) else {
            return BTreeSet::new();
        };
        let mut names = BTreeSet::from_iter(rows.running_in.iter().map(String::as_str));
        names.extend(rows.attempts.iter().map(|row| &*row.consumer));
        names.extend(rows.letters.iter().map(|row| &*row.consumer));

        let inboxes = rows.inbox.iter().map(|row| &*row.consumer);
        for inbox in inboxes.chain(rows.jobs.iter().map(|row| &*row.consumer)) {
            // A moved handler keeps the inbox of its old consumer.
            let recorded = self.subscriptions.current().map(|entry| &*entry.consumer);
            names.extend(recorded.chain([inbox]).filter(|name| {
                let copy = MessageCopy {
                    id,
                    consumer: Some(name),
                    subject,
                };
                *name != ALL_CONSUMERS && self.inboxes(copy).contains(&inbox)
            }));
        }
        names
    }

    /// Returns whether an inbox row with this `id` can belong to an earlier, cancelled message.
    pub(crate) fn is_republished(&self, id: Uuid) -> bool {
        self.by_id
            .get(&id)
            .and_then(MessageRows::republished)
            .is_some()
    }

    pub(crate) fn is_cancelled_by_application(&self, id: Uuid) -> bool {
        self.by_id
            .get(&id)
            .is_some_and(|rows| rows.is_cancelled_by(MARK, &[]))
    }

    pub(crate) fn is_replaying(&self, copy: MessageCopy<'_>) -> bool {
        self.letter(copy) == Some(LetterFact::Replaying)
    }

    fn letter(&self, copy: MessageCopy<'_>) -> Option<LetterFact> {
        self.letter_row(copy).map(|(letter, _)| *letter)
    }

    fn letter_row(&self, copy: MessageCopy<'_>) -> Option<&(LetterFact, Failures)> {
        of_consumer(&self.by_id.get(&copy.id)?.letters, copy.consumer)
            .min_by_key(|(letter, _)| *letter)
    }

    /// Returns the most reliable row of the attempt log.
    fn attempt(&self, copy: MessageCopy<'_>) -> Option<&AttemptRow> {
        of_consumer(&self.by_id.get(&copy.id)?.attempts, copy.consumer)
            .filter(|attempt| !self.is_of_predecessor(copy, attempt.log_id))
            .min_by_key(|attempt| attempt.fact)
    }

    /// A cancelled message keeps its row in the attempt log until its consumer drops the message. It can have a successor by then.
    fn is_of_predecessor(&self, copy: MessageCopy<'_>, log_id: Uuid) -> bool {
        let rows = self.by_id.get(&copy.id);
        let successor = rows.and_then(|rows| rows.successor_log_id(&self.inboxes(copy)));
        successor.is_some_and(|successor| successor != log_id)
    }

    /// Returns whether a discarded letter keeps the message for a restore.
    pub(crate) fn is_restorable(&self, copy: MessageCopy<'_>) -> bool {
        self.letter(copy) == Some(LetterFact::Discarded) && !self.is_republished(copy.id)
    }

    pub(super) fn is_cancellation_requested(&self, copy: MessageCopy<'_>) -> bool {
        let rows = self.by_id.get(&copy.id);
        rows.is_some_and(|rows| rows.is_cancelled_by(MARK, &self.inboxes(copy)))
    }

    /// Returns the failures of a copy that is in `state`, if its dead letter or the attempt log has some.
    pub(super) fn failures(&self, copy: MessageCopy<'_>, state: MessageState) -> Option<&Failures> {
        match state {
            MessageState::Dead => self.letter_row(copy).map(|(_, failures)| failures),
            _ if state.is_unfinished() => self.attempt(copy).map(|attempt| &attempt.failures),
            _ => None,
        }
    }

    /// Returns whether the checkpoint under this id of the attempt log belongs to the latest message with the id `id`.
    pub(super) fn owns_checkpoint(&self, id: Uuid, log_id: Uuid) -> bool {
        self.by_id
            .get(&id)
            .is_some_and(|rows| rows.further_log_ids().contains(&log_id))
    }

    pub(super) fn inboxes<'a>(&'a self, copy: MessageCopy<'a>) -> Vec<&'a str> {
        match (copy.consumer, copy.subject) {
            (None, _) => Vec::new(),
            (Some(consumer), Some(subject)) => vec![self.subscriptions.inbox(consumer, subject)],
            (Some(consumer), None) => self.subscriptions.inboxes_in_use(consumer),
        }
    }
}
