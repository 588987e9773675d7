//! Lists the streams that can hold a service's events, and checks whether a subject has a consumer.

use futures_util::future::join_all;
use outbox_core::{broker::BrokerError, subject::covers};

use crate::{
    api::{Api, ApiError, StreamInfo},
    durable::settings::filters,
    scope::{NatsScope, holds_dead_letters},
};

/// A stream that can hold events, with its settings and state.
pub(crate) struct EventStream {
    pub(crate) name: String,
    pub(crate) info: StreamInfo,
}

/// The streams that a search covers.
#[derive(Default)]
pub(crate) struct EventStreams {
    pub(crate) found: Vec<EventStream>,
    /// A sentence for each stream that is down or closed to the user. It can belong to another team.
    pub(crate) gaps: Vec<String>,
}

/// Lists the streams of the scope's namespace, without dead-letter streams. `dlq` names the scope's own dead-letter
/// stream.
pub(crate) async fn event_streams(
    api: &Api,
    scope: &NatsScope,
    dlq: &str,
) -> Result<EventStreams, BrokerError> {
    let streams = scope
        .streams(api)
        .await
        .map_err(|error| error.while_doing("list the streams"))?;
    let streams = Vec::from_iter(streams.into_iter().filter(|stream| stream != dlq));
    let infos = join_all(streams.iter().map(|stream| api.stream(stream))).await;
    let mut all = EventStreams::default();
    for (name, info) in streams.into_iter().zip(infos) {
        match info {
            Ok(info)
                if holds_dead_letters(&info.config)
                    || scope.namespace.other(&info.config).is_some() => {}
            Ok(info) => all.found.push(EventStream { name, info }),
            Err(error) if error.is_missing() => {}
            Err(error) => all
                .gaps
                .push(format!("stream `{name}` is left out: {error}")),
        }
    }
    Ok(all)
}

/// Returns whether a stream of `subject` has a consumer for that subject. The consumer can belong to any service or
/// program.
pub(crate) async fn has_consumer(api: &Api, subject: &str) -> Result<bool, BrokerError> {
    let failed = |error: ApiError| {
        error.while_doing(format_args!("list the consumers of subject `{subject}`"))
    };
    for stream in api.streams_of(subject).await.map_err(failed)? {
        let consumers = match api.consumers(&stream, "").await {
            // That consumer may take the subject.
            Err(ApiError::Offline(_)) => return Ok(true),
            listed => listed.map_err(failed)?,
        };
        let mut filters = consumers
            .iter()
            .flat_map(|consumer| filters(&consumer.info.config));
        if filters.any(|filter| covers(&filter, subject)) {
            return Ok(true);
        }
    }
    Ok(false)
}
