//! Describes the durable that a consumer needs, and creates or corrects that durable on the server.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use outbox_core::{
    broker::{BrokerError, BrokerErrorKind, History, Instance, Resume, StartAt},
    subject::{covers, overlaps, union},
};
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::{
    added::AddedFilters,
    backfill_state::{BackfillState, OlderMessages},
    disjoint::disjoint,
    old_filters::for_old_server,
    position::DurablePosition,
    recorded::{self, RecordedDurable},
    settings::{
        filters, is_provisioned, mark, mark_provisioned, record_subjects, recorded_subjects,
        subscribe, subscribed,
    },
    start::Start,
    twin,
};
use crate::{
    api::{
        Api, ApiError, ConsumerAction, ConsumerInfo, JsonSettings, StreamInfo, code, server_time,
    },
    scope::{MissingOwner, NatsScope, Ownership},
    stream::spec::nanos,
    topology::{
        Topology,
        diff::{self, Difference, differences},
    },
};

/// The time after which the server deletes a stand-in. That is a temporary consumer, which keeps a stream from dropping
/// messages while a durable is replaced: see [`Durable::delete_replaced`].
const STAND_IN_EXPIRY: Duration = Duration::from_secs(60);

/// The description of the durable that a subscription needs.
#[derive(Debug, Clone)]
pub(crate) struct Durable {
    pub(crate) stream: String,
    /// The durable's name on the server. It contains the namespace, the service and the consumer's name.
    pub(crate) name: String,
    /// The name of the consumer in the application.
    pub(crate) consumer: String,
    pub(crate) scope: NatsScope,
    /// The consumer's subjects in all streams, for the durable's metadata. The list is empty if they are not recorded.
    pub(crate) all_subjects: Vec<String>,
    /// The filters that match the consumer's events, as this stream stores them.
    pub(crate) filters: Vec<String>,
    /// `true` if certain pairs of filters are replaced by filters that match more subjects. Servers before 2.13 would
    /// skip messages with such pairs: see [`for_old_server`].
    pub(crate) widens: bool,
    /// `true` if the durable gets the mark of `outbox provision`: see [`is_provisioned`].
    pub(crate) is_provisioned: bool,
    pub(crate) ack_wait: Duration,
    pub(crate) start: StartAt,
    /// The runtime that owns the durable, for a consumer on every instance. The server deletes such a durable after an
    /// ack wait without a pull or a heartbeat.
    pub(crate) instance: Option<Instance>,
    /// If the durable has to be created, it delivers the messages that were stored since this time. For example, its
    /// subjects have moved to this stream at that time.
    pub(crate) since: Option<OffsetDateTime>,
    pub(crate) recorded: Arc<RecordedDurable>,
}

/// The result of [`Durable::remove_extra_filters`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FilterRemoval {
    /// The durable has only needed filters now.
    Done,
    /// Nothing was changed, because no filter would be left, and a durable without filters receives all subjects.
    NoFilterLeft,
}

/// The result of deleting a durable that has to be replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DurableDeletion {
    Deleted,
    /// Nothing was deleted, because another process may have replaced the durable already.
    Skipped,
}

impl fmt::Display for Durable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "consumer `{}` of stream `{}`", self.name, self.stream)
    }
}

impl Durable {
    /// Returns the settings without which a durable would lose messages, or would not work at all.
    fn essential() -> JsonSettings {
        let mut settings = JsonSettings::new();
        settings.insert("ack_policy".to_owned(), json!("explicit"));
        settings.insert("max_deliver".to_owned(), json!(-1));
        settings.insert("backoff".to_owned(), json!([]));
        settings.insert("inactive_threshold".to_owned(), json!(0));
        settings.insert("headers_only".to_owned(), json!(false));
        settings.insert("priority_policy".to_owned(), Value::Null);
        settings
    }

    /// Returns the settings that the durable on the server must have, except the filters.
    fn required(&self) -> JsonSettings {
        let mut settings = Self::essential();
        settings.insert("ack_wait".to_owned(), nanos(self.ack_wait));
        if self.instance.is_some() {
            settings.insert("inactive_threshold".to_owned(), nanos(self.ack_wait));
        }
        settings
    }

