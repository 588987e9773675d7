//! The streams that operators of a service see.

use outbox_core::{broker::BrokerError, subject::covers};

use crate::{
    api::{Api, ApiError, StreamInfo},
    durable::settings::filters,
    scope::{ServiceScope, holds_dead_letters},
};

/// The streams of the scope's namespace, without dead-letter streams. `letters` is the scope's own one.
pub(crate) async fn event_streams(
    api: &Api,
    scope: &ServiceScope,
    dlq: &str,
) -> Result<Vec<(String, StreamInfo)>, BrokerError> {
    let streams = scope.streams(api).await;
    let streams = streams.map_err(|error| error.while_doing("list the streams"))?;
    let mut found = Vec::new();
    for stream in streams.into_iter().filter(|stream| stream != dlq) {
        match api.stream(&stream).await {
            Ok(info)
                if holds_dead_letters(&info.config)
                    || scope.namespace.other(&info.config).is_some() => {}
            Ok(info) => found.push((stream, info)),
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

/// Whether the stream of `subject` has a consumer for it, of any service or program.
pub(crate) async fn has_consumer(api: &Api, subject: &str) -> Result<bool, BrokerError> {
    let failed = |error: ApiError| {
        error.while_doing(format_args!("list the consumers of subject `{subject}`"))
    };
    for stream in api.streams_of(subject).await.map_err(failed)? {
        let consumers = api.consumers(&stream).await.map_err(failed)?;
        let mut filters = consumers.iter().flat_map(|(_, info)| filters(&info.config));
        if filters.any(|filter| covers(&filter, subject)) {
            return Ok(true);
        }
    }
    Ok(false)
}
