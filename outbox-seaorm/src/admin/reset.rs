//! Sets the position of a consumer at an operator's command: back, to rebuild a read model, or to that of the broker.

use std::time::{Duration, SystemTime};

use outbox_core::{
    broker::{
        Broker, ConsumerProgress, ConsumerSpec, History, PublishingBroker, ReadPosition,
        RecordedStart, Resume, StartAt, StreamPosition, SubscribingBroker,
    },
    internal::{Baseline, counted, rough},
    periods::Periods,
    store::{Component, Loss, QueueStore},
    subject::matches,
};
use tokio::time::sleep;
use uuid::Uuid;

use super::{action::ConsumerReset, error::AdminError, handle::Admin, plan::Plan};
use crate::{
    db::{
        clock::{moment, time_micros},
        dialect::sql,
    },
    dead_letter::resolve,
    inbox::prune,
    process::{loss, position},
    queue::{consumers, message::STREAM},
    service_record::subscriptions,
};

const READ: &str = "plan the reset of a consumer";
/// The inbox also forgets the messages that were handled this long before a reset's time, because the clocks differ.
const CLOCK_SKEW: Duration = Duration::from_secs(60);

/// A stream whose beginning is gone.
struct ShortenedStream {
    name: String,
    reaches_back_to: SystemTime,
}

/// The message from which a dead letter has come.
struct LetterOrigin {
    number: u64,
    subject: String,
    origin: StreamPosition,
    /// The stream of the database has a message with the origin's number.
    is_in_database: bool,
}

fn refused<T>(why: String) -> Result<T, AdminError> {
    Err(AdminError::Refused(why))
}

fn ago(time: SystemTime) -> String {
    rough(time.elapsed().unwrap_or_default())
}

impl Admin {
    /// Checks that the consumer can be reset, and says what the reset reads and repeats.
    pub(super) async fn plan_reset(
        &self,
        reset: &ConsumerReset,
        plan: &mut Plan,
    ) -> Result<(), AdminError> {
        let name = &reset.consumer;
        let (progress, shortened) = self.check_reset(reset).await?;
        plan.subject = Component::Consumer(name.clone()).to_string();
        for stream in &shortened {
            plan.warnings.push(format!(
                "Stream `{}` reaches back {}. Its earlier messages are gone.",
                stream.name,
                ago(stream.reaches_back_to)
            ));
        }
        if shortened.is_empty() {
            plan.warnings.push(format!(
                "Stream `{}` still has its first message.",
                progress.stream
            ));
        }
        let messages = match reset.since {
            Some(since) => format!("each message of the last {}", ago(since)),
            None => "each message that the stream has".to_owned(),
        };
        let description = self
            .latest_descriptions()
            .await?
            .remove(name)
            .unwrap_or_default();
        let handlers = Vec::from_iter(
            description
                .handlers
                .iter()
                .map(|handler| handler.name.as_str()),
        );
        plan.warnings.push(format!(
            "When you resume the consumer, its handlers (`{}`) run again for {messages}, except discarded and cancelled ones. \
             A dead message runs in its place, and its letter is deleted. The handlers' \
             writes and outside calls repeat, so remove their earlier results after the reset, and before you resume. Their \
             idempotency keys and the ids of their events are the same as before.",
            handlers.join("`, `")
        ));
        if reset.since.is_some() {
            plan.warnings.push("The stored versions of entities stay, so a handler that checks them skips these messages.".to_owned());
        }
        let edits = self.count_edits(name).await?;
        if edits > 0 {
            plan.warnings.push(format!(
                "Operators have edited {} of the consumer. The stream has the original payloads, which can fail again.",
                counted(edits, "dead letter")
            ));
        }
        Ok(())
    }

