//! Removes a subject from a consumer's durables, at an operator's command.

use std::sync::Arc;

use outbox_core::{
    broker::{BrokerError, BrokerErrorKind},
    subject,
};

use super::{plan::DurableLookup, reader::ConsumerReader};
use crate::{durable::spec::FilterRemoval, scope::MissingOwner};

impl ConsumerReader {
    /// Stops the delivery of the subject `removed`. `self.spec.subjects` are the subjects that the consumer keeps, and
    /// all other filters are removed from its durables.
    ///
    /// Returns `true` when that is done. Returns `false` and changes nothing if a kept subject also matches `removed`,
    /// as a wildcard can.
    pub(crate) async fn unsubscribe(&self, removed: &str) -> Result<bool, BrokerError> {
        let Self {
            api,
            positions,
            scope,
            ..
        } = self;
        let name = self.name();
        let mut durables = Vec::new();
        for stream in self.streams_to_change(removed).await? {
            let settings = match positions.of(&stream, &name).stream_settings() {
                Some(settings) => settings,
                None => Arc::new(self.provision.settings(&stream).await?),
            };
            let durable = self.durable(&stream, &self.subjects(), &settings)?;
            let is_needed =
                |filter: &String| subject::covers(&scope.namespace.plain(filter), removed);
            if durable.filters.iter().any(is_needed) {
                return Ok(false);
            }
            durables.push((durable, settings));
        }
        let mut unneeded = Vec::new();
        for (durable, settings) in durables {
            let stream = &durable.stream;
            let info = match api.consumer(stream, &name).await {
                Ok(info) => info,
                Err(error) if error.is_missing() => continue,
                Err(error) => return Err(durable.api_error(&error, "read the settings of")),
            };
            durable.check_owner(&info, MissingOwner::Accept)?;
            if durable.remove_extra_filters(api, &info).await? == FilterRemoval::NoFilterLeft {
                let Some(subjects) = self.locate().await?.streams.remove(stream) else {
                    unneeded.push(durable);
                    continue;
                };
                self.durable(stream, &subjects, &settings)?
                    .replace_filters(api, &info)
                    .await?;
            }
        }
        for durable in unneeded {
            let deleted = api.delete_consumer(&durable.stream, &name).await;
            deleted.map_err(|error| durable.api_error(&error, "delete"))?;
            tracing::info!("{durable} is deleted, because no handler needs its subjects");
        }
        Ok(true)
    }

    /// Returns the streams of the subjects that the consumer keeps. Also returns each stream that can store the subject
    /// `removed` and has a durable of the consumer.
    async fn streams_to_change(&self, removed: &str) -> Result<Vec<String>, BrokerError> {
        let mut streams = self.streams().await?;
        let subject = self.scope.namespace.subject(removed);
        let located = match self.api.streams_of(&subject).await {
            Ok(located) => located,
            Err(error) if error.is_denied() => Vec::new(),
            Err(error) => return Err(error.while_doing("find the stream of a removed handler")),
        };
        // A stream's `subject_transform` stores messages under other subjects, which the stream's settings do not list.
        // So a subject for which the server finds no stream can be in any stream.
        let is_transformed = located.is_empty();
        if !is_transformed && located.iter().all(|stream| streams.contains(stream)) {
            return Ok(streams);
        }
        for stream in self.streams_to_search(&self.locate().await?).await? {
            if streams.contains(&stream) || (!is_transformed && !located.contains(&stream)) {
                continue;
            }
            match self.find_durable(&stream).await {
                DurableLookup::Found(_) => streams.push(stream),
                DurableLookup::Absent => {}
                DurableLookup::NoAnswer => {
                    let message = format!(
                        "consumer `{}` cannot unsubscribe, because stream `{stream}` does not answer",
                        self.spec.name
                    );
                    return Err(BrokerError::new(BrokerErrorKind::Unavailable, message));
                }
            }
        }
        Ok(streams)
    }
}
