//! Opens the durables of one consumer.

use std::sync::Arc;

use outbox_core::broker::{BrokerError, BrokerErrorKind, ConsumerSpec, History, Instance, StartAt};
use time::OffsetDateTime;

use crate::{
    api::{Api, JsonSettings},
    durable::{
        old_filters::conflict, position::DurablePositions, settings::filters, spec::Durable,
        transform::stored_filter,
    },
    provision::Provision,
    scope::{ServiceScope, holds_dead_letters},
    stream::{
        ensure::subjects,
        locate::{LocatedStreams, locate},
        sources::without_copies,
    },
    subscription::{ResubscribeSignal, StreamSubscription},
    topology::Topology,
    version::Version,
};

/// One consumer of a service. It has a durable of the same name in each stream that it reads.
#[derive(Debug, Clone)]
pub(crate) struct ConsumerReader {
    pub(crate) api: Api,
    pub(crate) provision: Arc<Provision>,
    pub(crate) positions: DurablePositions,
    pub(crate) scope: ServiceScope,
    /// The name of the service's dead-letter stream.
    pub(crate) dlq: String,
    pub(crate) spec: ConsumerSpec,
    pub(crate) instance: Option<Instance>,
}

/// A stream that is to be read.
#[derive(Debug, Clone, Default)]
pub(super) struct PlannedStream {
    pub(super) stream: String,
    /// The consumer's subjects that the stream carries.
    pub(super) subjects: Vec<String>,
    /// The filters of the existing durable, if the stream carries none of the consumer's subjects.
    pub(super) filters: Vec<String>,
    /// Since when the stream has messages for a consumer that is older than its durable there.
    pub(super) since: Option<OffsetDateTime>,
    /// A deploy has added all of `subjects` to the consumer.
    pub(super) is_added: bool,
}

impl ConsumerReader {
    /// The name of its durables.
    pub(crate) fn name(&self) -> String {
        let name = self.scope.durable(&self.spec.name);
        match self.instance {
            // The random part of the id.
            Some(instance) => format!("{name}-{:012x}", instance.id.as_u128() & 0xffff_ffff_ffff),
            None => name,
        }
    }

    /// Its subjects on the server.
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

    /// Lets the next pull fail. Returns the text of its error.
    pub(super) fn subscribe_again(&self, resubscribe: &ResubscribeSignal, why: &str) -> String {
        let name = &self.spec.name;
        let message = format!("consumer `{name}` subscribes again, because {why}");
        resubscribe
            .get_or_init(|| (BrokerErrorKind::Other, message))
            .1
            .clone()
    }

    /// The streams that this process reads, or would read.
    pub(crate) async fn streams(&self) -> Result<Vec<String>, BrokerError> {
        let mut streams = self.positions.streams_of(&self.name());
        if streams.is_empty() {
            streams.extend(self.locate().await?.streams.into_keys());
        }
        streams.sort_unstable();
        Ok(streams)
    }

    fn topology(&self) -> Topology {
        // Nobody can create the durable of an instance beforehand.
        self.instance
            .map_or(self.provision.topology, |_| Topology::Ensure)
    }

    /// Whether the server skips messages with some filters. Without a connection, that is the safe guess.
    fn has_old_server(&self) -> bool {
        let connection = self.api.client.current();
        let version = connection.and_then(|it| Version::parse(&it.nats.server_info().version));
        version.is_none_or(|version| version < Version::ANY_FILTERS)
    }

    /// Its durable for `subjects` in a stream with these settings.
    pub(super) fn durable(
        &self,
        stream: &str,
        subjects: &[String],
        settings: &JsonSettings,
    ) -> Result<Durable, BrokerError> {
        let spec = &self.spec;
        let subjects = match self.provision.copies(stream) {
            true => subjects.to_vec(),
            false => without_copies(settings, subjects),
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
        // Only the start of such a consumer depends on whether a subject is new.
        let records = spec.start == StartAt::Now && self.instance.is_none();
        // A wider filter would take the messages of others out of a work queue.
        let is_queue = settings
            .get("retention")
            .is_some_and(|it| it == "workqueue");
        Ok(Durable {
            widens: self.has_old_server() && self.topology() != Topology::Verify && !is_queue,
            filters: stored.collect::<Result<_, _>>()?,
            stream: stream.to_owned(),
            name: self.name(),
            consumer: spec.name.clone(),
            scope: self.scope.clone(),
            all_subjects: if records { self.subjects() } else { Vec::new() },
            ack_wait: spec.ack_wait,
            start: spec.start,

            instance: self.instance,
            since: None,
        })
    }

    /// Creates the durable of a part, or compares it with the code, and subscribes to it. `None` if the stream has no events.
    pub(super) async fn open(
        &self,
        planned: &PlannedStream,
        resubscribe: &ResubscribeSignal,
    ) -> Result<Option<StreamSubscription>, BrokerError> {
        if self.is_foreign(planned).await? {
            return Ok(None);
        }
        let settings = self.provision.inspect(&planned.stream).await?;
        let mut durable = self.durable(&planned.stream, &planned.subjects, &settings)?;
        durable.filters.extend(planned.filters.iter().cloned());
        durable.since = planned.since;

        let topology = self.topology();
        let history = if planned.is_added {
            History::Empty
        } else {
            self.spec.history
        };
        let position = self.positions.of(&durable.stream, &durable.name);
        let info = Box::pin(durable.ensure(&self.api, topology, &position, history)).await?;
        if let Some((one, other, _)) = conflict(&filters(&info.config))
            && self.has_old_server()
        {
            let message = format!(
                "{durable} has the filters `{one}` and `{other}`, with which a server before {} skips messages; upgrade the \
                 server, or give one of the two handlers another consumer",
                Version::ANY_FILTERS
            );
            return Err(BrokerError::new(BrokerErrorKind::Configuration, message));
        }
        let (api, resubscribe) = (self.api.clone(), Arc::clone(resubscribe));
        Ok(Some(StreamSubscription::new(
            api,
            durable,
            position,
            &info,
            resubscribe,
        )))
    }

    /// Whether only a wildcard matches the stream, and the stream holds dead letters, another namespace, or data of NATS itself.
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
        let is_internal = !subjects.is_empty() && subjects.iter().all(|it| it.starts_with('$'));
        let is_of_others = is_internal || self.scope.namespace.other(&settings).is_some();
        // A subject such as `$KV.settings.>` asks for this stream.
        let is_named = planned
            .subjects
            .iter()
            .any(|it| !it.starts_with(['*', '>']));
        Ok(holds_dead_letters(&settings) || is_of_others && !is_named)
    }
}