    pub(super) async fn reset(&self, reset: &ConsumerReset) -> Result<(), AdminError> {
        let name = &reset.consumer;
        self.until_pause_is_effective(name).await?;
        let (progress, _) = self.check_reset(reset).await?;
        let store = self.store();
        let since = reset.since.unwrap_or(SystemTime::UNIX_EPOCH);
        let subjects = progress.subjects.clone();
        // The position is changed first. If a later step fails, the consumer is still paused, and the reset can be repeated.
        if let Some(direct) = self.direct_to_change().await? {
            self.reset_in_broker(&*direct, progress, since).await?;
        }
        consumers::reset(
            store,
            name,
            matches!(self.broker, Broker::Database(_)).then_some(since),
        )
        .await?;
        for inbox in subscriptions::read(store).await?.inboxes_in_use(name) {
            let since = reset
                .since
                .map(|since| since.checked_sub(CLOCK_SKEW).unwrap_or(since));
            prune::forget_handled(store, inbox, since).await?;
        }
        prune::forget_attempts(store, name).await?;
        self.delete_reread_letters(name, &subjects, since).await
    }

    /// Deletes the dead letters whose messages the consumer reads again. Such a message runs in its place in the stream, and a
    /// replay would come out of its order. If it fails again, it gets a new letter.
    async fn delete_reread_letters(
        &self,
        name: &str,
        subjects: &[String],
        since: SystemTime,
    ) -> Result<(), AdminError> {
        let store = self.store();
        let tables = store.tables();
        let direct = self.direct().await?;
        let stored = store.micros("stored_at");
        let mut after = 0_u64;
        loop {
            let select = sql!(
                "SELECT number, subject, origin_stream, origin_seq, {stored} AS stored_micros, \
                 (SELECT COUNT(*) FROM {tables.stream_message} AS kept WHERE kept.seq = letter.origin_seq) AS in_database \
                 FROM {tables.dead_letter} AS letter WHERE consumer = ${store.service.qualify(name)} AND state = 'dead' \
                 AND number > ${after} ORDER BY number LIMIT 500"
            );
            let page = store.fetch(READ, store.statement(select), |row| {
                Ok(LetterOrigin {
                    number: row.get("number")?,
                    subject: row.get("subject")?,
                    origin: row.origin()?,
                    is_in_database: row.get::<i64>("in_database")? > 0,
                })
            });
            let page = page.await?;
            let Some(last) = page.last() else {
                return Ok(());
            };
            after = last.number;
            for LetterOrigin {
                number,
                subject,
                origin,
                is_in_database,
            } in page
            {
                let is_wanted = origin.stored_at >= since
                    && subjects.iter().any(|filter| matches(filter, &subject));
                let is_read_again = match &direct {
                    _ if !is_wanted => false,
                    Some(direct) => {
                        origin.stream != STREAM
                            && direct
                                .read(&origin)
                                .await
                                .is_ok_and(|found| found.is_some())
                    }
                    None => origin.stream == STREAM && is_in_database,
                };
                if is_read_again {
                    resolve::delete_twin(store, name, number).await?;
                }
            }
        }
    }

    /// Records the new positions, and replaces the consumer's durables.
    async fn reset_in_broker(
        &self,
        broker: &dyn SubscribingBroker,
        progress: ConsumerProgress,
        since: SystemTime,
    ) -> Result<(), AdminError> {
        let ConsumerProgress {
            name,
            subjects,
            positions,
            ..
        } = progress;
        let rewind = Some(Uuid::new_v4());
        let at_since = |position| ReadPosition {
            resume: Resume::Since(time_micros(since)),
            ..position
        };
        let positions = Vec::from_iter(positions.into_iter().map(at_since));
        self.save_positions(&name, &positions, rewind).await?;
        let description = self
            .latest_descriptions()
            .await?
            .remove(&name)
            .unwrap_or_default();
        let spec = ConsumerSpec {
            name,
            subjects,
            ack_wait: description.ack_wait,
            start: StartAt::Now,
            order: None,
            history: History::Empty,
            recorded: RecordedStart {
                positions,
                rewind,
                ..RecordedStart::default()
            },
            limits: Default::default(),
            keys: Default::default(),
            sagas: Default::default(),
        };
        drop(broker.subscribe(&spec).await?);
        // Messages that were gone before the reset are no loss of the new durables.
        if let Some(progress) = broker.progress(&spec.name, &spec.subjects).await? {
            let positions = Vec::from_iter(progress.positions.into_iter().map(at_since));
            self.save_positions(&spec.name, &positions, rewind).await?;
        }
        Ok(())
    }