    /// Returns the settings of a new durable. The server replaces missing or zero values by the stream's
    /// `consumer_limits`.
    fn for_creation(&self, start: Start) -> JsonSettings {
        let mut settings = self.required();
        // Some server versions refuse a setting whose value is null.
        settings.retain(|_, value| !value.is_null());
        start.write(&mut settings);
        settings.insert("name".to_owned(), json!(self.name));
        settings.insert("durable_name".to_owned(), json!(self.name));
        // The number of unacknowledged messages has no limit. Messages that wait for a retry are unacknowledged, so
        // they could use up a limit, and the server would then deliver no other message.
        settings.insert("max_ack_pending".to_owned(), json!(-1));
        settings.insert("replay_policy".to_owned(), json!("instant"));
        subscribe(&mut settings, &self.filters, &self.on_server(&self.filters));
        self.stamp(&mut settings);
        settings
    }

    /// Returns the filters that the server needs in order to deliver all messages of `filters`.
    fn on_server(&self, filters: &[String]) -> Vec<String> {
        if self.widens {
            for_old_server(filters)
        } else {
            disjoint(filters)
        }
    }

    fn stamp(&self, settings: &mut JsonSettings) {
        // outbox's tools for operators list only durables that have the mark. A consumer on every instance has a
        // temporary durable per runtime, which should not be listed.
        if self.instance.is_none() {
            mark(settings);
        }
        if self.is_provisioned {
            mark_provisioned(settings);
        }
        record_subjects(settings, &self.all_subjects);
        self.scope.stamp(settings, Some(&self.consumer));
    }

    /// Fails if the durable on the server belongs to another owner.
    pub(crate) fn check_owner(
        &self,
        info: &ConsumerInfo,
        missing_owner: MissingOwner,
    ) -> Result<Ownership, BrokerError> {
        self.scope
            .check(self, &info.config, Some(&self.consumer), missing_owner)
    }

    /// Fails if the server has a durable of this name that cannot be used.
    pub(crate) async fn check_existing(&self, api: &Api) -> Result<(), BrokerError> {
        let Ok(info) = api.consumer(&self.stream, &self.name).await else {
            return Ok(());
        };
        self.check_owner(&info, MissingOwner::Accept)?;
        self.check_immutable_settings(&info.config)
    }

    /// Returns a filter that the code needs and the durable on the server lacks.
    pub(crate) fn missing_filter(&self, info: &ConsumerInfo) -> Option<&String> {
        let actual = subscribed(&info.config);
        let mut desired = self.filters.iter();
        desired.find(|filter| !actual.iter().any(|other| covers(other, filter)))
    }

    /// Reads the durable from the server, and checks its owner.
    pub(crate) async fn info(&self, api: &Api) -> Result<ConsumerInfo, BrokerError> {
        let info = api
            .consumer(&self.stream, &self.name)
            .await
            .map_err(|error| self.api_error(&error, "read the settings of"))?;
        self.check_owner(&info, MissingOwner::Accept)?;
        Ok(info)
    }

    pub(crate) async fn update(
        &self,
        api: &Api,
        settings: &JsonSettings,
    ) -> Result<ConsumerInfo, BrokerError> {
        let updated = api
            .put_consumer(&self.stream, &self.name, settings, ConsumerAction::Update)
            .await;
        updated.map_err(|error| self.api_error(&error, "change"))
    }

    /// Writes the filters `new` into `settings`. If the older messages of an added filter have to be read, that
    /// backfill is recorded there too. `old` has the durable's previous settings. One update stores filters and
    /// backfill, so a crash cannot separate them.
    fn set_filters(
        &self,
        settings: &mut JsonSettings,
        old: &JsonSettings,
        new: &[String],
        moved: &BTreeMap<String, u64>,
    ) {
        BackfillState::read(old)
            .with_filters(&subscribed(old), new, self.older_messages(), moved)
            .write(settings);
        subscribe(settings, new, &self.on_server(new));
    }

    /// Records in `settings` which of its filters the durable with the settings `old` has lacked, and gets no older messages for.
    fn note_added(
        &self,
        settings: &mut JsonSettings,
        old: &JsonSettings,
        stream: Option<&StreamInfo>,
    ) {
        let skips = |filter: &str| {
            self.older_messages() == OlderMessages::Skip && !self.recorded.is_moved(filter)
        };
        let mut added = AddedFilters::read(old);
        added.change(
            &subscribed(old),
            &subscribed(settings),
            stream.map(|stream| server_time(&stream.ts)),
            skips,
        );
        added.write(settings);
    }

