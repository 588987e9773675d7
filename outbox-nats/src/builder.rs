//! Collects the settings of a [`JetStream`], and makes its first connection.

use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

use async_nats::ConnectOptions;
use outbox_core::broker::{BrokerError, BrokerErrorKind, BrokerInfo};

use crate::{
    api::Api,
    broker::{Inner, JetStream},
    connection::{ConnectSettings, ReconnectingClient, TlsUse},
    credentials::Credentials,
    durable::{position::DurablePositions, twin::TwinWatch},
    layout::Layout,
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
    options: ConnectOptions,
    tls: TlsUse,
    request_timeout: Duration,
    layout: Layout,
    topology: Topology,
}

impl Default for JetStreamBuilder {
    fn default() -> Self {
        Self {
            credentials: None,
            options: ConnectOptions::new()
                .name("outbox")
                .connection_timeout(CONNECT_TIMEOUT)
                .ping_interval(PING_INTERVAL),
            tls: TlsUse::AsUrlSays,
            request_timeout: REQUEST_TIMEOUT,
            layout: Layout::default(),
            topology: Topology::Ensure,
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
    pub fn require_tls(self) -> Self {
        self.with_tls(|options| options.require_tls(true))
    }

    /// A file with trusted CA certificates. This implies [`require_tls`](Self::require_tls).
    pub fn root_certificates(self, path: impl Into<PathBuf>) -> Self {
        self.with_tls(|options| options.add_root_certificates(path.into()))
    }

    /// The files with the client certificate and its key. This implies [`require_tls`](Self::require_tls).
    pub fn client_certificate(
        self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        self.with_tls(|options| options.add_client_certificate(certificate.into(), key.into()))
    }

    fn with_tls(mut self, change: impl FnOnce(ConnectOptions) -> ConnectOptions) -> Self {
        self.options = change(self.options);
        self.tls = TlsUse::Required;
        self
    }

    /// Changes the [options of async-nats](ConnectOptions), for settings that this builder lacks.
    ///
    /// ```
    /// # extern crate outbox_nats as outbox;
    /// // For a server with `handshake_first`.
    /// let builder = outbox::JetStream::builder().connect_options(|options| options.tls_first());
    /// ```
    ///
    /// outbox replaces a lost connection itself, because async-nats would send old events after newer ones. So it overrides the
    /// options for reconnects and the `event_callback`. Set the [`inbox_prefix`](Self::inbox_prefix) on this builder, so that
    /// the commands know it.
    pub fn connect_options(
        mut self,
        change: impl FnOnce(ConnectOptions) -> ConnectOptions,
    ) -> Self {
        self.options = change(self.options);
        self.tls = self.tls.max(TlsUse::Unknown);
        self
    }

    /// The prefix of reply subjects, instead of `_INBOX`. With its own prefix, a service does not need the permission to
    /// read the replies of other services.
    pub fn inbox_prefix(mut self, prefix: impl Into<String>) -> Self {
        self.layout.inbox_prefix = Some(prefix.into());
        self
    }

    /// The name of the connections in the server's monitoring. Default `outbox`.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.options = self.options.name(name.into());
        self
    }

    /// The time-out for connecting to one server. Default 5 s.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.options = self.options.connection_timeout(timeout);
        self
    }

    /// The interval of pings. The connection counts as lost after three intervals without an answer. Default 5 s.
    pub fn ping_interval(mut self, interval: Duration) -> Self {
        self.options = self.options.ping_interval(interval);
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
        self.layout.domain = Some(domain.into());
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
        self.layout.namespace = Some(namespace.into());
        self
    }

    /// Adds a stream that the application needs. If it is missing, it is created. Call this method once per stream.
    ///
    /// You do not have to add streams that somebody else creates.
    pub fn stream(mut self, stream: StreamSpec) -> Self {
        self.layout.streams.push(stream.into());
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
        self.layout.dead_letters.stream = stream.into();
        self.layout.dead_letters.prefix = prefix.into();
        self
    }

    /// The number of replicas of the dead-letter stream. Use the same number as for your other streams.
    pub const fn dead_letter_replicas(mut self, replicas: u8) -> Self {
        self.layout.dead_letters.replicas = Some(replicas);
        self
    }