    /// Records the broker's positions as those of this database, which has taken the consumers over.
    pub(super) async fn adopt_positions(
        &self,
        broker: &dyn SubscribingBroker,
    ) -> Result<(), AdminError> {
        for consumer in broker.consumers().await? {
            // A restored database has its own positions.
            let row = loss::row(self.store(), &consumer.name).await?;
            if Baseline::of(row.as_ref()).position().streams.is_empty() {
                self.save_positions(&consumer.name, &consumer.positions, None)
                    .await?;
            }
        }
        Ok(())
    }

    async fn save_positions(
        &self,
        consumer: &str,
        positions: &[ReadPosition],
        rewind: Option<Uuid>,
    ) -> Result<(), AdminError> {
        let store = self.store();
        loop {
            let old = loss::row(store, consumer).await?;
            let server = position::server(store).await?;
            let new = Loss {
                consumer: consumer.to_owned(),
                checkpoint: Baseline::of(old.as_ref())
                    .without_observation()
                    .with_position(positions.to_vec(), rewind, &server),
                server: Some(server.clone()),
                ..Loss::default()
            };
            if position::save(store, old.as_ref(), &new, &server, None).await? {
                return Ok(());
            }
        }
    }

    /// Returns the consumer's progress, and those of its streams that have lost their beginning. Fails if the reset would
    /// give a wrong result.
    async fn check_reset(
        &self,
        reset: &ConsumerReset,
    ) -> Result<(ConsumerProgress, Vec<ShortenedStream>), AdminError> {
        let name = &reset.consumer;
        self.check_consumer(name).await?;
        self.check_broker().await?;
        self.check_resettable(name).await?;
        self.paused_at(name).await?;
        let all = self.store().consumers(&self.broker).await?.into_iter();
        let progress = all
            .into_iter()
            .find(|progress| progress.name == *name)
            .unwrap_or_default();
        if matches!(self.broker, Broker::Direct(_)) && progress.positions.is_empty() {
            return refused(format!(
                "consumer `{name}` has no durable in NATS: let it run once, and pause it again"
            ));
        }
        if progress.windows.iter().any(|window| window.deletes_handled) {
            return refused(format!(
                "a stream of consumer `{name}` deletes each acknowledged message, so nothing can be read again"
            ));
        }
        let shortened = self.shortened_streams(&progress).await?;
        let since = reset.since.unwrap_or(SystemTime::UNIX_EPOCH);
        if since > SystemTime::now() {
            return refused("the time of a reset must be in the past".to_owned());
        }
        if let Some(stream) = shortened
            .iter()
            .find(|stream| stream.reaches_back_to > since)
            .filter(|_| !reset.allow_gap)
        {
            return refused(format!(
                "stream `{}` reaches back only {}, so the consumer would not get the earlier messages again. Keep its tables. \
                 Repeat only later messages with `--since`, or accept the gap with `--allow-gap`",
                stream.name,
                ago(stream.reaches_back_to)
            ));
        }
        let first_read = shortened
            .iter()
            .map(|stream| stream.reaches_back_to)
            .fold(since, SystemTime::max);
        // The two ages are measured one after the other, so the stream's first message can look a little older.
        let is_skipped = |oldest: &Duration| {
            *oldest > first_read.elapsed().unwrap_or_default() + Duration::from_secs(1)
        };
        if let Some(oldest) = progress.oldest.filter(is_skipped) {
            return refused(format!(
                "consumer `{name}` has not handled a message that is {} old, and the reset would skip it. Choose an earlier \
                 time, or let the consumer handle that message first",
                rough(oldest)
            ));
        }
        Ok((progress, shortened))
    }

