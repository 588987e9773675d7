//! Implements the steps that a pull repeats. The parent module describes the states that these steps change.

use std::{
    fmt,
    time::{Duration, Instant},
};

use outbox_core::broker::{BrokerError, BrokerErrorKind};

use super::{
    StreamSubscription,
    pull_inbox::{Arrival, PullDecision, PullInbox, PullKind},
    status::PullStatus,
};

const SHORT_PAUSE: Duration = Duration::from_millis(250);
const LONG_PAUSE: Duration = Duration::from_secs(1);

impl StreamSubscription {
    /// Buffers a message, or changes the subscription's state after a status or the end of the connection.
    pub(super) fn handle_arrival(&mut self, arrival: Arrival) -> Result<(), BrokerError> {
        match arrival {
            Arrival::Message(message) => self.arrived.push_back(*message),
            Arrival::Closed => {
                if let Some(inbox) = self.inbox.take()
                    && inbox.demand.outstanding() > 0
                {
                    self.losses.record();
                }
            }
            Arrival::Status(
                PullStatus::Heartbeat | PullStatus::Ended { .. } | PullStatus::OutOfBytes { .. },
            ) => {}
            Arrival::Status(PullStatus::Paused { why, .. }) => {
                tracing::info!("{self}: the server ended a pull request: {why}");
                // The cluster has elected another server as the leader. That server may lack the stream's last
                // messages, so a check for lost messages starts.
                if why.to_ascii_lowercase().contains("leader") {
                    self.start_truncation_check();
                }
                self.paused_until = Some(Instant::now() + SHORT_PAUSE);
            }
            Arrival::Status(PullStatus::NoResponders) => {
                self.needs_lookup = true;
                self.paused_until = Some(Instant::now() + SHORT_PAUSE);
            }
            Arrival::Status(PullStatus::Deleted) => {
                return Err(self.error(BrokerErrorKind::Other, "was deleted"));
            }
            Arrival::Status(PullStatus::Unusable { why }) => {
                return Err(self.error(
                    BrokerErrorKind::Configuration,
                    format_args!("cannot be pulled from: {why}"),
                ));
            }
        }
        Ok(())
    }

    fn start_truncation_check(&mut self) {
        self.truncation_check
            .start(&self.api, &self.durable, &self.position);
    }

    /// Handles all arrivals that the inbox has already received, without waiting.
    pub(super) fn drain_inbox(&mut self) -> Result<(), BrokerError> {
        while let Some(arrival) = self.inbox.as_mut().and_then(PullInbox::try_next) {
            self.handle_arrival(arrival)?;
        }
        Ok(())
    }

    /// Drops the buffered messages if no pull has run for half of the ack wait. The server may redeliver them to
    /// another process before a handler here could finish them.
    pub(super) fn drop_stale(&mut self) -> Result<(), BrokerError> {
        let idle_time = self.last_polled.elapsed();
        self.last_polled = Instant::now();
        if idle_time > self.durable.ack_wait / 2 {
            self.drain_inbox()?;
            if !self.arrived.is_empty() {
                tracing::warn!(
                    "{self}: {} messages waited too long here and will be delivered again",
                    self.arrived.len()
                );
                self.arrived.clear();
            }
        }
        Ok(())
    }

    /// Opens the [`PullInbox`], the NATS subscription that receives the deliveries, if none is open. Waits for a
    /// connection if necessary.
    pub(super) async fn ensure_inbox(&mut self) -> Result<(), BrokerError> {
        if self.inbox.is_some() {
            return Ok(());
        }
        let connection = self.api.client.connected().await?;
        if self.losses.is_search_due() {
            let found = self.losses.search(&self.api, &self.durable).await;
            self.ready.extend(found);
        }
        match PullInbox::open(connection).await {
            Ok(inbox) => {
                self.inbox = Some(inbox);
                // The connection may have ended because the server crashed and lost messages.
                if self.has_connected {
                    self.start_truncation_check();
                }
                self.has_connected = true;
            }
            // The connection has just ended. The pause gives the client time to replace it.
            Err(_) => tokio::time::sleep(SHORT_PAUSE).await,
        }
        Ok(())
    }