    fn older_messages(&self) -> OlderMessages {
        // `since` is set if a subject has moved to this stream. The consumer already handled that subject, so it needs
        // the older messages even with `StartAt::Now`.
        if self.start == StartAt::Beginning || self.since.is_some() {
            OlderMessages::Backfill
        } else {
            OlderMessages::Skip
        }
    }

    /// Removes the filters that the code does not need, and narrows the filters that are too wide.
    pub(crate) async fn remove_extra_filters(
        &self,
        api: &Api,
        info: &ConsumerInfo,
    ) -> Result<FilterRemoval, BrokerError> {
        let actual = subscribed(&info.config);
        let shared = self.filters.iter().flat_map(|own| {
            if actual.iter().any(|filter| covers(filter, own)) {
                return vec![own];
            }
            actual
                .iter()
                .filter(|filter| overlaps(own, filter))
                .collect()
        });
        let needed = union(shared.map(String::as_str));
        if needed.is_empty() {
            return Ok(FilterRemoval::NoFilterLeft);
        }
        let removed: Vec<&str> = actual
            .iter()
            .filter(|filter| !needed.contains(filter))
            .map(String::as_str)
            .collect();
        if !removed.is_empty() {
            let mut settings = info.config.clone();
            self.set_filters(&mut settings, &info.config, &needed, &BTreeMap::new());
            self.note_added(&mut settings, &info.config, None);
            self.update(api, &settings).await?;
            tracing::info!("{self} is unsubscribed from `{}`", removed.join("`, `"));
        }
        Ok(FilterRemoval::Done)
    }

    /// Gives the durable the filters of the code, and no others.
    pub(crate) async fn replace_filters(
        &self,
        api: &Api,
        info: &ConsumerInfo,
    ) -> Result<(), BrokerError> {
        let mut settings = info.config.clone();
        self.set_filters(&mut settings, &info.config, &self.filters, &BTreeMap::new());
        self.update(api, &settings).await.map(drop)
    }

    /// Makes sure that the durable exists with the right settings. Replaces a durable that is ahead of its stream or of
    /// its database.
    pub(crate) async fn ensure(
        &self,
        api: &Api,
        topology: Topology,
        position: &DurablePosition,
        history: History,
    ) -> Result<ConsumerInfo, BrokerError> {
        let Self { stream, name, .. } = self;
        let stream_info = self.stream_info(api).await?;
        let stream_info = stream_info.as_ref();
        // Another process can create or replace the durable between two requests, so there are several attempts.
        for _ in 0..3 {
            let settings = match api.consumer(stream, name).await {
                Ok(info) => {
                    self.check_owner(&info, MissingOwner::under(topology))?;
                    let (start, complete) =
                        match self.start_if_rewound(api, stream_info, &info).await? {
                            Some(start) => (start, self.recorded.settings()),
                            None => match self.start_if_ahead(api, position, history, &info).await?
                            {
                                Some(start) => (start, None),
                                None => {
                                    return self
                                        .reuse(api, topology, stream_info, position, info)
                                        .await;
                                }
                            },
                        };
                    let complete = complete.unwrap_or_else(|| info.config.clone());
                    let moved = self
                        .recorded
                        .moved_after(api, stream_info, Some(&complete))
                        .await?;
                    if self.delete_replaced(api, stream_info, &info, start).await?
                        == DurableDeletion::Skipped
                    {
                        continue;
                    }
                    let settings =
                        self.for_replacement(start, Some(&complete), Some(&info.config), &moved);
                    let read_before = info
                        .delivered
                        .stream_seq
                        .max(recorded::read_before(&info.config));
                    self.as_successor(settings, Some(&info.config), stream_info, read_before)
                }
                Err(error) if error.is(code::CONSUMER_NOT_FOUND) => {
                    self.check_creatable(topology, stream_info)?;

                    Box::pin(self.for_missing(api, stream_info, position, history)).await?
                }
                Err(error) => {
                    return Err(error.while_doing(format_args!(
                        "read the settings of consumer `{name}` of stream `{stream}`"
                    )));
                }
            };
            match api
                .put_consumer(stream, name, &settings, ConsumerAction::Create)
                .await
            {
                Ok(info) => {
                    tracing::info!(
                        "created consumer `{name}` of stream `{stream}` for {}",
                        self.filters.join(", ")
                    );
                    self.check_never_expires(stream_info, &info)?;
                    position.created(stream_info, &info);
                    return Ok(info);
                }
                Err(error)
                    if error.is(code::CONSUMER_EXISTS) || error.is(code::CONSUMER_NAME_EXISTS) => {}
                Err(error) => return Err(self.api_error(&error, "create")),
            }
        }
        Err(BrokerError::new(
            BrokerErrorKind::Unavailable,
            format!(
                "consumer `{name}` of stream `{stream}` is being created and deleted by another program at the same time"
            ),
        ))
    }

