//! Reads the messages of one filter in a range of a stream, fast and with a bound in bytes.
//!
//! The stream's leader names each next message, so a replica that lags hides none. A temporary consumer then sends a page of the
//! following ones. Without that consumer, for example in an account at its limit, each message takes a request.

use std::{ops::RangeInclusive, sync::Arc};

use tokio::sync::OnceCell;

use super::{Api, ApiError, Part, Peek, RawStreamMessage, peek};
use crate::connection::{ConnectSettings, ReconnectingClient};

/// A shorter range is not worth a consumer.
const SHORTEST_PAGE: u64 = 64;

/// A connection for pages, which opens at its first use. async-nats ends a connection that receives an invalid header.
#[derive(Clone)]
pub(crate) struct SideConnection {
    settings: Arc<ConnectSettings>,
    api: Arc<OnceCell<Api>>,
}

impl SideConnection {
    pub(crate) fn new(settings: &Arc<ConnectSettings>) -> Self {
        Self {
            settings: Arc::clone(settings),
            api: Arc::default(),
        }
    }

    async fn beside(&self, main: &Api) -> &Api {
        let open = async || {
            let client = ReconnectingClient::open(Arc::clone(&self.settings));
            let _ = client.first_attempt().await;
            main.with_client(client)
        };
        self.api.get_or_init(open).await
    }
}

pub(crate) struct RangeReader {
    api: Api,
    side: SideConnection,
    stream: String,
    filter: String,
    part: Part,
    /// The sequences that are left.
    range: RangeInclusive<u64>,
    page: Option<Peek>,
    /// Why the server gives no pages.
    pub(crate) refusal: Option<ApiError>,
}

impl RangeReader {
    pub(crate) fn new(
        api: &Api,
        side: SideConnection,
        (stream, filter): (&str, &str),
        part: Part,
        range: RangeInclusive<u64>,
    ) -> Self {
        Self {
            api: api.clone(),
            side,
            stream: stream.to_owned(),
            filter: filter.to_owned(),
            part,
            range,
            page: None,
            refusal: None,
        }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<RawStreamMessage>, ApiError> {
        if self.range.is_empty() {
            return Ok(None);
        }
        let mut found = match &mut self.page {
            Some(page) => page.next().await.unwrap_or_default(),
            None => None,
        };
        let last = *self.range.end();
        if found.is_none() {
            found = self
                .api
                .next_message(&self.stream, &self.filter, *self.range.start(), self.part)
                .await?;
            self.page = match &found {
                Some(found) if last.saturating_sub(found.sequence) >= SHORTEST_PAGE => {
                    self.open_page(found.sequence + 1).await
                }
                _ => None,
            };
        }
        let found = found.filter(|found| found.sequence <= last);
        self.range = found
            .as_ref()
            .map_or(last, |found| found.sequence)
            .saturating_add(1)..=last;
        Ok(found)
    }

    async fn open_page(&mut self, first: u64) -> Option<Peek> {
        if self.refusal.is_some() {
            return None;
        }
        let api = self.side.beside(&self.api).await;
        match api
            .peek(&self.stream, self.part, peek::for_page(&self.filter, first))
            .await
        {
            Ok(page) => return Some(page),
            Err(error) if error.is_denied() || matches!(error, ApiError::Refused(_)) => {
                self.refusal = Some(error)
            }
            Err(_) => {}
        }
        None
    }
}
