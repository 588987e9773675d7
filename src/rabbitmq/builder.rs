//! This module has the settings of a connection to RabbitMQ, and checks them.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use lapin::{
    tcp::{OwnedIdentity, OwnedTLSConfig},
    uri::{AMQPScheme, AMQPUri},
};
use outbox_core::broker::{BrokerError, BrokerErrorKind};

use super::{
    RabbitMq,
    connection::{Endpoint, short_string, within_timeout},
};

/// The default heartbeat, in seconds. The server drops a frozen reader after two or three heartbeats, and the next
/// reader waits until then.
const HEARTBEAT: u16 = 10;

/// Settings of a connection to RabbitMQ. Created with [`RabbitMq::builder`]. [`connect`](Self::connect) connects.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct RabbitMqBuilder {
    exchange: Option<String>,
    existing_topology: bool,
    queues: BTreeMap<String, String>,
    root_certificates: Vec<PathBuf>,
    client_certificate: Option<ClientPemFiles>,
}

/// The PEM files with which the client identifies itself.
#[derive(Debug, Clone)]
struct ClientPemFiles {
    certificate: PathBuf,
    key: PathBuf,
}

impl RabbitMq {
    /// Connects with default settings. [`RabbitMqBuilder::connect`] describes the URL.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`RabbitMqBuilder::connect`].
    pub async fn connect(url: impl Into<String>) -> Result<Self, BrokerError> {
        Self::builder().connect(url).await
    }

    /// Creates a builder, to set the exchange and certificates.
    pub fn builder() -> RabbitMqBuilder {
        RabbitMqBuilder::default()
    }
}

impl RabbitMqBuilder {
    /// The name of the topic exchange. The names of the queues begin with it. Default: `events`.
    pub fn exchange(mut self, name: impl Into<String>) -> Self {
        self.exchange = Some(name.into());
        self
    }

    /// Uses the exchange, the queues and the bindings that RabbitMQ's operators have created. A queue can be a quorum
    /// queue or a classic one. The RabbitMQ user then needs no permission `configure`. By default, outbox declares the
    /// exchange, the queues and the bindings.
    ///
    /// outbox checks only that the exchange and the queues exist. It cannot check their bindings, their durability,
    /// their limits of deliveries, length and age, their single active consumer, or which database owns a queue.
    pub const fn existing_topology(mut self) -> Self {
        self.existing_topology = true;
        self
    }

    /// The queue of a consumer. `consumer` is `{service}.{consumer}`, such as `shop.mails`. Default:
    /// `{exchange}.{service}.{consumer}`.
    ///
    /// If you name one queue, name those of all consumers. The runtime refuses a consumer without one, so that a misspelt
    /// name is noticed. This does not apply with [`existing_topology`](Self::existing_topology).
    pub fn queue(mut self, consumer: impl Into<String>, name: impl Into<String>) -> Self {
        self.queues.insert(consumer.into(), name.into());
        self
    }

    /// Trusts the certificate authorities in a PEM file, in addition to those of the system. Needs `amqps://`.
    pub fn root_certificates(mut self, path: impl Into<PathBuf>) -> Self {
        self.root_certificates.push(path.into());
        self
    }

    /// Presents a client certificate. Both files are in the format PEM. Needs `amqps://`.
    pub fn client_certificate(
        mut self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        self.client_certificate = Some(ClientPemFiles {
            certificate: certificate.into(),
            key: key.into(),
        });
        self
    }

