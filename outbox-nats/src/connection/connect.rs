//! Opens connections to NATS, with the reconnection of async-nats switched off.

use std::{error::Error, fmt, net::IpAddr, sync::Arc, time::Duration};

use async_nats::{
    Client, ConnectError, ConnectErrorKind, ConnectOptions, Event, ReconnectToServer, Server,
    ServerAddr, ServerInfo, Subscriber,
};
use outbox_core::broker::{BrokerError, BrokerErrorKind};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::single::NatsConnection;
use crate::{credentials::Credentials, servers::Servers, version::Version};

/// An address at which nothing listens. [`Dialer::dial`] uses it to keep async-nats from reconnecting.
const NOWHERE: &str = "nats://127.0.0.1:0";

/// The builder's settings for each new connection.
pub(crate) struct ConnectSettings {
    pub(crate) servers: Servers,
    pub(crate) credentials: Option<Credentials>,
    pub(crate) options: ConnectOptions,
    pub(crate) tls: TlsUse,
    /// The cluster's other servers, as the last connection has announced them. A later client of the broker needs them, too.
    pub(crate) discovered: Mutex<Vec<ServerAddr>>,
}

/// What the builder knows about TLS. The options of async-nats cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TlsUse {
    AsUrlSays,
    /// The application has changed the options.
    Unknown,
    Required,
}

impl ConnectSettings {
    /// Returns the scheme with which another program gets a connection that is as safe as this one.
    pub(crate) fn scheme(&self, server: Option<&ServerInfo>) -> &'static str {
        let addresses = &self.servers.addresses;
        let has_tls = self.tls == TlsUse::Required
            || (self.tls == TlsUse::Unknown
                && server.is_some_and(|server| server.tls_available || server.tls_required))
            || addresses
                .iter()
                .any(|address| matches!(address.scheme(), "tls" | "wss"));
        match (addresses.iter().any(ServerAddr::is_websocket), has_tls) {
            (true, true) => "wss",
            (true, false) => "ws",
            (false, true) => "tls",
            (false, false) => "nats",
        }
    }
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
        let options = self.options().await?;
        let configured = &self.settings.servers.addresses;
        let discovered = self.settings.discovered.lock().clone();
        // async-nats verifies a discovered IP address by the name of the server that has announced it (`tls_name` in its
        // `connector.rs`). A new client does not know that name.
        let is_name = |address: &&ServerAddr| address.host().parse::<IpAddr>().is_err();
        let name = configured
            .iter()
            .find(is_name)
            .map(|address| address.host().to_owned());
        let by_name = Vec::from_iter(
            discovered
                .iter()
                .filter(|it| matches!(it.scheme(), "tls" | "wss") && !is_name(it))
                .cloned(),
        );
        let all = [configured.clone(), discovered].concat();
        match (self.connect(options.clone(), all).await, name) {
            (Err(_), Some(name)) if !by_name.is_empty() => {
                self.connect(options.tls_server_name(name), by_name).await
            }
            (connected, _) => connected,
        }
    }

    async fn connect(
        &mut self,
        options: ConnectOptions,
        addresses: Vec<ServerAddr>,
    ) -> Result<Connected, DialError> {
        let (sender, events) = mpsc::unbounded_channel();
        let options = options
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
        let options = settings.options.clone();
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
    async fn discover(&self, client: &Client) {
        if let Ok(pool) = client.server_pool().await {
            *self.settings.discovered.lock() = pool
                .into_iter()
                .filter(|server| !self.settings.servers.addresses.contains(&server.addr))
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
        // Such a server says nothing until the client begins TLS (`TLSHandshakeFirst` in the server's `opts.go`).
        let is_silent = error.kind() == ConnectErrorKind::TimedOut
            || error.to_string().contains("expected INFO");
        let hint = if is_silent {
            "the server has not greeted. With `handshake_first`, it needs `connect_options(|it| it.tls_first())` or `--nats-tls-first`"
        } else {
            ""
        };
        self.error(kind, hint).with_cause(ConnectCause(error))
    }

    fn error(&self, kind: BrokerErrorKind, why: &str) -> DialError {
        let tls = matches!(self.settings.scheme(None), "tls" | "wss");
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
