//! This module combines the properties of librdkafka: outbox's defaults, the values that the guarantees need, and the
//! user's values.

use std::collections::BTreeSet;

use outbox_core::broker::BrokerError;
use rdkafka::{ClientConfig, config::RDKafkaLogLevel};

/// outbox's defaults for properties of librdkafka. The user can change them.
const DEFAULTS: [(&str, &str); 13] = [
    ("client.id", "outbox"),
    ("socket.keepalive.enable", "true"),
    ("reconnect.backoff.max.ms", "1000"),
    // This is the default size limit of Kafka's topics. librdkafka's default is lower, and would refuse events that
    // `publish` accepts.
    ("message.max.bytes", "1048588"),
    // New topics and partitions are found within this time.
    ("topic.metadata.refresh.interval.ms", "5000"),
    // This time is shorter than `message.timeout.ms`, so that an unknown topic is reported as unknown, and not as a
    // time-out.
    ("topic.metadata.propagation.max.ms", "2000"),
    // The relay sends one event per key at a time, so the time for which the producer waits to fill a batch limits the
    // events per second of a key.
    ("linger.ms", "1"),
    // The retries end before `message.timeout.ms`, so that a failure has the broker's error. The relay tries again
    // later.
    ("retries", "4"),
    // Kafka removes a silent member from its group after this time. The lease of the process that reads a consumer's
    // records is as long, so both expire together.
    ("session.timeout.ms", "10000"),
    ("heartbeat.interval.ms", "1000"),
    // The next two properties limit what a consumer fetches ahead, so that a backlog stays in the broker.
    ("queued.max.messages.kbytes", "4096"),
    ("queued.min.messages", "5000"),
    // With librdkafka's default, a consumer would pause for a second whenever it reaches one of the two limits above.
    ("fetch.queue.backoff.ms", "10"),
];

const LOSS: &str = "events could be lost";
const ORDER: &str = "the events of a key could change their order";
const STALL: &str = "events could wait without a reported reason";
const GROUP: &str = "outbox manages the consumer groups";

/// A property that the user cannot change.
struct FixedProperty {
    /// The property's name and its aliases.
    names: &'static [&'static str],
    /// The only allowed value. A property with an empty value stays unset.
    value: &'static str,
    /// The reason why another value is refused.
    why: &'static str,
}

const fn fixed(
    names: &'static [&'static str],
    value: &'static str,
    why: &'static str,
) -> FixedProperty {
    FixedProperty { names, value, why }
}

const FIXED: [FixedProperty; 15] = [
    fixed(&["acks", "request.required.acks"], "all", LOSS),
    fixed(&["enable.auto.commit", "auto.commit.enable"], "false", LOSS),
    fixed(&["auto.offset.reset"], "earliest", LOSS),
    fixed(&["test.mock.num.brokers"], "0", LOSS),
    fixed(&["enable.idempotence"], "true", ORDER),
    // This is the partitioner of Java's client, which Debezium uses, too. So all producers put a key in one partition.
    fixed(&["partitioner"], "murmur2_random", ORDER),
    fixed(
        &["message.timeout.ms", "delivery.timeout.ms"],
        "5000",
        STALL,
    ),
    fixed(&["delivery.report.only.error"], "false", STALL),
    fixed(&["transactional.id"], "", STALL),
    fixed(&["group.id", "group.instance.id"], "", GROUP),
    fixed(&["group.protocol"], "classic", GROUP),
    fixed(&["enable.partition.eof"], "false", GROUP),
    fixed(
        &["isolation.level"],
        "read_committed",
        "records of aborted transactions would be handled",
    ),
    fixed(
        &["allow.auto.create.topics"],
        "false",
        "a misspelled subject would create an unread topic",
    ),
    fixed(
        &["bootstrap.servers", "metadata.broker.list"],
        "",
        "`connect` takes the servers",
    ),
];

/// A property whose name has one of these words is secret.
const SECRET: [&str; 5] = ["password", "passphrase", "secret", "pem", ".config"];

/// The settings of all clients. They contain secrets, so the type does not implement `Debug`.
pub(super) struct KafkaSettings {
    pub(super) servers: Vec<String>,
    pub(super) config: ClientConfig,
    /// The topics that may be compacted.
    pub(super) compacted: BTreeSet<String>,
    secrets: Vec<String>,
}

impl KafkaSettings {
    pub(super) fn new(
        servers: &str,
        given: Vec<(String, String)>,
        compacted: BTreeSet<String>,
    ) -> Result<Self, BrokerError> {
        let servers: Vec<_> = servers
            .split(',')
            .map(|server| server.trim().to_owned())
            .collect();
        if servers
            .iter()
            .any(|server| server.is_empty() || server.contains('@'))
        {
            return Err(BrokerError::configuration(
                "the servers of Kafka must be `host:port`, separated by commas; give credentials with \
                 `.set(\"sasl.password\", ..)`",
            ));
        }
        let mut config = ClientConfig::new();
        let mut secrets = Vec::new();
        let with_value = FIXED.iter().filter(|property| !property.value.is_empty());
        let required =
            with_value.filter_map(|property| Some((*property.names.first()?, property.value)));
        for (name, value) in required.chain(DEFAULTS) {
            config.set(name, value);
        }
        for (name, value) in given {
            // librdkafka also accepts the properties of topics with this prefix.
            let short = name.strip_prefix("topic.").unwrap_or(&name);
            match FIXED
                .iter()
                .find(|property| property.names.contains(&short))
            {
                Some(property) if property.value == value => continue,
                Some(FixedProperty { why, .. }) => {
                    let message = format!("remove the Kafka setting `{name}`: {why}");
                    return Err(BrokerError::configuration(message));
                }
                None => {}
            }
            if !value.is_empty() && SECRET.iter().any(|word| name.contains(word)) {
                secrets.push(value.clone());
            }
            match name.as_str() {
                // An alias replaces the default under the default's name. librdkafka would apply two names of one
                // property in a random order.
                "queue.buffering.max.ms" => config.set("linger.ms", value),
                "message.send.max.retries" => config.set("retries", value),
                _ => config.set(name, value),
            };
        }
        config.set("bootstrap.servers", servers.join(","));
        // All log lines are requested, because `ClientCallbacks` finds an offset reset among the warnings. `tracing`
        // filters the other lines.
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