    /// Keeps an existing durable, and corrects its settings unless `topology` is [`Topology::Verify`].
    async fn reuse(
        &self,
        api: &Api,
        topology: Topology,
        stream_info: Option<&StreamInfo>,
        position: &DurablePosition,
        found: ConsumerInfo,
    ) -> Result<ConsumerInfo, BrokerError> {
        // A stream can force an `inactive_threshold` on its consumers, after which the server deletes an idle durable.
        // An update of the durable cannot remove that setting, so the error is reported before the update.
        if inactivity_limit(stream_info).is_some() {
            self.check_never_expires(stream_info, &found)?;
        }
        let corrected = self.reconcile(api, topology, stream_info, found).await?;
        self.check_never_expires(stream_info, &corrected)?;
        let info = self.skip_empty_backfill(api, topology, corrected).await;
        position.opened(stream_info, &info);
        Ok(info)
    }

    /// Takes the filters and the ack wait from the settings of the `running` build, which would make dead letters of other subjects.
    pub(crate) fn keep_delivery_of(&mut self, running: &JsonSettings) {
        self.filters = subscribed(running);
        let subjects = recorded_subjects(running).unwrap_or_default();
        self.all_subjects = subjects.into_iter().map(str::to_owned).collect();
        let ack_wait = running.get("ack_wait").and_then(Value::as_u64);
        self.ack_wait = ack_wait.map_or(self.ack_wait, Duration::from_nanos);
    }

    /// Fails if [`Topology::Verify`] forbids creating a durable without a recorded position, or if the stream's settings would make the server
    /// delete the durable when it is idle.
    fn check_creatable(
        &self,
        topology: Topology,
        stream_info: Option<&StreamInfo>,
    ) -> Result<(), BrokerError> {
        let Self { stream, name, .. } = self;
        if topology == Topology::Verify
            && self.recorded.position.is_none()
            && !self.recorded.has_moves()
        {
            return Err(configuration(format!(
                "consumer `{name}` of stream `{stream}` does not exist; create it with `outbox provision`, or let the \
                 application do so with `Topology::Ensure`"
            )));
        }
        if inactivity_limit(stream_info).is_some() && self.instance.is_none() {
            return Err(self.expiry_error(stream_info, None));
        }
        Ok(())
    }

    /// Returns the settings of a durable that the server lacks.
    async fn for_missing(
        &self,
        api: &Api,
        stream_info: Option<&StreamInfo>,
        position: &DurablePosition,
        history: History,
    ) -> Result<JsonSettings, BrokerError> {
        if self.instance.is_none() {
            twin::check_name(api, &self.stream, &self.name).await?;
        }
        let latest = position.settings().or_else(|| self.recorded.settings());
        let complete = self.recorded.settings().or_else(|| latest.clone());
        let mut moved = self
            .recorded
            .moved_after(api, stream_info, complete.as_ref())
            .await?;
        let end = stream_info.map_or(0, |stream| stream.state.last_seq);
        let settings =
            if complete.is_none() && !moved.is_empty() && !Self::is_work_queue(stream_info) {
                // If all filters come from one position, the durable starts there. Otherwise each filter needs a backfill.
                let starts = BTreeSet::from_iter(
                    self.filters.iter().map(|filter| moved.get(filter).copied()),
                );
                if let [Some(after)] = Vec::from_iter(starts).as_slice() {
                    self.for_creation(Start::Sequence(after + 1))
                } else {
                    let mut settings = self.for_creation(Start::Sequence(end + 1));
                    let new = subscribed(&settings);
                    BackfillState::default()
                        .with_filters(
                            &[],
                            &new,
                            self.older_messages(),
                            &std::mem::take(&mut moved),
                        )
                        .write(&mut settings);
                    settings
                }
            } else {
                let start = self
                    .start_of_missing(api, stream_info, position, history)
                    .await?;
                self.for_replacement(start, complete.as_ref(), latest.as_ref(), &moved)
            };
        let has_read = self
            .recorded
            .position
            .as_ref()
            .is_some_and(|position| matches!(position.resume, Resume::After(_)));
        Ok(self.as_successor(
            settings,
            latest.as_ref(),
            stream_info,
            if has_read { end } else { 0 },
        ))
    }

