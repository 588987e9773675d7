//! Records that a durable was deleted because its handlers were removed.
//!
//! A build without the handlers drops their messages from the consumer's queue in the database. These messages were acknowledged when they
//! entered the queue. So a process that has the handlers must not create the durable again at the position that it knows, as it does after
//! an operator's deletion. The record is a time in the metadata of the consumer's other durables.

use outbox_core::broker::BrokerError;
use time::OffsetDateTime;

use super::{position::server_time, spec::Durable};
use crate::api::{Api, ConsumerInfo, metadata};

impl Durable {
    /// Deletes a durable that no handler needs. `kept` are the other durables of its consumer.
    pub(crate) async fn delete_unneeded(
        &self,
        api: &Api,
        info: &ConsumerInfo,
        kept: &[Self],
    ) -> Result<(), BrokerError> {
        // The two times can come from different servers.
        let time = std::cmp::max_by_key(&info.ts, &info.created, |time| server_time(time));
        for other in kept {
            let mut settings = other.info(api).await?.config;
            metadata::set(&mut settings, &self.unsubscribed_key(), Some(time));
            other.update(api, &settings).await?;
        }
        let deleted = api.delete_consumer(&self.stream, &self.name).await;
        deleted.map_err(|error| self.refused(&error, "delete"))?;
        tracing::info!("{self} is deleted, because no handler needs its subjects");
        Ok(())
    }

    /// Whether [`delete_unneeded`](Self::delete_unneeded) has deleted the durable since it was `created`.
    pub(super) async fn was_unsubscribed(
        &self,
        api: &Api,
        created: OffsetDateTime,
    ) -> Result<bool, BrokerError> {
        let (name, key) = (&self.name, self.unsubscribed_key());
        for stream in &self.other_streams {
            let settings = match api.consumer(stream, name).await {
                Ok(info) => info.config,
                Err(error) if error.is_missing() => continue,
                Err(error) => {
                    return Err(error.while_doing(format_args!(
                        "read the settings of consumer `{name}` of stream `{stream}`"
                    )));
                }
            };
            if metadata::get(&settings, &key).is_some_and(|time| server_time(time) >= created) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn unsubscribed_key(&self) -> String {
        format!("outbox.unsubscribed.{}", self.stream)
    }
}
