//! Lets the delays of JetStream follow the test clock.
//!
//! The server has no such clock. So this observes each `-NAK` with a delay, and sends another one without a delay when
//! the test clock has passed it.

use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant, SystemTime},
};

use async_nats::{Client, Subject};
use futures_util::StreamExt;
use outbox::store::ManualClock;

/// The server redelivers a message that is due so soon. A second `-NAK` could arrive after that, and cause a copy.
const SOON: Duration = Duration::from_secs(2);

pub(super) struct DelayedNaks {
    client: Client,
    /// When each is due by the test clock and by the server's clock.
    naks: Arc<Mutex<Vec<(SystemTime, Instant, Subject)>>>,
}

impl DelayedNaks {
    pub(super) async fn observe(client: Client, clock: ManualClock) -> Self {
        let mut answers = client.subscribe("$JS.ACK.>").await.unwrap();
        client.flush().await.unwrap();
        let naks = Arc::<Mutex<Vec<_>>>::default();
        let seen = Arc::clone(&naks);
        tokio::spawn(async move {
            while let Some(answer) = answers.next().await {
                if let Some(options) = answer.payload.strip_prefix(b"-NAK ") {
                    let options: serde_json::Value = serde_json::from_slice(options).unwrap();
                    let delay = Duration::from_nanos(options["delay"].as_u64().unwrap());
                    let nak = (clock.now() + delay, Instant::now() + delay, answer.subject);
                    seen.lock().unwrap().push(nak);
                }
            }
        });
        Self { client, naks }
    }

    pub(super) fn next_due(&self) -> Option<SystemTime> {
        self.naks.lock().unwrap().iter().map(|nak| nak.0).min()
    }

    pub(super) async fn redeliver_until(&self, now: SystemTime) {
        let due: Vec<_> = self
            .naks
            .lock()
            .unwrap()
            .extract_if(.., |nak| nak.0 <= now)
            .collect();
        for (_, really_due, subject) in due {
            if really_due > Instant::now() + SOON {
                self.client.request(subject, "-NAK".into()).await.unwrap();
            }
        }
    }
}
