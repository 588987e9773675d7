//! Removes the subjects of removed handlers from a consumer's durables.

use std::sync::Arc;

use outbox_core::{broker::BrokerError, subject};

use super::reader::Reader;

impl Reader {
    /// Keeps only the reader's subjects, unless one of them matches the `delivered` subject. Returns whether none does.
    pub(crate) async fn unsubscribe(&self, delivered: &str) -> Result<bool, BrokerError> {
        let Self {
            api,
            positions,
            scope,
            ..
        } = self;
        let (name, mut durables) = (self.name(), Vec::new());
        for stream in self.streams().await? {
            let settings = match positions.of(&stream, &name).stream_settings() {
                Some(settings) => settings,
                None => Arc::new(self.provision.inspect(&stream).await?),
            };
            let durable = self.durable(&stream, &self.subjects(), &settings)?;
            let is_needed =
                |filter: &String| subject::matches(&scope.namespace.plain(filter), delivered);
            if durable.filters.iter().any(is_needed) {
                return Ok(false);
            }
            durables.push((durable, settings));
        }
        for (durable, settings) in durables {
            let stream = &durable.stream;
            let info = match api.consumer(stream, &name).await {
                Ok(info) => info,
                Err(error) if error.is_missing() => continue,
                Err(error) => return Err(durable.refused(&error, "read the settings of")),
            };
            durable.check_owner(&info, false)?;
            if durable.remove_extra_filters(api, &info).await? {
                continue;
            }
            match self.locate().await?.streams.get(stream) {
                Some(subjects) => {
                    self.durable(stream, subjects, &settings)?
                        .replace_filters(api, &info)
                        .await?
                }
                None => {
                    let deleted = api.delete_consumer(stream, &name).await;
                    deleted.map_err(|error| durable.refused(&error, "delete"))?;
                    tracing::info!("{durable} is deleted, because no handler needs its subjects");
                }
            }
        }
        Ok(true)
    }
}