    /// Connects, and creates the exchange if it is missing. With [`existing_topology`](Self::existing_topology), a
    /// missing exchange is an error.
    ///
    /// `url` is an [AMQP URI](https://www.rabbitmq.com/docs/uri-spec), such as `amqp://user:password@host:5672/vhost`,
    /// or `amqps://..` for TLS. Percent-encode special characters in the user and the password. `?heartbeat=30` changes
    /// the heartbeat timeout from its default of 10 s.
    ///
    /// If the server does not answer within 5 s, `connect` logs a warning and returns `Ok`. The runtime keeps trying.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the URL or a certificate is invalid, if two consumers have one queue,
    /// if the server refuses the credentials or the virtual host, or if
    /// the exchange cannot be declared.
    pub async fn connect(self, url: impl Into<String>) -> Result<RabbitMq, BrokerError> {
        let uri = parse(&url.into())?;
        let mut names = BTreeSet::new();
        if let Some((consumer, name)) = self
            .queues
            .iter()
            .find(|(consumer, name)| !consumer.contains('.') || !names.insert(*name))
        {
            return Err(BrokerError::configuration(format!(
                "`.queue({consumer:?}, {name:?})` needs `{{service}}.{{consumer}}`, and a queue that no other consumer has"
            )));
        }
        let exchange = self.exchange.as_deref().unwrap_or("events");
        let broker = RabbitMq {
            endpoint: Arc::new(Endpoint {
                exchange: short_string("the exchange", exchange)
                    .map_err(BrokerError::configuration)?,
                tls: self.tls(&uri)?,
                is_passive: self.existing_topology,
                queues: self.queues,
                uri,
            }),
            control: Arc::default(),
        };
        let declared = within_timeout(async {
            let control = broker.channel().await?;
            broker.endpoint.declare_exchange(&control.channel).await
        });
        if let Err(error) = Box::pin(declared).await {
            let error = broker.endpoint.error("connect", &error);
            if error.kind() != BrokerErrorKind::Unavailable {
                return Err(error);
            }
            tracing::warn!("{error}; trying again in the background");
        }
        Ok(broker)
    }

    /// Reads the certificates, and checks that they fit the URL's scheme.
    fn tls(&self, uri: &AMQPUri) -> Result<OwnedTLSConfig, BrokerError> {
        let mut tls = OwnedTLSConfig::default();
        for path in &self.root_certificates {
            *tls.cert_chain.get_or_insert_default() += &(read(path)? + "\n");
        }
        if let Some(ClientPemFiles { certificate, key }) = &self.client_certificate {
            let pem = read(certificate)?.into();
            let key = read(key)?.into();
            tls.identity = Some(OwnedIdentity::PKCS8 { pem, key });
        }
        // Without an installed provider, rustls panics if the program has several. If the application has installed one,
        // this call changes nothing.
        if uri.scheme == AMQPScheme::AMQPS {
            #[allow(deprecated, reason = "the feature `rabbitmq` asks for ring")]
            let _ = rustls::crypto::ring::default_provider().install_default();
        }
        match uri.scheme {
            AMQPScheme::AMQP if tls.cert_chain.is_some() || tls.identity.is_some() => {
                Err(BrokerError::configuration(
                    "certificates are set for RabbitMQ, and its URL has no TLS: use `amqps://`",
                ))
            }
            _ => Ok(tls),
        }
    }
}

fn parse(url: &str) -> Result<AMQPUri, BrokerError> {
    let refuse = |why: &str| {
        BrokerError::configuration(format!(
            "the URL of RabbitMQ is invalid: {why}. Write `amqp://user:password@host:5672/vhost`, and percent-encode \
             special characters"
        ))
    };
    // An `@` after the host means that the password has a character that is not encoded. Errors would then show parts
    // of the password as the port and the virtual host.
    let after_scheme = url.split_once("://").map_or(url, |(_, rest)| rest);
    let path = after_scheme.split_once(['/', '?', '#']);
    if path.is_some_and(|(_, path)| path.contains('@')) {
        return Err(refuse("it has an `@` after the host"));
    }
    let mut uri = url.parse::<AMQPUri>().map_err(|why| refuse(&why))?;
    uri.query.heartbeat.get_or_insert(HEARTBEAT);
    if uri.vhost.is_empty() {
        uri.vhost.push('/');
    }
    Ok(uri)
}

fn read(path: &Path) -> Result<String, BrokerError> {
    std::fs::read_to_string(path).map_err(|error| {
        BrokerError::configuration(format!("cannot read {}: {error}", path.display()))
    })
}