    async fn check_resettable(&self, name: &str) -> Result<(), AdminError> {
        const INSTEAD: &str = "Build a second generation instead: add a consumer with another name and `.start_at(StartAt::Beginning)`";
        let processes = self.own_processes().await?;
        if matches!(self.broker, Broker::Source(_)) || self.unseen_broker(&processes).is_some() {
            return refused(format!(
                "only consumers on JetStream and on the broker in the database can be reset. {INSTEAD}"
            ));
        }
        let Some(description) = self.latest_descriptions().await?.remove(name) else {
            return refused(format!(
                "consumer `{name}` has no position in {}",
                self.broker.describe()
            ));
        };
        if let Some(handler) = description
            .handlers
            .iter()
            .find(|handler| handler.saga.is_some() || handler.replies)
        {
            return refused(format!(
                "handler `{}` takes a saga or answers requests, and must see each message once. Move the handlers of the read \
                 model to another consumer, and reset that one",
                handler.name
            ));
        }
        let recorded = subscriptions::read(self.store()).await?;
        let inboxes = recorded.inboxes_in_use(name);
        match recorded
            .current()
            .find(|other| other.consumer != name && inboxes.contains(&&*other.inbox))
        {
            Some(other) => refused(format!(
                "since a move, consumer `{name}` shares an inbox with `{}`. {INSTEAD}",
                other.consumer
            )),
            None => Ok(()),
        }
    }

    async fn paused_at(&self, name: &str) -> Result<SystemTime, AdminError> {
        let subject = Component::Consumer(name.to_owned()).to_string();
        match self
            .store()
            .pause_entries()
            .await?
            .iter()
            .find(|pause| pause.subject == subject)
        {
            Some(pause) => Ok(pause.at),
            None => refused(format!(
                "consumer `{name}` is not paused: run `outbox pause {name}` first"
            )),
        }
    }

    /// Waits until each process has noticed the pause. Fails while a handler still runs.
    async fn until_pause_is_effective(&self, name: &str) -> Result<(), AdminError> {
        let periods = Periods::current();
        let is_live = |process: &outbox_core::store::Process| {
            process.is_live() && process.consumer(name).is_some()
        };
        if self.own_processes().await?.iter().any(is_live) {
            let paused_for = self.paused_at(name).await?.elapsed().unwrap_or_default();
            sleep(
                (periods.operator_requests * 2 + periods.early_heartbeat)
                    .saturating_sub(paused_for),
            )
            .await;
        }
        let processes = self.own_processes().await?;
        let mut running = processes
            .iter()
            .filter(|process| is_live(process))
            .flat_map(|process| &process.status.running);
        if running.any(|message| message.consumer == name) {
            return refused(format!(
                "a handler of consumer `{name}` still runs: repeat the command when it has ended"
            ));
        }
        Ok(())
    }

    async fn shortened_streams(
        &self,
        progress: &ConsumerProgress,
    ) -> Result<Vec<ShortenedStream>, AdminError> {
        if !matches!(self.broker, Broker::Database(_)) {
            let shortened = progress.positions.iter().filter_map(|position| {
                Some(ShortenedStream {
                    name: position.window.stream.clone(),
                    reaches_back_to: moment(position.activity.first_kept?),
                })
            });
            return Ok(shortened.collect());
        }
        let store = self.store();
        let tables = store.tables();
        let stored = store.micros("stored_at");
        let select = sql!(
            "SELECT (SELECT {stored} FROM {tables.stream_message} WHERE seq > counter.pruned_seq ORDER BY seq LIMIT 1) AS first_kept \
             FROM {tables.stream} AS counter WHERE pruned_seq > 0"
        );
        let shortened = store.fetch(READ, store.statement(select), |row| {
            Ok(ShortenedStream {
                name: STREAM.to_owned(),
                reaches_back_to: row
                    .get::<Option<SystemTime>>("first_kept")?
                    .unwrap_or_else(SystemTime::now),
            })
        });
        Ok(shortened.await?)
    }

    /// Counts the consumer's dead letters that the audit log has as edited.
    async fn count_edits(&self, name: &str) -> Result<u64, AdminError> {
        let store = self.store();
        let tables = store.tables();
        let is_own = store.service.owns("edit.service");
        let select = sql!(
            "SELECT COUNT(DISTINCT message.reference) AS count FROM {tables.audit_log} AS edit \
             JOIN {tables.audit_message} AS message ON message.entry = edit.id \
             WHERE {is_own} AND edit.action = 'edit' AND message.consumer IN (${name}, ${store.service.qualify(name)})"
        );
        let count = store.fetch_one(READ, store.statement(select), |row| row.get("count"));
        Ok(count.await?.unwrap_or_default())
    }
}
