//! Opens the durables of one consumer.

use std::sync::Arc;

use outbox_core::broker::{BrokerError, BrokerErrorKind, ConsumerSpec, History, Instance, StartAt};
use time::OffsetDateTime;

use crate::{
    api::{Api, JsonSettings, is_replicated, metadata},
    durable::{
        old_filters::{FilterConflict, conflict},
        position::DurablePositions,
        recorded::RecordedDurable,
        settings::{filters, is_provisioned},
        spec::Durable,
        transform::stored_filter,
    },
    inspect::permissions::require_for_positions,
    provision::Provision,
    scope::{NatsScope, holds_dead_letters},
    stream::{
        ensure::subjects,
        locate::{LocatedStreams, locate, no_stream},
        sources::without_copies,
    },
    subscription::{ResubscribeSignal, StreamSubscription},
    topology::Topology,
    version::Version,
};

/// The settings and handles that are needed to read for one consumer. The consumer has a durable of the same name in
/// each of its streams.
#[derive(Debug, Clone)]
pub(crate) struct ConsumerReader {
    pub(crate) api: Api,
    pub(crate) provision: Arc<Provision>,
    pub(crate) positions: DurablePositions,
    pub(crate) scope: NatsScope,
    /// The name of the service's dead-letter stream.
    pub(crate) dlq: String,
    pub(crate) spec: ConsumerSpec,
    pub(crate) instance: Option<Instance>,
}

/// A stream that the plan has chosen, with the details of the consumer's durable in that stream.
#[derive(Debug, Clone, Default)]
pub(super) struct PlannedStream {
    pub(super) stream: String,
    /// The consumer's subjects that the stream carries.
    pub(super) subjects: Vec<String>,
    /// The filters of the existing durable, if the stream carries none of the consumer's subjects.
    pub(super) filters: Vec<String>,
    /// If the durable has to be created, it delivers the messages that were stored since this time. The time is set
    /// when the consumer is older than its durable here, for example because a subject has moved to this stream.
    pub(super) since: Option<OffsetDateTime>,
    /// `true` if all of `subjects` are new to the consumer, because a deploy has added their handlers. With
    /// `StartAt::Now`, a new durable then delivers only new messages.
    pub(super) is_added: bool,
    /// `true` if `outbox provision` has marked one of the consumer's durables, in any stream.
    pub(super) is_provisioned: bool,
}

impl ConsumerReader {
    /// Returns the name that the consumer's durable has in each stream.
    pub(crate) fn name(&self) -> String {
        let name = self.scope.durable(&self.spec.name);
        match self.instance {
            // The suffix is the last 48 bits of the runtime's id, which are random.
            Some(instance) => format!("{name}-{:012x}", instance.id.as_u128() & 0xffff_ffff_ffff),
            None => name,
        }
    }

    /// Returns the consumer's subjects as the server knows them, with the namespace.
    pub(super) fn subjects(&self) -> Vec<String> {
        let subjects = self.spec.subjects.iter();
        subjects
            .map(|subject| self.scope.namespace.subject(subject))
            .collect()
    }

    pub(crate) async fn locate(&self) -> Result<LocatedStreams, BrokerError> {
        let mut located = locate(&self.api, &self.provision.streams, &self.subjects()).await?;
        located.streams.remove(&self.dlq);
        Ok(located)
    }

    /// Makes the next pull fail, so that the caller subscribes again. Returns the text of that pull's error.
    pub(super) fn subscribe_again(&self, resubscribe: &ResubscribeSignal, why: &str) -> String {
        let name = &self.spec.name;
        let message = format!("consumer `{name}` subscribes again, because {why}");
        resubscribe
            .raise(BrokerErrorKind::Other, message)
            .to_owned()
    }

    /// Returns the streams that this process reads for the consumer. Before the first subscription, returns the streams
    /// that carry its subjects.
    pub(crate) async fn streams(&self) -> Result<Vec<String>, BrokerError> {
        let mut streams = self.positions.streams_of(&self.name());
        if streams.is_empty() {
            streams.extend(self.locate().await?.streams.into_keys());
        }
        streams.sort_unstable();
        Ok(streams)
    }

