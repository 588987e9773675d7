//! Opens connections to NATS, with the reconnection of async-nats switched off.

use std::{error::Error, fmt, path::PathBuf, sync::Arc, time::Duration};

use async_nats::{
    Client, ConnectError, ConnectErrorKind, ConnectOptions, Event, ReconnectToServer, Server,
    ServerAddr, Subscriber,
};
use outbox_core::broker::{BrokerError, BrokerErrorKind};
use tokio::sync::mpsc;

use super::single::NatsConnection;
use crate::{credentials::Credentials, servers::Servers, version::Version};

/// An address at which nothing listens. [`Dialer::dial`] uses it to keep async-nats from reconnecting.
const NOWHERE: &str = "nats://127.0.0.1:0";

/// The builder's settings for each new connection.
#[derive(Clone)]
pub(crate) struct ConnectSettings {
    pub(crate) servers: Servers,
    pub(crate) credentials: Option<Credentials>,
    pub(crate) inbox_prefix: Option<String>,
    pub(crate) name: String,
    pub(crate) require_tls: bool,
    pub(crate) root_certificates: Vec<PathBuf>,
    pub(crate) client_certificate: Option<NatsClientCertificate>,
    pub(crate) connect_timeout: Duration,
    pub(crate) ping_interval: Duration,
}

/// The files with which the client authenticates in TLS.
#[derive(Clone)]
pub(crate) struct NatsClientCertificate {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

/// The failure of an attempt to connect. Unlike a `BrokerError`, it can be cloned for all waiting callers.
#[derive(Debug, Clone)]
pub(crate) struct DialError {
    pub(crate) kind: BrokerErrorKind,
    pub(crate) text: String,
    pub(crate) cause: Option<Arc<dyn Error + Send + Sync>>,
}

impl DialError {
    fn with_cause(mut self, cause: impl Error + Send + Sync + 'static) -> Self {
        self.cause = Some(Arc::new(cause));
        self
    }

    pub(crate) fn as_kind(&self, kind: BrokerErrorKind) -> BrokerError {
        let error = BrokerError::new(kind, self.text.clone());
        match &self.cause {
            Some(cause) => error.with_source(Arc::clone(cause)),
            None => error,
        }
    }
}

impl From<&DialError> for BrokerError {
    fn from(error: &DialError) -> Self {
        error.as_kind(error.kind)
    }
}

/// A wrapper for an error of async-nats. The wrapper displays the text of the error's `source()`, because that text has
/// the details.
#[derive(Debug)]
struct ConnectCause(ConnectError);

impl fmt::Display for ConnectCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.source() {
            Some(source) => write!(f, "{source}"),
            None => write!(f, "{}", self.0),
        }
    }
}

impl Error for ConnectCause {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.0.source()?.source()
    }
}

/// A connection that has just been made.
pub(super) struct Connected {
    pub(super) connection: NatsConnection,
    pub(super) replies: Subscriber,
    pub(super) events: mpsc::UnboundedReceiver<Event>,
}

/// Opens the successive connections of one client.
#[derive(Clone)]
pub(crate) struct Dialer {
    settings: Arc<ConnectSettings>,
    /// The cluster's other servers, which the server announced on the last connection.
    discovered: Vec<ServerAddr>,
    /// The count of connections that this dialer has opened. Each new connection takes the count as its id.
    connection_count: u64,
}

/// Selects [`NOWHERE`] for a reconnect. Before the handshake, the list lacks it, and async-nats selects as usual.
fn nowhere_among(servers: Vec<Server>) -> Option<ReconnectToServer> {
    let nowhere = servers.into_iter().find(|server| server.addr.port() == 0)?;
    Some(ReconnectToServer {
        addr: nowhere.addr,
        delay: None,
    })
}

impl Dialer {
    pub(crate) fn new(settings: Arc<ConnectSettings>) -> Self {
        Self {
            settings,
            discovered: Vec::new(),
            connection_count: 0,
        }
    }

    pub(super) fn display_addresses(&self) -> String {
        self.settings.servers.display_addresses()
    }

    /// Opens a connection that ends when it breaks, and never reconnects.
    ///
    /// async-nats would reconnect automatically, and then send old requests from its queue. It would also keep trying
    /// after all its handles are dropped. So after the handshake, its list of servers is replaced by [`NOWHERE`]. A
    /// broken connection then ends together with its queue, and the caller dials again.
    pub(super) async fn dial(&mut self) -> Result<Connected, DialError> {
        let mut addresses = self.settings.servers.addresses.clone();
        addresses.extend(self.discovered.iter().cloned());
        let timeout = self
            .settings
            .connect_timeout
            .saturating_mul(u32::try_from(addresses.len()).unwrap_or(u32::MAX));
        match tokio::time::timeout(
            timeout + Duration::from_millis(500),
            self.connect(addresses),
        )
        .await
        {
            Ok(connected) => connected,
            Err(_) => Err(self.error(
                BrokerErrorKind::Unavailable,
                "no answer within the connect time-out",
            )),
        }
    }

