//! Durables: what they are to be, and whether they are.

use std::{fmt, time::Duration};

use outbox_core::{
    broker::{BrokerError, BrokerErrorKind, History, Instance, StartAt},
    subject::{covers, matches, overlaps, union},
};
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::{
    backfill_state::BackfillState,
    disjoint::disjoint,
    old_filters::for_old_server,
    position::DurablePosition,
    settings::{filters, mark, record_subjects, recorded_subjects, subscribe, subscribed},
    start::Start,
};
use crate::{
    api::{Api, ApiError, ConsumerInfo, JsonSettings, StreamInfo, code},
    scope::{Ownership, ServiceScope},
    stream::spec::nanos,
    topology::{
        Topology,
        diff::{self, Difference, differences},
    },
};

/// After how long the server deletes the stand-in of a durable (see `remove`).
const STAND_IN: Duration = Duration::from_secs(60);

/// The durable that a subscription reads.
#[derive(Debug, Clone)]
pub(crate) struct Durable {
    pub(crate) stream: String,
    /// The name on the server.
    pub(crate) name: String,
    /// The name of the consumer in the application.
    pub(crate) consumer: String,
    pub(crate) scope: ServiceScope,
    /// The consumer's subjects in all streams, if the durable is to record them.
    pub(crate) all_subjects: Vec<String>,
    /// The subjects that its events are stored under.
    pub(crate) filters: Vec<String>,
    /// The server is an older one, and gets wider filters where it would skip messages.
    pub(crate) widens: bool,
    pub(crate) ack_wait: Duration,
    pub(crate) start: StartAt,
    /// Set if it belongs to one runtime. The server deletes it after an ack wait without a pull or a heartbeat.
    pub(crate) instance: Option<Instance>,
    /// Since when its subjects have been in this stream, if they came from another.
    pub(crate) since: Option<OffsetDateTime>,
}

impl fmt::Display for Durable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "consumer `{}` of stream `{}`", self.name, self.stream)
    }
}

impl Durable {
    /// Without these a durable loses or strands messages, or does not work at all.
    fn vital() -> JsonSettings {
        let mut settings = JsonSettings::new();
        settings.insert("ack_policy".to_owned(), json!("explicit"));
        settings.insert("max_deliver".to_owned(), json!(-1));
        settings.insert("backoff".to_owned(), json!([]));
        settings.insert("inactive_threshold".to_owned(), json!(0));
        settings.insert("headers_only".to_owned(), json!(false));
        settings.insert("priority_policy".to_owned(), Value::Null);
        settings
    }

    /// The settings that are compared with those on the server, except the filters.
    fn required(&self) -> JsonSettings {
        let mut settings = Self::vital();
        settings.insert("ack_wait".to_owned(), nanos(self.ack_wait));
        if self.instance.is_some() {
            settings.insert("inactive_threshold".to_owned(), nanos(self.ack_wait));
        }
        settings
    }

    /// The settings of a new durable. The server replaces those that are missing or zero by the stream's
    /// `consumer_limits`.
    fn for_creation(&self, start: Start) -> JsonSettings {
        let mut settings = self.required();
        // Not every server accepts a null.
        settings.retain(|_, value| !value.is_null());
        start.write(&mut settings);
        settings.insert("name".to_owned(), json!(self.name));
        settings.insert("durable_name".to_owned(), json!(self.name));
        // Delayed retries count as pending: a limit would let them stop everybody else.
        settings.insert("max_ack_pending".to_owned(), json!(-1));
        settings.insert("replay_policy".to_owned(), json!("instant"));
        subscribe(&mut settings, &self.filters, &self.on_server(&self.filters));
        self.stamp(&mut settings);
        settings
    }

    /// The filters that the server needs to deliver all messages of `filters`.
    fn on_server(&self, filters: &[String]) -> Vec<String> {
        match self.widens {
            true => for_old_server(filters),
            false => disjoint(filters),
        }
    }

    fn stamp(&self, settings: &mut JsonSettings) {
        // Operators' tools list only durables with the mark.
        if self.instance.is_none() {
            mark(settings);
        }
        record_subjects(settings, &self.all_subjects);
        self.scope.stamp(settings, Some(&self.consumer));
    }

