//! The properties of librdkafka: defaults, those that the guarantees need, and the user's.

use std::collections::BTreeSet;

use outbox_core::broker::BrokerError;
use rdkafka::{ClientConfig, config::RDKafkaLogLevel};

/// The user can change these.
const DEFAULTS: [(&str, &str); 13] = [
    ("client.id", "outbox"),
    ("socket.keepalive.enable", "true"),
    ("reconnect.backoff.max.ms", "1000"),
    // The default of Kafka's topics. That of librdkafka is below the limit of `publish`.
    ("message.max.bytes", "1048588"),
    // New topics and partitions are found within this time.
    ("topic.metadata.refresh.interval.ms", "5000"),
    // Shorter than `message.timeout.ms`, so that an unknown topic is reported as that.
    ("topic.metadata.propagation.max.ms", "2000"),
    // The relay sends one event per key at a time, so each wait limits the rate of a key.
    ("linger.ms", "1"),
    // They end before `message.timeout.ms`, so that a failure has the error of the broker. The relay tries again.
    ("retries", "4"),
    // As long as the lease of the process that reads a consumer.
    ("session.timeout.ms", "10000"),
    ("heartbeat.interval.ms", "1000"),
    // A backlog stays in the broker. These two limit what a consumer fetches ahead.
    ("queued.max.messages.kbytes", "4096"),
    ("queued.min.messages", "5000"),
    // The default pauses for a second whenever one of these limits is reached.
    ("fetch.queue.backoff.ms", "10"),
];

const LOSS: &str = "events could be lost";
const ORDER: &str = "the events of a key could change their order";
const STALL: &str = "events could wait without a reported reason";
const GROUP: &str = "outbox manages the consumer groups";

/// The names of a property, its only allowed value, and what another value would break. An empty value is not set.
const FIXED: [(&[&str], &str, &str); 15] = [
    (&["acks", "request.required.acks"], "all", LOSS),
    (&["enable.auto.commit", "auto.commit.enable"], "false", LOSS),
    (&["auto.offset.reset"], "earliest", LOSS),
    (&["test.mock.num.brokers"], "0", LOSS),
    (&["enable.idempotence"], "true", ORDER),
    // Java's partitioner, which Debezium uses, too.
    (&["partitioner"], "murmur2_random", ORDER),
    (
        &["message.timeout.ms", "delivery.timeout.ms"],
        "5000",
        STALL,
    ),
    (&["delivery.report.only.error"], "false", STALL),
    (&["transactional.id"], "", STALL),
    (&["group.id", "group.instance.id"], "", GROUP),
    (&["group.protocol"], "classic", GROUP),
    (&["enable.partition.eof"], "false", GROUP),
    (
        &["isolation.level"],
        "read_committed",
        "records of aborted transactions would be handled",
    ),
    (
        &["allow.auto.create.topics"],
        "false",
        "a misspelled subject would create an unread topic",
    ),
    (
        &["bootstrap.servers", "metadata.broker.list"],
        "",
        "`connect` takes the servers",
    ),
];

/// A property whose name has one of these words is secret.
const SECRET: [&str; 5] = ["password", "passphrase", "secret", "pem", ".config"];

/// It has secrets, and so is not `Debug`.
pub(super) struct Settings {
    pub(super) servers: Vec<String>,
    pub(super) config: ClientConfig,
    /// The topics that may be compacted.
    pub(super) compacted: BTreeSet<String>,
    secrets: Vec<String>,
}

impl Settings {
    pub(super) fn new(
        servers: &str,
        given: Vec<(String, String)>,
        compacted: BTreeSet<String>,
    ) -> Result<Self, BrokerError> {
        let servers: Vec<_> = servers.split(',').map(|it| it.trim().to_owned()).collect();
        if servers.iter().any(|it| it.is_empty() || it.contains('@')) {
            return Err(BrokerError::configuration(
                "the servers of Kafka must be `host:port`, separated by commas; give credentials with `.set(\"sasl.password\", ..)`",
            ));
        }
        let (mut config, mut secrets) = (ClientConfig::new(), Vec::new());
        let fixed = FIXED.iter().filter(|(_, value, _)| !value.is_empty());
        let fixed = fixed.filter_map(|(names, value, _)| Some((*names.first()?, *value)));
        for (name, value) in fixed.chain(DEFAULTS) {
            config.set(name, value);
        }
        for (name, value) in given {
            // librdkafka also accepts the properties of topics with this prefix.
            let short = name.strip_prefix("topic.").unwrap_or(&name);
            match FIXED.iter().find(|(names, ..)| names.contains(&short)) {
                Some((_, allowed, _)) if *allowed == value => continue,
                Some((.., why)) => {
                    let message = format!("remove the Kafka setting `{name}`: {why}");
                    return Err(BrokerError::configuration(message));
                }
                None => {}
            }
            if !value.is_empty() && SECRET.iter().any(|word| name.contains(word)) {
                secrets.push(value.clone());
            }
            match name.as_str() {
                // Two names of one property would be applied in a random order.
                "queue.buffering.max.ms" => config.set("linger.ms", value),
                "message.send.max.retries" => config.set("retries", value),
                _ => config.set(name, value),
            };
        }
        config.set("bootstrap.servers", servers.join(","));
        // `Context` needs the warnings, and `tracing` filters the rest.
        config.set_log_level(RDKafkaLogLevel::Debug);
        Ok(Self {
            servers,
            config,
            compacted,
            secrets,
        })
    }

    /// Removes the secrets from a text of librdkafka or of a broker.
    pub(super) fn redact(&self, text: &str) -> String {
        let hide = |text: String, secret: &String| text.replace(secret, "***");
        self.secrets.iter().fold(text.to_owned(), hide)
    }
}
