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
    /// The end of the pause. Tokio's mutex is fair, so it is also the queue.
    paused_until: Mutex<Option<Instant>>,
    /// A client holds one place in the queue at a time, however many requests it sends.
    clients: parking_lot::Mutex<HashMap<Option<IpAddr>, Weak<Mutex<()>>>>,
}

impl Throttle {
    /// Runs `check` when it is the client's turn. `None` is a wrong guess of `secret`.
    pub(super) async fn check<T>(
        &self,
        client: Option<IpAddr>,
        secret: &'static str,
        check: impl FnOnce() -> Option<T>,
    ) -> Option<T> {
        let _place = self.queue_of(client).lock_owned().await;
        let mut paused_until = self.paused_until.lock().await;
        // The pause comes before the check, so a client cannot skip it by closing its connection.
        if let Some(end) = *paused_until {
            sleep_until(end).await;
        }
        let found = check();
        if found.is_none() {
            *paused_until = Some(Instant::now() + PAUSE);
            let client = client.map(tracing::field::display);
            tracing::warn!(client, "the dashboard refused a wrong {secret}");
        }
        found
    }

    fn queue_of(&self, client: Option<IpAddr>) -> Arc<Mutex<()>> {
        let mut clients = self.clients.lock();
        clients.retain(|_, queue| queue.strong_count() > 0);
        let queue = clients.get(&client).and_then(Weak::upgrade);
        let queue = queue.unwrap_or_default();
        clients.insert(client, Arc::downgrade(&queue));
        queue
    }
}
