//! This module creates the clients of librdkafka, receives their errors and logs, and runs their blocking calls on
//! threads.

use std::{
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use outbox_core::broker::BrokerError;
use rdkafka::{
    ClientContext,
    config::{FromClientConfigAndContext, RDKafkaLogLevel},
    consumer::ConsumerContext,
    error::{KafkaError, RDKafkaErrorCode as Code},
    types::RDKafkaConfRes,
};
use tokio::sync::{oneshot, watch};

use super::settings::KafkaSettings;

impl KafkaSettings {
    /// Creates a client. It connects in the background.
    pub(super) fn create<T>(
        &self,
        overrides: &[(&str, &str)],
        context: &ClientCallbacks,
    ) -> Result<Detached<T>, BrokerError>
    where
        T: FromClientConfigAndContext<ClientCallbacks> + Send + Sync + 'static,
    {
        // OpenSSL is initialised here, before librdkafka can do so. If librdkafka initialised it, OpenSSL would be
        // freed when the program ends, and a client's thread that still runs would then crash the program.
        openssl_sys::init();
        let mut config = self.config.clone();
        for (name, value) in overrides {
            config.set(*name, *value);
        }
        let created = config.create_with_context(context.clone());
        created
            .map(Detached::new)
            .map_err(|error| BrokerError::configuration(self.describe_error(error)))
    }

    /// Describes why a client could not be created. The text omits the value of a setting, because the value can be a
    /// secret.
    fn describe_error(&self, error: KafkaError) -> String {
        match error {
            KafkaError::ClientConfig(RDKafkaConfRes::RD_KAFKA_CONF_UNKNOWN, _, name, _) => {
                format!("the Kafka setting `{name}` is unknown; use the names of librdkafka")
            }
            KafkaError::ClientConfig(_, _, name, _) => {
                format!(
                    "this build of librdkafka does not accept the Kafka setting `{name}` with its value"
                )
            }
            other => self.redact(&format!("the settings of Kafka are wrong: {other}")),
        }
    }
}

/// The errors of a client's connections since a broker last answered.
#[derive(Debug, Clone, Default)]
pub(super) struct Outage {
    pub(super) reason: String,
    /// Whether all brokers are unreachable.
    pub(super) is_total: bool,
    /// Whether the login or the TLS handshake has failed.
    pub(super) is_refusal: bool,
}

/// Receives the errors and logs of a client.
#[derive(Clone)]
pub(super) struct ClientCallbacks {
    settings: Arc<KafkaSettings>,
    pub(super) outage: watch::Sender<Outage>,
    /// Whether librdkafka has reset a consumer's offset because Kafka no longer has that record. The flag is cleared
    /// after outbox has checked for lost records.
    pub(super) has_reset: Arc<AtomicBool>,
}

impl ClientCallbacks {
    pub(super) fn new(settings: &Arc<KafkaSettings>) -> Self {
        Self {
            settings: Arc::clone(settings),
            outage: watch::Sender::default(),
            has_reset: Arc::default(),
        }
    }

    /// Forgets the outage, because a broker has answered.
    pub(super) fn clear_outage(&self) {
        // The closure returns `false`, so that no watcher is notified. A notification would make the publisher's
        // session probe the brokers again.
        self.outage.send_if_modified(|outage| {
            *outage = Outage::default();
            false
        });
    }

    /// Describes a failed call. A time-out does not say why, so the last error of a connection is added.
    pub(super) fn explain(&self, error: &KafkaError) -> String {
        let code = match error {
            KafkaError::AdminOp(code) => Some(*code),
            other => other.rdkafka_error_code(),
        };
        let text = code.map_or_else(|| error.to_string(), |code| code.to_string());
        match self.outage.borrow().reason.as_str() {
            // librdkafka writes `Broker: ` before an error that a broker has sent. Such an error needs no connection
            // error as its cause.
            reason if reason.is_empty() || text.contains("Broker: ") => text,
            reason => format!("{text}, after {reason}"),
        }
    }
}

impl ClientContext for ClientCallbacks {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        let message = self.settings.redact(message);
        // Only this log line shows that librdkafka has continued at another offset, which means that records were lost.
        if facility == "OFFSET" && message.contains("offset reset") && message.contains("Broker:") {
            tracing::error!(
                detail = message,
                "Kafka no longer has the next records of a consumer; it continues with the oldest record"
            );
            self.has_reset.store(true, Ordering::Relaxed);
        } else {
            tracing::debug!(facility, "librdkafka: {message}");
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let code = error.rdkafka_error_code();
        let reason = self.settings.redact(reason);
        tracing::debug!(?code, "librdkafka: {reason}");
        // A broker that goes down during the login also causes an authentication error, although the credentials can be
        // right.
        let is_cut_off = ["Local: Broker transport failure", "Local: Timed out"]
            .iter()
            .any(|text| reason.contains(text));
        self.outage.send_modify(|outage| match code {
            // The text of this error only says how many brokers are down, so the earlier error stays as the reason.
            Some(Code::AllBrokersDown) => outage.is_total = true,
            Some(Code::Authentication | Code::SSL) if !is_cut_off => {
                outage.reason = reason;
                outage.is_refusal = true;
            }
            _ if outage.is_refusal => {}
            _ => outage.reason = reason,
        });
    }
}

impl ConsumerContext for ClientCallbacks {}

/// Runs a blocking call on a new thread. With tokio's `spawn_blocking`, the end of the program would wait for the call.
pub(super) fn blocking<T: Send + 'static>(
    call: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, BrokerError>> {
    let (sender, receiver) = oneshot::channel();
    let thread = thread::Builder::new().name("outbox-kafka".to_owned());
    // If the thread cannot start, the sender is dropped, and the future returns an error.
    drop(thread.spawn(move || drop(sender.send(call()))));
    async {
        let failed = |_| BrokerError::unavailable("a thread for a call to Kafka has failed");
        receiver.await.map_err(failed)
    }
}

/// A client that is dropped on another thread, because closing it waits for the brokers.
pub(super) struct Detached<T: Send + Sync + 'static> {
    client: Arc<T>,
    /// This field is dropped after `client`, so it holds the last reference, and moves that reference to another
    /// thread.
    last: LastReference<T>,
}

struct LastReference<T: Send + Sync + 'static>(Option<Arc<T>>);

impl<T: Send + Sync + 'static> Detached<T> {
    pub(super) fn new(client: T) -> Self {
        let client = Arc::new(client);
        let last = LastReference(Some(Arc::clone(&client)));
        Self { client, last }
    }

    /// Waits until the client is closed.
    pub(super) async fn close(mut self) {
        let last = self.last.0.take();
        drop(self);
        drop(blocking(move || drop(last)).await);
    }
}

impl<T: Send + Sync + 'static> Deref for Detached<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.client
    }
}

impl<T: Send + Sync + 'static> Drop for LastReference<T> {
    fn drop(&mut self) {
        if let Some(client) = self.0.take() {
            drop(blocking(move || drop(client)));
        }
    }
}
