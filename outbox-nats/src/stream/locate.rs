//! Finds the streams that carry a consumer's subjects.

use std::collections::BTreeMap;

use outbox_core::{
    broker::{BrokerError, BrokerErrorKind},
    subject::overlaps,
};

use super::spec::StreamSpec;
use crate::api::Api;

/// The streams that carry a consumer's subjects.
#[derive(Debug, Clone, Default)]
pub(crate) struct LocatedStreams {
    /// The consumer's subjects by the stream that carries them. A subject with wildcards can have several streams.
    pub(crate) streams: BTreeMap<String, Vec<String>>,
    /// The subjects that no stream carries.
    pub(crate) missing: Vec<String>,
    /// The permission to ask the server is missing, so `streams` comes from the application's configuration.
    pub(crate) denied: bool,
}

impl LocatedStreams {
    /// Compares this result with the earlier result `before`. If a stream has gained a subject, returns a sentence that
    /// names both.
    pub(crate) fn added_to(&self, before: &Self) -> Option<String> {
        self.streams.iter().find_map(|(stream, subjects)| {
            let known = before.streams.get(stream).map_or(&[][..], Vec::as_slice);
            let subject = subjects.iter().find(|subject| !known.contains(subject))?;
            Some(format!("stream `{stream}` now carries `{subject}`"))
        })
    }
}

/// Finds the streams of each subject. If `specs`, the application's configured streams, include a mirror or another
/// copy for the subject, only that copy is used. Otherwise the server is asked. Without the permission to ask, the
/// subject is looked up in `specs`.
pub(crate) async fn locate(
    api: &Api,
    specs: &[StreamSpec],
    subjects: &[String],
) -> Result<LocatedStreams, BrokerError> {
    let mut located = LocatedStreams::default();
    for subject in subjects {
        let copy = specs
            .iter()
            .find(|spec| spec.copies() && spec.carries(subject));
        let answer = match copy {
            Some(spec) => Ok(vec![spec.name.clone()]),
            None => api.streams_of(subject).await,
        };
        let streams = match answer {
            Ok(streams) => streams,
            Err(error) if error.is_denied() => {
                located.denied = true;
                let streams = configured(specs, subject);
                if streams.is_empty() {
                    let message = format!(
                        "no configured stream carries subject `{subject}`, and there is no permission to ask the server"
                    );
                    return Err(BrokerError::new(BrokerErrorKind::Configuration, message)
                        .with_source(error));
                }
                streams
            }
            Err(error) => {
                return Err(
                    error.while_doing(format_args!("find the stream of subject `{subject}`"))
                );
            }
        };
        if streams.is_empty() {
            located.missing.push(subject.clone());
        }
        for stream in streams {
            located
                .streams
                .entry(stream)
                .or_default()
                .push(subject.clone());
        }
    }
    Ok(located)
}

fn configured(specs: &[StreamSpec], subject: &str) -> Vec<String> {
    let has_part = |spec: &&StreamSpec| {
        !spec.copies() && spec.subjects.iter().any(|own| overlaps(own, subject))
    };
    specs
        .iter()
        .filter(has_part)
        .map(|spec| spec.name.clone())
        .collect()
}

/// Returns the error for a subject that no stream carries.
pub(crate) fn no_stream(specs: &[StreamSpec], subject: &str) -> BrokerError {
    let described: Vec<String> = specs
        .iter()
        .map(|spec| format!("`{}` ({})", spec.name, spec.subjects.join(", ")))
        .collect();
    let known = if described.is_empty() {
        "none".to_owned()
    } else {
        described.join(", ")
    };
    let message = format!(
        "no stream carries subject `{subject}`; start or provision the service that owns the stream, or add the stream with `JetStream::builder().stream(..)` \
         (configured streams: {known})"
    );
    BrokerError::new(BrokerErrorKind::Configuration, message)
}