    /// Refuses a durable that has another owner, or none although an owner is `required`.
    pub(crate) fn check_owner(
        &self,
        info: &ConsumerInfo,
        required: bool,
    ) -> Result<Ownership, BrokerError> {
        self.scope
            .check(self, &info.config, Some(&self.consumer), required)
    }

    /// A filter that the code needs and the durable on the server does not have.
    pub(crate) fn missing_filter(&self, info: &ConsumerInfo) -> Option<&String> {
        let actual = subscribed(&info.config);
        let mut desired = self.filters.iter();
        desired.find(|filter| !actual.iter().any(|other| covers(other, filter)))
    }

    /// Whether a message of `subject` comes only because a filter begins with a wildcard, which also matches each namespace.
    pub(crate) fn matches_any_namespace(&self, subject: &str) -> bool {
        let mut matching = self
            .filters
            .iter()
            .filter(|it| matches(it, subject))
            .peekable();
        matching.peek().is_some() && matching.all(|it| it.starts_with(['*', '>']))
    }

    /// Reads the durable from the server, and checks its owner.
    pub(crate) async fn info(&self, api: &Api) -> Result<ConsumerInfo, BrokerError> {
        let info = api.consumer(&self.stream, &self.name).await;
        let info = info.map_err(|error| self.refused(&error, "read the settings of"))?;
        self.check_owner(&info, false)?;
        Ok(info)
    }

    pub(crate) async fn update(
        &self,
        api: &Api,
        settings: &JsonSettings,
    ) -> Result<ConsumerInfo, BrokerError> {
        let updated = api
            .put_consumer(&self.stream, &self.name, settings, "update")
            .await;
        updated.map_err(|error| self.refused(&error, "change"))
    }

    /// Writes `new` filters into `settings`, with the backfill that they need. One update stores both, so a crash cannot
    /// separate them.
    fn set_filters(&self, settings: &mut JsonSettings, old: &JsonSettings, new: &[String]) {
        // A subject that has moved here is not new to the consumer.
        let backfills = self.start == StartAt::Beginning || self.since.is_some();
        BackfillState::read(old)
            .with_filters(&subscribed(old), new, backfills)
            .write(settings);
        subscribe(settings, new, &self.on_server(new));
    }