    /// Returns the topology that applies to `durable`, and notes there whether it is provisioned.
    ///
    /// `outbox provision` runs beside the old build, so it only marks an existing durable. The start of each build then adapts it.
    async fn apply_provisioning(&self, durable: &mut Durable) -> Result<Topology, BrokerError> {
        // A consumer on every instance has one durable per runtime, with a random name. No operator can create that
        // durable beforehand, so outbox creates it even with `Topology::Verify`.
        if self.instance.is_some() {
            return Ok(Topology::Ensure);
        }
        let topology = self.provision.topology;
        let is_before_deploy = self.provision.is_before_deploy();
        if topology != Topology::Verify && !is_before_deploy {
            return Ok(topology);
        }
        let running = match self.api.consumer(&durable.stream, &durable.name).await {
            Ok(info) => Some(info.config),
            Err(error) if error.is_missing() => durable.recorded.settings(),
            Err(error) => return Err(durable.api_error(&error, "read the settings of")),
        };
        durable.is_provisioned |= is_before_deploy || running.as_ref().is_some_and(is_provisioned);
        if is_before_deploy && let Some(running) = &running {
            durable.keep_delivery_of(running);
        }
        Ok(if durable.is_provisioned {
            Topology::Ensure
        } else {
            topology
        })
    }

    /// Describes the durable that the consumer needs for `subjects`, in a stream with these settings.
    pub(super) fn durable(
        &self,
        stream: &str,
        subjects: &[String],
        settings: &JsonSettings,
    ) -> Result<Durable, BrokerError> {
        let spec = &self.spec;
        let subjects = if self.provision.copies(stream) {
            subjects.to_vec()
        } else {
            without_copies(settings, subjects)
        };
        let stored = subjects.iter().map(|subject| {
            stored_filter(settings, subject).map_err(|why| {
                let message = format!(
                    "consumer `{}` cannot read stream `{stream}`: {why}",
                    spec.name
                );
                BrokerError::new(BrokerErrorKind::Configuration, message)
            })
        });
        // The durable's metadata can list the consumer's subjects. A later version of the service compares that list
        // with its own subjects, to find the added ones. Only `StartAt::Now` needs the list, because it skips the older
        // messages of added subjects.
        let records_subjects = spec.start == StartAt::Now && self.instance.is_none();
        // For an old server, filters are normally replaced by wider ones, and the extra messages are acknowledged
        // without a handler. A work-queue stream deletes acknowledged messages, so other consumers would lose them.
        // Filters are therefore not widened there.

        let is_work_queue = settings
            .get("retention")
            .is_some_and(|retention| retention == "workqueue");
        Ok(Durable {
            // Any replica can become the leader, and only the leader's version is known.
            widens: (is_replicated(settings) || is_on_old_server(settings)) && !is_work_queue,
            is_provisioned: false,
            filters: stored.collect::<Result<_, _>>()?,
            stream: stream.to_owned(),
            name: self.name(),
            consumer: spec.name.clone(),
            scope: self.scope.clone(),
            all_subjects: if records_subjects {
                self.subjects()
            } else {
                Vec::new()
            },
            ack_wait: spec.ack_wait,
            start: spec.start,

            instance: self.instance,
            since: None,
            recorded: Arc::new(RecordedDurable::new(
                &spec.recorded,
                stream,
                settings,
                &self.scope.namespace,
            )),
        })
    }

    /// Subscribes to the consumer's durable in one stream. A missing durable is created first, and an existing one is
    /// compared with the consumer's settings. Returns `None` for a stream that a wildcard matches only by accident: see
    /// [`is_foreign`](Self::is_foreign).
    pub(super) async fn open(
        &self,
        planned: &PlannedStream,
        resubscribe: &ResubscribeSignal,
    ) -> Result<Option<StreamSubscription>, BrokerError> {
        if self.is_foreign(planned).await? {
            return Ok(None);
        }
        let settings = self.provision.settings(&planned.stream).await?;
        // A consumer on every instance has no recorded position, and gets only what arrives while it runs.
        if self.instance.is_none() {
            self.provision.check(&planned.stream, &settings)?;
            let name = self.name();
            if self
                .positions
                .of(&planned.stream, &name)
                .settings()
                .is_none()
            {
                require_for_positions(&self.api, &planned.stream, Some(&name)).await?;
            }
        }
        let mut durable = self.durable(&planned.stream, &planned.subjects, &settings)?;
        durable.filters.extend(planned.filters.iter().cloned());
        durable.since = planned.since;

        durable.is_provisioned = planned.is_provisioned;
        let topology = Box::pin(self.apply_provisioning(&mut durable)).await?;
        let history = if planned.is_added {
            History::Empty
        } else {
            self.spec.history
        };
        let position = self.positions.of(&durable.stream, &durable.name);
        let info = Box::pin(durable.ensure(&self.api, topology, &position, history)).await?;
        if let Some(FilterConflict { skipped, cause, .. }) = conflict(&filters(&info.config))
            && (is_on_old_server(&settings) || is_on_old_server(&info.config))
        {
            let message = format!(
                "{durable} has the filters `{skipped}` and `{cause}`, with which a server before {} skips messages; upgrade the \
                 server, run `outbox provision`, or give one of the two handlers another consumer",
                Version::ANY_FILTERS
            );
            return Err(BrokerError::new(BrokerErrorKind::Configuration, message));
        }
        Ok(Some(StreamSubscription::new(
            self.api.clone(),
            durable,
            position,
            &info,
            resubscribe.clone(),
        )))
    }

