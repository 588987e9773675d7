//! Limits how fast secrets can be guessed.
//!
//! Checks wait in a queue and are never refused, so wrong guesses delay the right token but cannot lock it out.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::{
    sync::Mutex,
    time::{Instant, sleep_until},
};

/// The pause after a wrong guess.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct Throttle {
    /// The time at which the pause after the last wrong guess ends. Tokio's mutex is fair, so the checks that wait for
    /// this mutex form the queue.
    paused_until: Mutex<Option<Instant>>,
    /// One lock per client, which a check takes before it joins the queue. A client therefore holds one position in the
    /// queue, and its many requests cannot push other clients back.
    clients: parking_lot::Mutex<HashMap<Option<IpAddr>, Weak<Mutex<()>>>>,
}

impl Throttle {
    /// Runs `verify` when the client is first in the queue. If `verify` returns `None`, the guess was wrong, and the
    /// next check must wait. `secret` names the kind of secret in the log.
    pub(super) async fn check<T>(
        &self,
        client: Option<IpAddr>,
        secret: &'static str,
        verify: impl FnOnce() -> Option<T>,
    ) -> Option<T> {
        let _client_lock = self.client_lock(client).lock_owned().await;
        let mut paused_until = self.paused_until.lock().await;
        // The pause for a wrong guess is taken here, before the next check. If it came after the wrong guess instead, a
        // client could skip the pause by closing its connection.
        if let Some(end) = *paused_until {
            sleep_until(end).await;
        }
        let found = verify();
        if found.is_none() {
            *paused_until = Some(Instant::now() + PAUSE);
            let client = client.map(tracing::field::display);
            tracing::warn!(client, "the dashboard refused a wrong {secret}");
        }
        found
    }

    /// Returns the lock that all waiting requests of a client share, and forgets the clients that have no request.
    fn client_lock(&self, client: Option<IpAddr>) -> Arc<Mutex<()>> {
        let mut clients = self.clients.lock();
        clients.retain(|_, lock| lock.strong_count() > 0);
        let lock = clients
            .get(&client)
            .and_then(Weak::upgrade)
            .unwrap_or_default();
        clients.insert(client, Arc::downgrade(&lock));
        lock
    }
}