    /// Checks that the durable still exists, and clears `needs_lookup` unless the server fails to answer.
    ///
    /// No pull request is sent until the server has answered this lookup. If requests reach the server and its answers
    /// do not arrive, the delivered messages would be lost on the way, and redelivered only after the ack wait.
    async fn look_up_durable(&mut self) -> Result<(), BrokerError> {
        match self
            .api
            .consumer(&self.durable.stream, &self.durable.name)
            .await
        {
            Err(error) if error.is_missing() => {
                return Err(self.error(BrokerErrorKind::Other, "is gone"));
            }
            Err(error) if !error.is_denied() => {
                tracing::warn!("{self} cannot be looked up: {error}");
                self.paused_until = Some(Instant::now() + LONG_PAUSE);
            }
            // Without the permission for the lookup, only the next pull request can show whether the durable exists.
            Ok(_) | Err(_) => {
                self.needs_lookup = false;
                self.start_truncation_check();
            }
        }
        Ok(())
    }

    /// Sends a pull request if the subscription's state allows one, and the open requests do not cover `demand`.
    pub(super) async fn request_messages(
        &mut self,
        demand: usize,
        kind: PullKind,
    ) -> Result<(), BrokerError> {
        if self
            .paused_until
            .is_some_and(|until| until > Instant::now())
        {
            return Ok(());
        }
        self.paused_until = None;
        if self.needs_lookup {
            self.look_up_durable().await?;
            if self.needs_lookup {
                return Ok(());
            }
        }
        let Some(inbox) = &mut self.inbox else {
            return Ok(());
        };
        match inbox.decide(&self.pull_subject, demand, &self.timing) {
            PullDecision::Request(batch) => {
                // A request that waits can outlast an earlier wait for the end of all requests.
                if !matches!(kind, PullKind::NoWait) {
                    self.end_deadline = None;
                }
                let sent = inbox
                    .request(&self.pull_subject, batch, &self.timing, kind)
                    .await;
                // If the connection has ended, the inbox reports that as its next arrival.
                if sent.is_err() {
                    self.paused_until = Some(Instant::now() + SHORT_PAUSE);
                }
            }
            PullDecision::Covered => {}
            PullDecision::ServerSilent => {
                tracing::warn!(
                    "consumer `{}` of stream `{}`: the server does not answer a pull request; sending a new one",
                    self.durable.name,
                    self.durable.stream
                );
                inbox.demand.reset();
                self.needs_lookup = true;
            }
            PullDecision::Denied(text) => {
                return Err(self.error(
                    BrokerErrorKind::Configuration,
                    format_args!("cannot be pulled from: {text}"),
                ));
            }
        }
        Ok(())
    }

    /// Waits for one arrival and handles it. The wait is limited, so that the caller's loop notices the end of a pause,
    /// missed heartbeats and the signal to subscribe again.
    pub(super) async fn wait_for_arrival(&mut self) -> Result<(), BrokerError> {
        if self.needs_lookup && self.paused_until.is_none() {
            return Ok(());
        }
        // The wait stays below half of the ack wait. After a longer wait, `drop_stale` would assume that the caller had
        // stopped pulling, and would drop the buffered messages.
        let mut max_wait = Duration::from_secs(1).min(self.durable.ack_wait / 4);
        if let Some(until) = self.paused_until {
            max_wait = max_wait.min(until.saturating_duration_since(Instant::now()));
        }
        let Some(inbox) = &mut self.inbox else {
            return Ok(());
        };
        if let Ok(arrival) =
            tokio::time::timeout(max_wait.max(Duration::from_millis(1)), inbox.next()).await
        {
            self.handle_arrival(arrival)?;
        }
        Ok(())
    }

    fn error(&self, kind: BrokerErrorKind, what: impl fmt::Display) -> BrokerError {
        BrokerError::new(kind, format!("{self} {what}"))
    }
}