    /// Adds what a new durable must know of the one with the settings `old`, which can have read up to `read_before`.
    fn as_successor(
        &self,
        mut settings: JsonSettings,
        old: Option<&JsonSettings>,
        stream: Option<&StreamInfo>,
        read_before: u64,
    ) -> JsonSettings {
        if let Some(old) = old.filter(|_| !self.recorded.is_reset()) {
            self.note_added(&mut settings, old, stream);
        }
        recorded::stamp(&mut settings, self.recorded.rewind, read_before);
        settings
    }

    /// Returns the settings of a durable that replaces another one. `complete` has the other durable's settings at the time
    /// of `start`, and `latest` has its last ones.
    fn for_replacement(
        &self,
        start: Start,
        complete: Option<&JsonSettings>,
        latest: Option<&JsonSettings>,
        moved: &BTreeMap<String, u64>,
    ) -> JsonSettings {
        let mut settings = self.for_creation(start);
        // An operator can have provisioned the durable, and another build can need its other filters.
        for field in [
            "description",
            "num_replicas",
            "mem_storage",
            "max_waiting",
            "sample_freq",
        ] {
            settings.extend(
                latest
                    .and_then(|latest| latest.get(field))
                    .map(|value| (field.to_owned(), value.clone())),
            );
        }
        let of_others = latest.map(subscribed).unwrap_or_default();
        let new = union(self.filters.iter().chain(&of_others).map(String::as_str));
        subscribe(&mut settings, &new, &self.on_server(&new));
        // The old durable can have an unfinished backfill of older messages. The new durable starts after these
        // messages, and would never deliver them. So the backfill is copied to the new durable, and starts again.
        if let Some(mut old) = complete.cloned()
            && start != Start::All
        {
            BackfillState::read(&old).restarted().write(&mut old);
            self.set_filters(&mut settings, &old, &new, moved);
        }
        settings
    }

    /// Reads the settings and the state of the durable's stream. Returns `None` without the permission to read them.
    async fn stream_info(&self, api: &Api) -> Result<Option<StreamInfo>, BrokerError> {
        match api.stream(&self.stream).await {
            Ok(info) => Ok(Some(info)),
            Err(error) if error.is_denied() => Ok(None),
            Err(error) => Err(error.while_doing(format_args!(
                "read the settings of stream `{}`",
                self.stream
            ))),
        }
    }

    /// Deletes a durable that is ahead of its stream or of its database, so that the caller can create it again at `start`.
    async fn delete_replaced(
        &self,
        api: &Api,
        stream_info: Option<&StreamInfo>,
        info: &ConsumerInfo,
        start: Start,
    ) -> Result<DurableDeletion, BrokerError> {
        let Self { stream, name, .. } = self;
        let present = api.consumer(stream, name).await;
        if !present.is_ok_and(|present| present.created == info.created) {
            return Ok(DurableDeletion::Skipped);
        }
        tracing::warn!(
            "{self} is at message {}, and is created again. It starts {start}, and the inbox drops the messages that were handled",
            info.delivered.stream_seq
        );
        // A stream with interest retention drops messages that no consumer waits for. Until the durable is created
        // again, a temporary consumer with the same filters, the stand-in, makes the stream keep them.
        let interest = stream_info.and_then(|stream_info| stream_info.config.get("retention"))
            == Some(&json!("interest"));
        let stand_in = format!("{name}-stand-in");
        if interest {
            let mut settings = self.for_creation(Start::All);
            settings.remove("durable_name");
            settings.remove("metadata");
            settings.insert("name".to_owned(), json!(stand_in));
            settings.insert("inactive_threshold".to_owned(), nanos(STAND_IN_EXPIRY));
            api.put_consumer(stream, &stand_in, &settings, ConsumerAction::CreateOrUpdate)
                .await
                .map_err(|error| self.api_error(&error, "create a stand-in for"))?;
        }
        api.delete_consumer(stream, name)
            .await
            .map_err(|error| self.api_error(&error, "delete"))?;
        Ok(DurableDeletion::Deleted)
    }

