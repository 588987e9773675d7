//! This module opens and closes connections, and describes their errors.

use std::{collections::BTreeMap, io, ops::Deref, time::Duration};

use futures_util::FutureExt;
use lapin::{
    Channel, ConnectionProperties, ErrorKind, ExchangeKind,
    options::ExchangeDeclareOptions,
    protocol::constants::REPLY_SUCCESS,
    tcp::OwnedTLSConfig,
    types::{FieldTable, ShortString},
    uri::AMQPUri,
};
use outbox_core::broker::{BrokerError, BrokerInfo};

use super::transport;

/// How long a handshake or a confirmation may take.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

// These numbers are reply codes of AMQP.
const ACCESS_REFUSED: u16 = 403;
pub(super) const NOT_FOUND: u16 = 404;
pub(super) const PRECONDITION_FAILED: u16 = 406;
const NOT_ALLOWED: u16 = 530;

/// The server and the exchange. It has no `Debug`, because it contains the credentials.
pub(super) struct Endpoint {
    pub(super) uri: AMQPUri,
    pub(super) tls: OwnedTLSConfig,
    pub(super) exchange: ShortString,
    /// Whether RabbitMQ's operators own the exchange and the queues. A declaration then only checks that its object
    /// exists.
    pub(super) is_passive: bool,
    /// The queues that do not have the default name, by consumer.
    pub(super) queues: BTreeMap<String, String>,
}

impl Endpoint {
    /// Opens a connection. RabbitMQ's tools show `purpose` in the connection's name.
    pub(super) async fn connect(&self, purpose: &str) -> lapin::Result<AmqpConnection> {
        let name = format!("outbox {purpose}");
        let properties = ConnectionProperties::default().with_connection_name(name.into());
        let connecting = transport::connect(self.uri.clone(), self.tls.clone(), properties);
        within_timeout(connecting).await.map(AmqpConnection)
    }

    pub(super) async fn declare_exchange(&self, channel: &Channel) -> lapin::Result<()> {
        let options = ExchangeDeclareOptions {
            durable: true,
            passive: self.is_passive,
            ..ExchangeDeclareOptions::default()
        };
        let name = self.exchange.clone();
        let arguments = FieldTable::default();
        let declared = channel.exchange_declare(name, ExchangeKind::Topic, options, arguments);
        declared.await
    }

    pub(super) fn describe(&self) -> BrokerInfo {
        let server = &self.uri.authority;
        let vhost = self.uri.vhost.trim_end_matches('/');
        let mut info = BrokerInfo::new("RabbitMQ");
        info.addresses = vec![format!("{}:{}", server.host, server.port)];
        info.namespace = Some(format!("{vhost}/{}", self.exchange));
        info
    }

    /// Converts an error of lapin, and adds advice if the cause is a wrong setting. `action` says what has failed, such
    /// as "connect". The error's text contains "cannot {action}".
    pub(super) fn error(&self, action: &str, error: &lapin::Error) -> BrokerError {
        let says = |text| error.to_string().contains(text);
        let advice = match (reply_code(error), error.kind()) {
            (Some(ACCESS_REFUSED), _) if says("configure access") && !self.is_passive => {
                "grant the permissions, or use `RabbitMq::builder().existing_topology()`"
            }
            (Some(ACCESS_REFUSED), _) if says("access to") => "grant the permissions",
            (Some(ACCESS_REFUSED), _) if says("Login") => "check the user and its password",
            (Some(NOT_FOUND), _)
                if self.is_passive && (says("no queue") || says("no exchange")) =>
            {
                "with `existing_topology()`, RabbitMQ's operators must create it"
            }
            // The limits of connections and channels have the same code (`rabbit_reader.erl` in the server).
            (Some(NOT_ALLOWED), _) if !says("reached") => {
                "check the virtual host, and the user's permissions for it"
            }
            (Some(PRECONDITION_FAILED), _) if says("inequivalent") => {
                "it has other settings than outbox declares. If they are intended, use `RabbitMq::builder().existing_topology()`"
            }
            (_, ErrorKind::IOError(io)) if io.kind() == io::ErrorKind::InvalidData => {
                "check the certificates, and that the port has TLS"
            }
            _ => {
                let text = format!("{}: cannot {action}: {error}", self.describe());
                return BrokerError::unavailable(text);
            }
        };
        let broker = self.describe();
        BrokerError::configuration(format!("{broker}: cannot {action}: {error}; {advice}"))
    }
}

/// A connection that closes when it is dropped. lapin's own connection stays open while one of its channels or
/// consumers exists.
#[derive(Debug)]
pub(super) struct AmqpConnection(lapin::Connection);

impl AmqpConnection {
    pub(super) async fn close(&self) {
        // An error means that the connection is already closed.
        let _ = self.0.close(REPLY_SUCCESS, "OK".into()).await;
    }
}

impl Deref for AmqpConnection {
    type Target = lapin::Connection;

    fn deref(&self) -> &lapin::Connection {
        &self.0
    }
}

impl Drop for AmqpConnection {
    fn drop(&mut self) {
        // One poll is enough, because it passes the request to lapin's own task.
        self.close().now_or_never();
    }
}

pub(super) async fn within_timeout<T>(
    call: impl Future<Output = lapin::Result<T>>,
) -> lapin::Result<T> {
    let answer = tokio::time::timeout(TIMEOUT, call).await;
    answer.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()))
}

pub(super) fn reply_code(error: &lapin::Error) -> Option<u16> {
    match error.kind() {
        ErrorKind::ProtocolError(error) => Some(error.get_id()),
        _ => None,
    }
}

/// Converts a text that must have 1 to 255 bytes. `ShortString::from` would panic for a longer text. `what` names the
/// text in the error.
pub(super) fn short_string(what: &str, text: &str) -> Result<ShortString, String> {
    let short = ShortString::try_new(text)
        .ok()
        .filter(|short| !short.is_empty());
    let length = text.len();
    short.ok_or_else(|| format!("{what} has {length} bytes, and RabbitMQ allows 1 to 255"))
}