    async fn connect(&mut self, addresses: Vec<ServerAddr>) -> Result<Connected, DialError> {
        let (sender, events) = mpsc::unbounded_channel();
        let options = self
            .options()
            .await?
            .max_reconnects(addresses.len())
            .reconnect_delay_callback(|_| Duration::ZERO)
            // A cluster announces its servers again after each change, and async-nats adds them to its list.
            .reconnect_to_server_callback(|servers, _| std::future::ready(nowhere_among(servers)))
            .event_callback(move |event| {
                let _ = sender.send(event);
                std::future::ready(())
            });
        let client = options
            .connect(addresses)
            .await
            .map_err(|error| self.connect_error(error))?;
        let version = client.server_info().version;
        if Version::parse(&version).is_none_or(|version| version < Version::OLDEST) {
            return Err(self.error(
                BrokerErrorKind::Configuration,
                &format!(
                    "its nats-server is version {version}, but {} or newer is needed",
                    Version::OLDEST
                ),
            ));
        }
        self.discover(&client).await;
        let lost = || {
            self.error(
                BrokerErrorKind::Unavailable,
                "the connection was lost at once",
            )
        };
        client.set_server_pool(NOWHERE).await.map_err(|_| lost())?;
        let inbox = format!("{}.", client.new_inbox());
        let replies = client
            .subscribe(format!("{inbox}*"))
            .await
            .map_err(|_| lost())?;
        self.connection_count += 1;
        Ok(Connected {
            connection: NatsConnection::new(self.connection_count, client, inbox),
            replies,
            events,
        })
    }

    async fn options(&self) -> Result<ConnectOptions, DialError> {
        let settings = &*self.settings;
        let mut options = ConnectOptions::new()
            .name(&settings.name)
            .connection_timeout(settings.connect_timeout)
            .ping_interval(settings.ping_interval);
        if settings.require_tls {
            options = options.require_tls(true);
        }
        for path in &settings.root_certificates {
            options = options.add_root_certificates(path.clone());
        }
        if let Some(NatsClientCertificate { certificate, key }) = &settings.client_certificate {
            options = options.add_client_certificate(certificate.clone(), key.clone());
        }
        if let Some(prefix) = &settings.inbox_prefix {
            options = options.custom_inbox_prefix(prefix);
        }
        match settings
            .credentials
            .as_ref()
            .or(settings.servers.credentials.as_ref())
        {
            None => Ok(options),
            Some(credentials) => credentials.apply(options).await.map_err(|error| {
                let why = format!("the {credentials:?} cannot be read");
                self.error(BrokerErrorKind::Configuration, &why)
                    .with_cause(error)
            }),
        }
    }

    /// Remembers the servers that the cluster has announced, so that the next attempt can try them too.
    async fn discover(&mut self, client: &Client) {
        if let Ok(pool) = client.server_pool().await {
            self.discovered = pool
                .into_iter()
                .filter(|server| {
                    server.is_discovered && !self.settings.servers.addresses.contains(&server.addr)
                })
                .map(|server| server.addr)
                .collect();
        }
    }

    fn connect_error(&self, error: ConnectError) -> DialError {
        let kind = match error.kind() {
            ConnectErrorKind::ServerParse
            | ConnectErrorKind::Configuration
            | ConnectErrorKind::Authentication
            | ConnectErrorKind::AuthorizationViolation
            | ConnectErrorKind::Tls => BrokerErrorKind::Configuration,
            ConnectErrorKind::Dns
            | ConnectErrorKind::TimedOut
            | ConnectErrorKind::Io
            | ConnectErrorKind::MaxReconnects => BrokerErrorKind::Unavailable,
        };
        self.error(kind, "").with_cause(ConnectCause(error))
    }

    fn error(&self, kind: BrokerErrorKind, why: &str) -> DialError {
        let Servers { addresses, .. } = &self.settings.servers;
        let tls = self.settings.require_tls || addresses.iter().any(ServerAddr::tls_required);
        let with = if tls { " with TLS" } else { "" };
        let colon = if why.is_empty() { "" } else { ": " };
        DialError {
            kind,
            text: format!(
                "could not connect to NATS at {}{with}{colon}{why}",
                self.display_addresses()
            ),
            cause: None,
        }
    }
}