    /// Refuses a durable that the server deletes when no process pulls from it for a while.
    fn check_never_expires(
        &self,
        stream_info: Option<&StreamInfo>,
        info: &ConsumerInfo,
    ) -> Result<(), BrokerError> {
        match info.config.get("inactive_threshold") {
            Some(threshold)
                if threshold.as_i64().unwrap_or_default() > 0 && self.instance.is_none() =>
            {
                Err(self.expiry_error(stream_info, Some(threshold)))
            }
            _ => Ok(()),
        }
    }

    fn expiry_error(
        &self,
        stream_info: Option<&StreamInfo>,
        threshold: Option<&Value>,
    ) -> BrokerError {
        let Self { stream, name, .. } = self;
        let limit = inactivity_limit(stream_info);
        let why = if limit.is_some() {
            format!(
                "the `consumer_limits` of stream `{stream}` say so; remove `inactive_threshold` from them"
            )
        } else {
            "set its `inactive_threshold` to 0".to_owned()
        };
        let threshold = threshold.or(limit).unwrap_or(&Value::Null);
        configuration(format!(
            "consumer `{name}` of stream `{stream}` would be deleted, and its position lost, whenever no process reads \
             it for {}: {why}",
            diff::DisplayedSetting {
                field: "inactive_threshold",
                value: threshold
            }
        ))
    }

    /// Compares an existing durable with the code. Corrects the differences, or reports them with [`Topology::Verify`].
    async fn reconcile(
        &self,
        api: &Api,
        topology: Topology,
        stream_info: Option<&StreamInfo>,
        info: ConsumerInfo,
    ) -> Result<ConsumerInfo, BrokerError> {
        let Self { stream, name, .. } = self;
        let mut actual = info.config.clone();
        self.check_immutable_settings(&actual)?;
        // The server can report a single filter in `filter_subject`. The comparison uses only `filter_subjects`.
        let present = filters(&actual);
        actual.insert("filter_subjects".to_owned(), json!(present));
        let subscribed = subscribed(&info.config);

        let lacks = |filter: &&String| !subscribed.iter().any(|other| covers(other, filter));
        let lacking = Vec::from_iter(self.filters.iter().filter(lacks));
        // Only the start can record the position of a move, so no operator can have added its filters.
        let adds =
            !lacking.is_empty() && lacking.iter().all(|filter| self.recorded.is_moved(filter));
        let topology = if adds { Topology::Ensure } else { topology };
        let wanted = self.wanted_filters(&subscribed);
        let mut desired = self.required();
        // Exact and widened filters deliver the same events. The caller refuses exact ones with which the server skips messages.
        let is_kept = topology == Topology::Verify && lacking.is_empty();
        desired.insert(
            "filter_subjects".to_owned(),
            json!(if is_kept {
                present
            } else {
                self.on_server(&wanted)
            }),
        );
        let found = differences(&actual, &desired);
        self.warn_of_ack_limit(&actual);
        let unrecorded = self.check_owner(&info, MissingOwner::Accept)? == Ownership::Unrecorded;
        let has_other_subjects = !self.all_subjects.is_empty()
            && recorded_subjects(&actual).is_none_or(|recorded| recorded != self.all_subjects);
        let is_outdated = topology != Topology::Verify
            && (has_other_subjects || self.missing_filter(&info).is_some());
        let lacks_mark = self.is_provisioned && !is_provisioned(&actual);
        if found.is_empty() && !unrecorded && !is_outdated && !lacks_mark {
            return Ok(info);
        }
        if topology == Topology::Verify {
            return Err(configuration(format!(
                "consumer `{name}` of stream `{stream}` differs: {}. `outbox provision` corrects it",
                diff::list(&found)
            )));
        }
        if !found.is_empty() {
            tracing::warn!(
                "consumer `{name}` of stream `{stream}` differs and is changed: {}",
                diff::list(&found)
            );
        }
        let moved = self
            .recorded
            .moved_after(api, stream_info, Some(&info.config))
            .await?;
        let mut settings = actual;
        if unrecorded {
            tracing::info!("{self} records no owner, and is assigned to this installation");
            self.stamp(&mut settings);
        }
        if lacks_mark {
            mark_provisioned(&mut settings);
        }
        record_subjects(&mut settings, &self.all_subjects);
        self.set_filters(&mut settings, &info.config, &wanted, &moved);
        self.note_added(&mut settings, &info.config, stream_info);
        for Difference { field, desired, .. } in found {
            if field == "priority_policy" {
                settings.remove("priority_groups");
                settings.remove("priority_timeout");
            }
            settings.insert(field, desired);
        }
        self.update(api, &settings).await
    }