    /// The maximum size of the dead-letter stream, in bytes. Default: no limit. Some NATS accounts require a limit.
    /// While the stream is full, new dead letters are only in the database.
    pub const fn dead_letter_max_bytes(mut self, bytes: u64) -> Self {
        self.layout.dead_letters.max_bytes = Some(bytes);
        self
    }

    /// Returns the names and the streams, for a contract.
    #[doc(hidden)]
    #[must_use]
    pub fn to_layout(&self) -> serde_json::Value {
        serde_json::json!(Layout {
            verifies: Some(self.topology == Topology::Verify),
            requires_tls: self.tls == TlsUse::Required,
            ..self.layout.clone()
        })
    }

    /// Creates a builder from the result of [`to_layout`](Self::to_layout).
    #[doc(hidden)]
    pub fn from_layout(layout: serde_json::Value) -> Result<Self, serde_json::Error> {
        let builder = Self {
            layout: serde_json::from_value(layout)?,
            ..Self::default()
        };
        Ok(if builder.layout.requires_tls {
            builder.require_tls()
        } else {
            builder
        })
    }

    /// Returns the names that a running service would record.
    #[doc(hidden)]
    #[must_use]
    pub fn names(&self) -> BrokerInfo {
        self.layout.describe()
    }

    /// Forgets the namespace, the domain and the prefix of reply subjects.
    #[doc(hidden)]
    pub fn without_names(mut self) -> Self {
        self.layout.namespace = None;
        self.layout.domain = None;
        self.layout.inbox_prefix = None;
        self
    }

    /// Connects, and creates the configured streams if they are missing.
    ///
    /// `url` is one NATS URL, or several separated by commas, such as `nats://host:4222`, `tls://host`, `wss://host` or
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
        let broker = self.connect_only(url).await?;
        if broker.is_connected() {
            ignore_outage(broker.ensure_streams().await)?;
        }
        Ok(broker)
    }

    /// Works like [`connect`](Self::connect), and does not look at the streams.
    #[doc(hidden)]
    pub async fn connect_only(self, url: impl Into<String>) -> Result<JetStream, BrokerError> {
        // rustls needs a cryptography provider. If none is installed and the crates' features enable two, rustls
        // panics. So ring is installed here. If the application has installed a provider, this call changes nothing.
        #[cfg(feature = "ring")]
        #[allow(deprecated, reason = "this feature asks for ring")]
        let _ = async_nats::rustls::crypto::ring::default_provider().install_default();
        let layout = self.layout;
        let scope = NatsScope {
            namespace: Namespace::new(layout.namespace.as_deref())?,
            owner: None,
        };
        let settings = Arc::new(ConnectSettings {
            servers: Servers::parse(&[url.into()])?,
            credentials: self.credentials,
            options: layout
                .inbox_prefix
                .iter()
                .fold(self.options, ConnectOptions::custom_inbox_prefix),
            tls: self.tls,
            discovered: Default::default(),
        });
        let client = ReconnectingClient::open(settings.clone());
        let connected = client.first_attempt().await;
        ignore_outage(
            connected
                .map(drop)
                .map_err(|error| BrokerError::from(&*error)),
        )?;
        let api = Api::new(client, layout.domain.as_deref(), self.request_timeout);
        let streams = layout
            .streams
            .iter()
            .map(|stream| stream.clone().into_spec().within(&scope));
        let provision = Arc::new(Provision::new(
            api.clone(),
            streams.collect(),
            self.topology,
        ));
        let inner = Inner {
            settings,
            api,
            provision,
            layout,
            positions: DurablePositions::default(),
            twins: TwinWatch::default(),
        };
        Ok(JetStream::new(inner, scope))
    }
}

fn ignore_outage(result: Result<(), BrokerError>) -> Result<(), BrokerError> {
    match result {
        Err(error) if error.kind() == BrokerErrorKind::Unavailable => {
            tracing::warn!("{}; trying again in the background", chain(&error));
            Ok(())
        }
        result => result,
    }
}

impl fmt::Debug for JetStreamBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JetStreamBuilder")
            .field("credentials", &self.credentials)
            .field("options", &self.options)
            .field("layout", &self.layout)
            .field("topology", &self.topology)
            .field("request_timeout", &self.request_timeout)
            .finish_non_exhaustive()
    }
}