    /// Removes the filters that the code does not need, and narrows those that are too wide. Returns `false`, and changes nothing,
    /// if no filter would be left: a durable without filters receives all subjects.
    pub(crate) async fn remove_extra_filters(
        &self,
        api: &Api,
        info: &ConsumerInfo,
    ) -> Result<bool, BrokerError> {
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
            return Ok(false);
        }
        let removed = actual.iter().filter(|filter| !needed.contains(filter));
        let removed: Vec<&str> = removed.map(String::as_str).collect();
        if !removed.is_empty() {
            let mut settings = info.config.clone();
            self.set_filters(&mut settings, &info.config, &needed);
            self.update(api, &settings).await?;
            tracing::info!("{self} is unsubscribed from `{}`", removed.join("`, `"));
        }
        Ok(true)
    }

    /// Gives the durable the filters of the code, and no others.
    pub(crate) async fn replace_filters(
        &self,
        api: &Api,
        info: &ConsumerInfo,
    ) -> Result<(), BrokerError> {
        let mut settings = info.config.clone();
        self.set_filters(&mut settings, &info.config, &self.filters);
        self.update(api, &settings).await.map(drop)
    }

    /// Creates, compares or changes the durable.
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
        // Tries again if another process creates it in between.
        for _ in 0..3 {
            let (start, old) = match api.consumer(stream, name).await {
                Ok(info) => {
                    self.check_owner(&info, topology == Topology::Verify)?;
                    let Some(start) = self.new_start(api, position, history, &info).await? else {
                        if limit_of_inactivity(stream_info).is_some() {
                            self.check_limits(stream_info, &info)?;
                        }
                        let info = self.compare(api, topology, info).await?;
                        self.check_limits(stream_info, &info)?;
                        let info = self.skip_empty_backfill(api, topology, info).await;
                        position.opened(stream_info, &info);
                        return Ok(info);
                    };
                    if !self
                        .remove(api, topology, stream_info, &info, start)
                        .await?
                    {
                        continue;
                    }
                    (start, Some(info.config))
                }
                Err(error) if error.is(code::CONSUMER_NOT_FOUND) => {
                    if topology == Topology::Verify {
                        return Err(configuration(format!(
                            "consumer `{name}` of stream `{stream}` does not exist; create it, or let the application do \
                             so with `Topology::Ensure`"
                        )));
                    }
                    if limit_of_inactivity(stream_info).is_some() && self.instance.is_none() {
                        return Err(self.expires(stream_info, None));
                    }
                    (
                        self.first_start(api, stream_info, position, history)
                            .await?,
                        position.settings(),
                    )
                }
                Err(error) => {
                    return Err(error.while_doing(format_args!(
                        "read the settings of consumer `{name}` of stream `{stream}`"
                    )));
                }
            };
            let mut settings = self.for_creation(start);
            // The durable replaces another one, and starts after messages that still need a backfill.
            if let Some(mut old) = old.filter(|_| start != Start::All) {
                BackfillState::read(&old).restarted().write(&mut old);
                let new = subscribed(&settings);
                self.set_filters(&mut settings, &old, &new);
            }
            match api.put_consumer(stream, name, &settings, "create").await {
                Ok(info) => {
                    tracing::info!(
                        "created consumer `{name}` of stream `{stream}` for {}",
                        self.filters.join(", ")
                    );
                    self.check_limits(stream_info, &info)?;
                    position.created(stream_info, &info);
                    return Ok(info);
                }
                Err(error)
                    if error.is(code::CONSUMER_EXISTS) || error.is(code::CONSUMER_NAME_EXISTS) => {}
                Err(error) => return Err(self.refused(&error, "create")),
            }
        }
        Err(BrokerError::new(
            BrokerErrorKind::Unavailable,
            format!(
                "consumer `{name}` of stream `{stream}` is being created and deleted by another program at the same time"
            ),
        ))
    }

    /// Its stream's settings and state; `None` without the permission to read them.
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

    /// Removes a durable that is ahead of its stream, so that it can be made again; `false` if another process
    /// has done so.
    async fn remove(
        &self,
        api: &Api,
        topology: Topology,
        stream_info: Option<&StreamInfo>,
        info: &ConsumerInfo,
        start: Start,
    ) -> Result<bool, BrokerError> {
        let Self { stream, name, .. } = self;
        let present = api.consumer(stream, name).await;
        if !present.is_ok_and(|present| present.created == info.created) {
            return Ok(false);
        }
        let what = format!(
            "stream `{stream}` has lost its last messages, and consumer `{name}` of stream `{stream}` is at \
             message {}, which was one of them: it would miss new messages that get the same numbers",
            info.delivered.stream_seq
        );
        if topology == Topology::Verify {
            return Err(configuration(format!(
                "{what}; delete the consumer and create it again with a start some minutes before the loss"
            )));
        }
        tracing::warn!(
            "{what}; it is created again and starts earlier ({start}), and the inbox drops messages that were handled"
        );
        // A stream with interest retention drops messages that no consumer waits for. Until the durable is created
        // again, a stand-in waits for them.
        let interest = stream_info.and_then(|stream_info| stream_info.config.get("retention"))
            == Some(&json!("interest"));
        let stand_in = format!("{name}-stand-in");
        if interest {
            let mut settings = self.for_creation(Start::All);
            settings.remove("durable_name");
            settings.remove("metadata");
            settings.insert("name".to_owned(), json!(stand_in));
            settings.insert("inactive_threshold".to_owned(), nanos(STAND_IN));
            api.put_consumer(stream, &stand_in, &settings, "")
                .await
                .map_err(|error| self.refused(&error, "create a stand-in for"))?;
        }
        api.delete_consumer(stream, name)
            .await
            .map_err(|error| self.refused(&error, "delete"))?;
        Ok(true)
    }

    /// Refuses a durable that the server deletes when no process pulls from it for a while.
    fn check_limits(
        &self,
        stream_info: Option<&StreamInfo>,
        info: &ConsumerInfo,
    ) -> Result<(), BrokerError> {
        match info.config.get("inactive_threshold") {
            Some(threshold)
                if threshold.as_i64().unwrap_or_default() > 0 && self.instance.is_none() =>
            {
                Err(self.expires(stream_info, Some(threshold)))
            }
            _ => Ok(()),
        }
    }

    fn expires(&self, stream_info: Option<&StreamInfo>, threshold: Option<&Value>) -> BrokerError {
        let Self { stream, name, .. } = self;
        let limit = limit_of_inactivity(stream_info);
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
            diff::DisplayedSetting("inactive_threshold", threshold)
        ))
    }

    async fn compare(
        &self,
        api: &Api,
        topology: Topology,
        info: ConsumerInfo,
    ) -> Result<ConsumerInfo, BrokerError> {
        let Self { stream, name, .. } = self;
        let mut actual = info.config.clone();
        self.check_kind(&actual)?;
        // One filter and several are different fields.
        let present = filters(&actual);
        actual.insert("filter_subjects".to_owned(), json!(present));
        let subscribed = subscribed(&info.config);
        let wanted = self.wanted_filters(topology, &subscribed);
        let mut desired = self.required();
        desired.insert("filter_subjects".to_owned(), json!(self.on_server(&wanted)));
        let found = differences(&actual, &desired);
        let limit = actual
            .get("max_ack_pending")
            .and_then(Value::as_i64)
            .unwrap_or(-1);
        if limit > 0 {
            tracing::warn!(
                "consumer `{name}` of stream `{stream}` has `max_ack_pending` {limit}: messages that wait for a retry \
                 count against it and may stop the others"
            );
        }
        let unrecorded = self.check_owner(&info, false)? == Ownership::Unrecorded;
        let has_other_subjects = !self.all_subjects.is_empty()
            && recorded_subjects(&actual).is_none_or(|recorded| recorded != self.all_subjects);
        let is_outdated = topology != Topology::Verify
            && (has_other_subjects || self.missing_filter(&info).is_some());
        if found.is_empty() && !unrecorded && !is_outdated {
            return Ok(info);
        }
        if topology == Topology::Verify {
            return Err(configuration(format!(
                "consumer `{name}` of stream `{stream}` differs: {}",
                diff::list(&found)
            )));
        }
        if !found.is_empty() {
            tracing::warn!(
                "consumer `{name}` of stream `{stream}` differs and is changed: {}",
                diff::list(&found)
            );
        }
        let mut settings = actual;
        if unrecorded {
            tracing::info!("{self} records no owner, and is assigned to this installation");
            self.stamp(&mut settings);
        }
        record_subjects(&mut settings, &self.all_subjects);
        self.set_filters(&mut settings, &info.config, &wanted);
        for Difference { field, desired, .. } in found {
            if field == "priority_policy" {
                settings.remove("priority_groups");
                settings.remove("priority_timeout");
            }
            settings.insert(field, desired);
        }
        self.update(api, &settings).await
    }

    /// The filters that the durable is to have. It keeps existing ones, because another build may handle them.
    fn wanted_filters(&self, topology: Topology, actual: &[String]) -> Vec<String> {
        let desired = union(self.filters.iter().map(String::as_str));
        if topology == Topology::Verify {
            return desired;
        }
        let extra = actual
            .iter()
            .filter(|filter| !desired.iter().any(|own| covers(own, filter)));
        let extra: Vec<&str> = extra.map(String::as_str).collect();
        if !extra.is_empty() {
            tracing::info!(
                "{self} also receives `{}`, for which this build has no handler. That is normal during a deploy",
                extra.join("`, `")
            );
        }
        union(desired.iter().chain(actual).map(String::as_str))
    }

    /// A setting that cannot be changed.
    fn check_kind(&self, actual: &JsonSettings) -> Result<(), BrokerError> {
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
        match (text("deliver_policy"), self.start) {
            ("all", StartAt::Now) => refuse(
                "was created to start at the beginning, but the code says `StartAt::Now`"
                    .to_owned(),
            ),
            ("new", StartAt::Beginning) => refuse(
                "was created with `StartAt::Now`, but the code says `StartAt::Beginning`"
                    .to_owned(),
            ),
            _ => Ok(()),
        }
    }

    pub(crate) fn refused(&self, error: &ApiError, what: &str) -> BrokerError {
        let Self { stream, name, .. } = self;
        let hint = match error {
            ApiError::Refused(refusal) => match refusal.err_code {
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

/// After how much inactivity the server deletes the stream's consumers, if the stream limits that.
fn limit_of_inactivity(stream_info: Option<&StreamInfo>) -> Option<&Value> {
    stream_info?
        .config
        .get("consumer_limits")?
        .get("inactive_threshold")
}

fn configuration(message: String) -> BrokerError {
    BrokerError::new(BrokerErrorKind::Configuration, message)
}