    fn warn_of_ack_limit(&self, settings: &JsonSettings) {
        let Self { stream, name, .. } = self;
        let limit = settings
            .get("max_ack_pending")
            .and_then(Value::as_i64)
            .unwrap_or(-1);
        if limit > 0 {
            tracing::warn!(
                "consumer `{name}` of stream `{stream}` has `max_ack_pending` {limit}: messages that wait for a retry \
                 count against it and may stop the others"
            );
        }
    }

    /// Returns the filters that the durable should have. The existing filters `actual` are kept. During a deploy,
    /// another version of the service may have handlers for them.
    fn wanted_filters(&self, actual: &[String]) -> Vec<String> {
        let desired = union(self.filters.iter().map(String::as_str));
        let extra = actual
            .iter()
            .filter(|filter| !desired.iter().any(|own| covers(own, filter)))
            .map(String::as_str)
            .collect::<Vec<_>>();
        if !extra.is_empty() {
            tracing::info!(
                "{self} also receives `{}`, for which this build has no handler. That is normal during a deploy",
                extra.join("`, `")
            );
        }
        union(desired.iter().chain(actual).map(String::as_str))
    }

    /// Fails if the durable differs from the code in a setting that the server cannot change.
    fn check_immutable_settings(&self, actual: &JsonSettings) -> Result<(), BrokerError> {
        let Self { stream, name, .. } = self;
        let text = |field| {
            actual
                .get(field)
                .and_then(Value::as_str)
                .unwrap_or_default()
        };
        let refuse = |why: String| {
            Err(configuration(format!(
                "consumer `{name}` of stream `{stream}` {why}; that cannot be changed: delete it (its position is lost) or \
                 choose another consumer name"
            )))
        };
        if !text("deliver_subject").is_empty() {
            return refuse("is a push consumer, but a pull consumer is needed".to_owned());
        }
        if text("ack_policy") != "explicit" {
            return refuse(format!(
                "has `ack_policy` {}, but explicit is needed",
                text("ack_policy")
            ));
        }
        Ok(())
    }

    /// Returns the error for a failed request about this durable. If a work queue is the cause, the text explains that.
    pub(crate) fn api_error(&self, error: &ApiError, what: &str) -> BrokerError {
        let Self { stream, name, .. } = self;
        let hint = match error {
            ApiError::Refused(refusal) => match refusal.err_code {
                code::MAX_CONSUMERS => {
                    ": raise `max_consumers` of the stream with `StreamSpec::setting`, or that of the account. Without a setting, \
                     NATS 2.15 allows 1,000 consumers per stream"
                }
                10_099..=10_101 => {
                    ": it is a work-queue stream, in which each message goes to one consumer only, so two consumers \
                     cannot share a subject and each must start at the beginning; use a stream with limits retention to \
                     let several consumers handle one event"
                }
                _ => "",
            },
            _ => "",
        };
        error.while_doing(format_args!(
            "{what} consumer `{name}` of stream `{stream}`{hint}"
        ))
    }
}

/// Returns the time of inactivity after which the server deletes the stream's consumers, if the stream sets one.
fn inactivity_limit(stream_info: Option<&StreamInfo>) -> Option<&Value> {
    stream_info?
        .config
        .get("consumer_limits")?
        .get("inactive_threshold")
}

fn configuration(message: String) -> BrokerError {
    BrokerError::new(BrokerErrorKind::Configuration, message)
}
