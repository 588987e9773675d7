//! The streams that operators of a service see.

use outbox_core::broker::BrokerError;

use crate::{
    api::{Api, StreamInfo},
    scope::{Scope, holds_dead_letters},
};

/// The streams of the scope's namespace, without dead-letter streams. `letters` is the scope's own one.
pub(crate) async fn event_streams(
    api: &Api,
    scope: &Scope,
    letters: &str,
) -> Result<Vec<(String, StreamInfo)>, BrokerError> {
    let streams = scope.streams(api).await;
    let streams = streams.map_err(|error| error.while_doing("list the streams"))?;
    let mut found = Vec::new();
    for stream in streams.into_iter().filter(|stream| stream != letters) {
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