    /// Fails for the streams, permissions and durables that [`open`](Self::open) would refuse. Creates no durable.
    pub(crate) async fn check(&self) -> Result<(), BrokerError> {
        let located = self.locate_or_create().await?;
        if located.streams.is_empty() {
            let subject = self.subjects().into_iter().next().unwrap_or_default();
            return Err(no_stream(&self.provision.streams, &subject));
        }
        for (stream, subjects) in located.streams {
            let planned = PlannedStream {
                stream,
                subjects,
                ..PlannedStream::default()
            };
            if self.is_foreign(&planned).await? {
                continue;
            }
            let settings = self.provision.settings(&planned.stream).await?;
            self.provision.check(&planned.stream, &settings)?;
            require_for_positions(&self.api, &planned.stream, Some(&self.name())).await?;
            let durable = self.durable(&planned.stream, &planned.subjects, &settings)?;
            durable.check_existing(&self.api).await?;
        }
        Ok(())
    }

    /// Works like [`locate`](Self::locate). If a subject has no stream, the configured streams are completed first.
    pub(super) async fn locate_or_create(&self) -> Result<LocatedStreams, BrokerError> {
        let mut located = self.locate().await?;
        // The server can have restarted without its data. Another service's change of a stream can remove a subject again.
        for _ in 0..3 {
            if located.missing.is_empty() {
                break;
            }
            self.provision.create_missing().await?;
            located = self.locate().await?;
        }
        Ok(located)
    }

    /// Deletes the consumer's durable in each of `streams`. A failure is only logged, because the durable does no harm.
    pub(super) async fn delete_durables(&self, streams: &[String]) {
        let name = self.name();
        for stream in streams {
            self.positions.forget(stream, &name);
            if let Err(error) = self.api.delete_consumer(stream, &name).await {
                tracing::warn!(
                    "consumer `{name}` of stream `{stream}` is no longer needed, but cannot be deleted: {error}"
                );
            }
        }
    }

    /// Returns whether the consumer should skip a stream that its subjects match only by accident. That is so if only
    /// subjects with wildcards match the stream, and the stream contains dead letters, messages of another namespace,
    /// or data of NATS itself.
    async fn is_foreign(&self, planned: &PlannedStream) -> Result<bool, BrokerError> {
        let has_wildcard = |subject: &String| subject.contains(['*', '>']);
        if planned.subjects.is_empty() || !planned.subjects.iter().all(has_wildcard) {
            return Ok(false);
        }
        let settings = match self.api.stream(&planned.stream).await {
            Ok(info) => info.config,
            Err(error) if error.is_denied() => return Ok(false),
            Err(error) => {
                return Err(error.while_doing(format_args!(
                    "read the settings of stream `{}`",
                    planned.stream
                )));
            }
        };
        let subjects = subjects(&settings);
        let is_internal =
            !subjects.is_empty() && subjects.iter().all(|subject| subject.starts_with('$'));
        let is_of_others = is_internal || self.scope.namespace.other(&settings).is_some();
        // A subject that begins with a literal token, such as `$KV.settings.>`, selects the stream on purpose.
        let is_named = planned
            .subjects
            .iter()
            .any(|subject| !subject.starts_with(['*', '>']));
        Ok(holds_dead_letters(&settings) || (is_of_others && !is_named))
    }
}

/// Returns whether the server that has reported these settings skips messages if a durable has certain pairs of filters.
///
/// Since 2.11, it writes its version into them (`JSServerVersionMetadataKey` in its `jetstream_versioning.go`).
fn is_on_old_server(settings: &JsonSettings) -> bool {
    let version = metadata::get(settings, "_nats.ver").and_then(Version::parse);
    version.is_none_or(|version| version < Version::ANY_FILTERS)
}
