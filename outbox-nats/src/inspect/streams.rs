//! Lists the streams that can hold a service's events, and checks whether a subject has a consumer.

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

/// Lists the streams of the scope's namespace, without dead-letter streams. `dlq` names the scope's own dead-letter
/// stream.
pub(crate) async fn event_streams(
    api: &Api,
    scope: &NatsScope,
    dlq: &str,
) -> Result<Vec<EventStream>, BrokerError> {
    let streams = scope
        .streams(api)
        .await
        .map_err(|error| error.while_doing("list the streams"))?;
    let mut found = Vec::new();
    for stream in streams.into_iter().filter(|stream| stream != dlq) {
        match api.stream(&stream).await {
            Ok(info)
                if holds_dead_letters(&info.config)
                    || scope.namespace.other(&info.config).is_some() => {}
            Ok(info) => found.push(EventStream { name: stream, info }),
            Err(error) if error.is_missing() => {}
            Err(error) => {
                return Err(
                    error.while_doing(format_args!("read the settings of stream `{stream}`"))
                );
            }
        }
    }
    Ok(found)
}

/// Returns whether a stream of `subject` has a consumer for that subject. The consumer can belong to any service or
/// program.
pub(crate) async fn has_consumer(api: &Api, subject: &str) -> Result<bool, BrokerError> {
    let failed = |error: ApiError| {
        error.while_doing(format_args!("list the consumers of subject `{subject}`"))
    };
    for stream in api.streams_of(subject).await.map_err(failed)? {
        let consumers = api.consumers(&stream).await.map_err(failed)?;
        let mut filters = consumers
            .iter()
            .flat_map(|consumer| filters(&consumer.info.config));
        if filters.any(|filter| covers(&filter, subject)) {
            return Ok(true);
        }
    }
    Ok(false)
}
