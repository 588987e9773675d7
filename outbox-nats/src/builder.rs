//! Collects the settings of a [`JetStream`], and makes its first connection.

use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

use outbox_core::broker::{BrokerError, BrokerErrorKind};

use crate::{
    api::Api,
    broker::{Inner, JetStream},
    connection::{ConnectSettings, NatsClientCertificate, ReconnectingClient},
    credentials::Credentials,
    dlq::DeadLetterOptions,
    durable::position::DurablePositions,
    namespace::Namespace,
    provision::Provision,
    scope::NatsScope,
    servers::Servers,
    stream::spec::StreamSpec,
    text::chain,
    topology::Topology,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const PING_INTERVAL: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

impl JetStream {
    /// Connects with default settings. [`JetStreamBuilder::connect`] describes the URL.
    ///
    /// # Errors
    ///
    /// As [`JetStreamBuilder::connect`].
    pub async fn connect(url: impl Into<String>) -> Result<Self, BrokerError> {
        Self::builder().connect(url).await
    }

    /// Creates a builder, to set credentials, TLS, streams and other options.
    pub fn builder() -> JetStreamBuilder {
        JetStreamBuilder::default()
    }
}

/// Settings of a connection to JetStream. Created with [`JetStream::builder`]. [`connect`](Self::connect) connects.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// # extern crate outbox_nats as outbox;
/// use outbox::{JetStream, StreamSpec};
///
/// let broker = JetStream::builder()
///     .credentials_file("/run/secrets/nats.creds")
///     .stream(StreamSpec::new("SHOP", ["shop.>"]).replicas(3))
///     .connect("nats://a.example:4222,nats://b.example:4222")
///     .await?;
/// # let _ = broker;
/// # Ok(())
/// # }
/// ```
#[must_use]
pub struct JetStreamBuilder {
    credentials: Option<Credentials>,
    inbox_prefix: Option<String>,
    name: String,
    require_tls: bool,
    root_certificates: Vec<PathBuf>,
    client_certificate: Option<NatsClientCertificate>,
    connect_timeout: Duration,
    ping_interval: Duration,
    request_timeout: Duration,
    domain: Option<String>,
    namespace: Option<String>,
    streams: Vec<StreamSpec>,
    topology: Topology,
    dead_letters: DeadLetterOptions,
}

impl Default for JetStreamBuilder {
    fn default() -> Self {
        Self {
            credentials: None,
            inbox_prefix: None,
            name: "outbox".to_owned(),
            require_tls: false,
            root_certificates: Vec::new(),
            client_certificate: None,
            connect_timeout: CONNECT_TIMEOUT,
            ping_interval: PING_INTERVAL,
            request_timeout: REQUEST_TIMEOUT,
            domain: None,
            namespace: None,
            streams: Vec::new(),
            topology: Topology::Ensure,
            dead_letters: DeadLetterOptions {
                stream: "OUTBOX_DLQ".to_owned(),
                prefix: "outbox.dlq".to_owned(),
                replicas: None,
                max_bytes: None,
            },
        }
    }
}

impl JetStreamBuilder {
    /// The user and password, instead of those in the URL.
    pub fn user_and_password(
        mut self,
        user: impl Into<String>,
        password: impl Into<String>,
    ) -> Self {
        self.credentials = Some(Credentials::UserAndPassword {
            user: user.into(),
            password: password.into(),
        });
        self
    }

    /// The user, and a file with the password. The file is read again for every connection, so you can change the
    /// password while the process runs.
    pub fn user_and_password_file(
        mut self,
        user: impl Into<String>,
        path: impl Into<PathBuf>,
    ) -> Self {
        self.credentials = Some(Credentials::UserAndPasswordFile {
            user: user.into(),
            path: path.into(),
        });
        self
    }

    /// The token, instead of the one in the URL.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.credentials = Some(Credentials::Token(token.into()));
        self
    }

    /// Authenticates with an NKey, a key pair of NATS. `seed` is the private key, which begins with `SU`.
    pub fn nkey(mut self, seed: impl Into<String>) -> Self {
        self.credentials = Some(Credentials::NKey(seed.into()));
        self
    }

    /// A credentials file (`.creds`). The file is read again for every connection, so you can replace it while the
    /// process runs.
    pub fn credentials_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.credentials = Some(Credentials::File(path.into()));
        self
    }

    /// The content of a credentials file (`.creds`).
    pub fn credentials(mut self, text: impl Into<String>) -> Self {
        self.credentials = Some(Credentials::Text(text.into()));
        self
    }

    /// Refuses connections without TLS.
    pub const fn require_tls(mut self) -> Self {
        self.require_tls = true;
        self
    }

    /// A file with trusted CA certificates. This implies [`require_tls`](Self::require_tls).
    pub fn root_certificates(mut self, path: impl Into<PathBuf>) -> Self {
        self.root_certificates.push(path.into());
        self
    }

    /// The files with the client certificate and its key. This implies [`require_tls`](Self::require_tls).
    pub fn client_certificate(
        mut self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        self.client_certificate = Some(NatsClientCertificate {
            certificate: certificate.into(),
            key: key.into(),
        });
        self
    }

    /// The prefix of reply subjects, instead of `_INBOX`. With its own prefix, a service does not need the permission to
    /// read the replies of other services.
    pub fn inbox_prefix(mut self, prefix: impl Into<String>) -> Self {
        self.inbox_prefix = Some(prefix.into());
        self
    }

    /// The name of the connections in the server's monitoring. Default `outbox`.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// The time-out for connecting to one server. Default 5 s.
    pub const fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// The interval of pings. The connection counts as lost after three intervals without an answer. Default 5 s.
    pub const fn ping_interval(mut self, interval: Duration) -> Self {
        self.ping_interval = interval;
        self
    }

    /// The time-out for publishing and acknowledging messages, and for requests to the JetStream API. Default 5 s.
    pub const fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// The JetStream domain: the name that selects one of several JetStream systems that are connected by leaf nodes.
    /// Default: the JetStream of the server to which the client connects.
    pub fn domain(mut self, domain: impl Into<String>) -> Self {
        self.domain = Some(domain.into());
        self
    }

    /// Separates this system from others on the same NATS account, such as tenants, or staging and production.
    ///
    /// With the namespace `staging`, the server has the subject `staging.shop.placed` for `shop.placed`, the stream
    /// `staging_SHOP` for `SHOP`, and the durable `staging_shop_mails` for the consumer `mails` of the service `shop`. The
    /// code uses the names without the namespace, also in a [`StreamSpec`]. Services that exchange events need the same
    /// namespace.
    ///
    /// A namespace has 1 to 64 ASCII letters, digits, `-` and `_`, and begins with a letter or a digit. Default: none.
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.namespace = Some(namespace.into());
        self
    }

    /// Adds a stream that the application needs. If it is missing, it is created. Call this method once per stream.
    ///
    /// You do not have to add streams that somebody else creates.
    pub fn stream(mut self, stream: StreamSpec) -> Self {
        self.streams.push(stream);
        self
    }

    /// The policy for streams or consumers on the server that are missing or have other settings. Default
    /// [`Topology::Ensure`].
    pub const fn topology(mut self, topology: Topology) -> Self {
        self.topology = topology;
        self
    }

    /// The name of the dead-letter stream, and the prefix of its subjects. Default `OUTBOX_DLQ` and `outbox.dlq`.
    ///
    /// The service's name is appended to both: the service `shop` has the stream `OUTBOX_DLQ_shop` for `outbox.dlq.shop.>`.
    pub fn dead_letters(mut self, stream: impl Into<String>, prefix: impl Into<String>) -> Self {
        self.dead_letters.stream = stream.into();
        self.dead_letters.prefix = prefix.into();
        self
    }

    /// The number of replicas of the dead-letter stream. Use the same number as for your other streams.
    pub const fn dead_letter_replicas(mut self, replicas: u8) -> Self {
        self.dead_letters.replicas = Some(replicas);
        self
    }

    /// The maximum size of the dead-letter stream, in bytes. Default: no limit. Some NATS accounts require a limit.
    /// While the stream is full, new dead letters are only in the database.
    pub const fn dead_letter_max_bytes(mut self, bytes: u64) -> Self {
        self.dead_letters.max_bytes = Some(bytes);
        self
    }

    /// Connects, and creates the configured streams if they are missing.
    ///
    /// `url` is one NATS URL, or several separated by commas, such as `nats://host:4222`, `tls://host` or
    /// `nats://user:password@host`. Percent-encode special characters in the user and the password.
    ///
    /// If no server can be reached, `connect` logs a warning and returns `Ok`. It keeps trying in the background.
    /// [`JetStream::connection_error`] and the runtime's health have the reason.
    ///
    /// # Errors
    ///
    /// [`BrokerError`] if the server refuses the credentials, is older than 2.10.25 or has no JetStream, if a stream
    /// cannot be created, or if the namespace is not allowed.
    pub async fn connect(self, url: impl Into<String>) -> Result<JetStream, BrokerError> {
        // rustls needs a cryptography provider. If none is installed and the crates' features enable two, rustls
        // panics. So ring is installed here. If the application has installed a provider, this call changes nothing.
        #[cfg(feature = "ring")]
        #[allow(deprecated, reason = "this feature asks for ring")]
        let _ = async_nats::rustls::crypto::ring::default_provider().install_default();
        let scope = NatsScope {
            namespace: Namespace::new(self.namespace.as_deref())?,
            owner: None,
        };
        let settings = Arc::new(ConnectSettings {
            servers: Servers::parse(&[url.into()])?,
            credentials: self.credentials,
            inbox_prefix: self.inbox_prefix,
            name: self.name,
            // A configured certificate makes TLS mandatory. Otherwise the client would ignore the certificate, and
            // connect without encryption to a server that has no TLS.
            require_tls: self.require_tls
                || !self.root_certificates.is_empty()
                || self.client_certificate.is_some(),
            root_certificates: self.root_certificates,
            client_certificate: self.client_certificate,
            connect_timeout: self.connect_timeout,
            ping_interval: self.ping_interval,
        });
        let client = ReconnectingClient::open(settings.clone());
        let connected = client.first_attempt().await;
        let api = Api::new(client, self.domain.as_deref(), self.request_timeout);
        let streams = self.streams.into_iter().map(|stream| stream.within(&scope));
        let provision = Arc::new(Provision::new(
            api.clone(),
            streams.collect(),
            self.topology,
        ));
        let ready = match connected {
            Ok(_) => match check_jetstream(&api).await {
                Ok(()) => provision.ensure_once().await,
                Err(error) => Err(error),
            },
            Err(error) => Err(BrokerError::from(&*error)),
        };
        match ready {
            Err(error) if error.kind() == BrokerErrorKind::Unavailable => {
                tracing::warn!("{}; trying again in the background", chain(&error));
            }
            ready => ready?,
        }
        Ok(JetStream::new(
            Inner {
                settings,
                api,
                provision,
                domain: self.domain,
                dead_letters: self.dead_letters,
                positions: DurablePositions::default(),
            },
            scope,
        ))
    }
}

/// Checks that the server has JetStream. Without this check, later requests would fail with less helpful errors.
async fn check_jetstream(api: &Api) -> Result<(), BrokerError> {
    match api.account().await {
        Err(error) if error.is_denied() => Ok(()),
        Err(error) => Err(error.while_doing("use JetStream")),
        Ok(()) => Ok(()),
    }
}

impl fmt::Debug for JetStreamBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JetStreamBuilder")
            .field("credentials", &self.credentials)
            .field("namespace", &self.namespace)
            .field("streams", &self.streams)
            .field("topology", &self.topology)
            .field("connect_timeout", &self.connect_timeout)
            .field("ping_interval", &self.ping_interval)
            .field("request_timeout", &self.request_timeout)
            .finish_non_exhaustive()
    }
}
