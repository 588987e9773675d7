//! The copy of a dead letter that its consumer handles again.

use crate::api::Api;

/// The copy by which a dead letter is replayed: of no use once it is settled.
#[derive(Debug, Clone)]
pub(crate) struct ReplayCopy {
    pub(crate) stream: String,
    pub(crate) sequence: u64,
    /// Where the body is, if it is apart.
    pub(crate) body: Option<u64>,
}

impl ReplayCopy {
    /// The message has been handled.
    pub(crate) async fn done(&self, api: &Api) {
        self.delete(api, self.sequence).await;
        if let Some(body) = self.body {
            self.delete(api, body).await;
        }
    }

    /// The message was given up again: its new letter refers to the same body.
    pub(crate) async fn given_up(&self, api: &Api) {
        self.delete(api, self.sequence).await;
    }

    async fn delete(&self, api: &Api, sequence: u64) {
        // It is settled: what is left only takes up room.
        if let Err(error) = api.delete_message(&self.stream, sequence).await {
            tracing::warn!(
                "message {sequence} of stream `{}` is no longer needed, but cannot be deleted: {error}",
                self.stream
            );
        }
    }
}
