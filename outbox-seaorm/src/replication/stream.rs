//! The connection that receives inserted rows.
//!
//! The relay never confirms a position of the log. With `synchronous_standby_names = '*'`, PostgreSQL takes every client
//! that confirms positions for a standby, and acknowledges commits that no real standby has. So the slot does not
//! advance, and the relay replaces it from time to time.

use std::{collections::HashMap, fmt, time::Duration};

use percent_encoding::percent_decode_str;
use pgwire_replication::{
    PgWireError, ReplicationClient, ReplicationConfig, ReplicationEvent, SslMode, TlsConfig,
};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use url::Url;
use uuid::Uuid;

use super::{
    feed::{Change, Feed, Feeds},
    pgoutput::{self, Message},
};

/// PostgreSQL sends something every 30 seconds, unless it is set up otherwise.
const SILENCE: Duration = Duration::from_secs(120);
/// A slot is created when all transactions have ended that are open now.
const OPENING: Duration = Duration::from_secs(300);
/// A stream ends when no relay has asked for rows for this long: another process has the lease.
const UNUSED: Duration = Duration::from_secs(60);
/// Rows of an outbox that no relay has taken may use this much memory. With more of them, they are dropped, and a relay
/// reads them from the table.
const MAX_BYTES: usize = 32 << 20;
/// A slot is replaced when it keeps this many bytes of PostgreSQL's log.
const MAX_LOG_BYTES: u64 = 128 << 20;
/// A slot is also replaced at this age, because it keeps VACUUM from cleaning the system catalogs.
const MAX_SLOT_AGE: Duration = Duration::from_secs(600);
/// How often the relay sends a heartbeat. PostgreSQL then asks for a reply only when it shuts down, unless its
/// `wal_sender_timeout` is two seconds or less.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// Where to connect.
#[derive(Clone)]
pub(crate) struct Source(ReplicationConfig);

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.display_connection())
    }
}

impl Source {
    /// From a URL as SeaORM takes it; the error says what is wrong with it.
    pub(crate) fn parse(url: &str) -> Result<Self, &'static str> {
        let url = Url::parse(url).map_err(|_| "its URL is not valid")?;
        if !matches!(url.scheme(), "postgres" | "postgresql") {
            return Err("its URL does not begin with `postgres://`");
        }
        // Errors would show the parts of such a password, as the port and the database.
        if url.username().is_empty() && url.as_str().contains('@') || url.path().contains('@') {
            return Err(
                "its URL has a misplaced `@`: percent-encode special characters in the password",
            );
        }
        let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let mut tls = TlsConfig::disabled();
        for (name, value) in url.query_pairs() {
            match name.as_ref() {
                "sslmode" | "ssl-mode" => {
                    tls.mode = match value.as_ref() {
                        "disable" | "allow" | "prefer" => SslMode::Disable,
                        "require" => SslMode::Require,
                        "verify-ca" => SslMode::VerifyCa,
                        "verify-full" => SslMode::VerifyFull,
                        _ => return Err("the `sslmode` of its URL is unknown"),
                    }
                }
                "sslrootcert" | "ssl-root-cert" | "ssl-ca" => {
                    tls.ca_pem_path = Some(value.into_owned().into());
                }
                "sslcert" | "ssl-cert" => {
                    tls.client_cert_pem_path = Some(value.into_owned().into());
                }
                "sslkey" | "ssl-key" => tls.client_key_pem_path = Some(value.into_owned().into()),
                _ => {}
            }
        }
        if tls.mode.requires_tls() && !cfg!(feature = "replication-tls") {
            return Err("its URL asks for TLS: enable the feature `replication-tls` of outbox");
        }
        let config = ReplicationConfig::new(
            decoded(url.host_str().unwrap_or("localhost")),
            decoded(url.username()),
            decoded(url.password().unwrap_or_default()),
            decoded(url.path().trim_start_matches('/')),
            "",
            "",
        );
        let config = config
            .with_port(url.port().unwrap_or(5432))
            .with_tls(tls)
            .with_binary(true)
            .with_status_interval(HEARTBEAT)
            .with_wakeup_interval(HEARTBEAT)
            .with_application_name("outbox relay");
        Ok(Self(config))
    }
}

/// An outbox whose rows are received.
#[derive(Debug)]
pub(crate) struct Outbox {
    /// The table's id in the database.
    pub(crate) id: u32,
    pub(crate) target: String,
    pub(crate) publication: String,
}

/// Says why the relay goes on reading the table.
pub(crate) fn warn(reason: &dyn fmt::Display) {
    tracing::warn!(
        %reason,
        "new events are not received by logical replication for now: the relay reads them from the table"
    );
}

/// Receives rows until the stream ends.
pub(crate) async fn follow(
    source: &Source,
    outboxes: &[Outbox],
    feeds: &Feeds,
    wake: &watch::Sender<()>,
) {
    let ended = match open(source, outboxes).await {
        Ok(client) => {
            {
                let mut open = feeds.lock();
                open.stream += 1;
                open.failures = 0;
                open.asked = Some(Instant::now());
                open.feeds = outboxes
                    .iter()
                    .map(|outbox| (outbox.target.clone(), Feed::default()))
                    .collect();
            }
            tracing::debug!("new events are received by logical replication");
            let _close = Close(feeds);
            receive(client, outboxes, feeds, wake).await
        }
        Err(error) => {
            feeds.lock().failures += 1;
            Err(error)
        }
    };
    if let Err(reason) = ended {
        warn(&reason);
    }
}

/// Forgets what was received, also if the task is aborted.
struct Close<'a>(&'a Feeds);

impl Drop for Close<'_> {
    fn drop(&mut self) {
        self.0.lock().feeds.clear();
    }
}

async fn open(source: &Source, outboxes: &[Outbox]) -> Result<ReplicationClient, String> {
    let slot = format!("outbox_{}", Uuid::new_v4().simple());
    let mut config = source.0.clone();
    config.slot.clone_from(&slot);
    let publications = outboxes.iter().map(|outbox| outbox.publication.clone());
    config.publication = publications.collect();
    let mut client = ReplicationClient::connect_gated(config)
        .await
        .map_err(|error| explained(&error))?;
    match timeout(OPENING, start(&mut client, &slot)).await {
        Ok(Ok(())) => Ok(client),
        Ok(Err(error)) => Err(error),
        Err(_) => {
            // Otherwise its task would go on waiting.
            client.abort();
            Err("no replication slot was created within five minutes: a transaction has been open for longer".to_owned())
        }
    }
}

async fn start(client: &mut ReplicationClient, slot: &str) -> Result<(), String> {
    let create =
        format!("CREATE_REPLICATION_SLOT {slot} TEMPORARY LOGICAL pgoutput NOEXPORT_SNAPSHOT");
    client
        .simple_query(&create)
        .await
        .map_err(|error| explained(&error))?;
    client.start().await.map_err(|error| explained(&error))?;
    client
        .wait_started()
        .await
        .map_err(|error| explained(&error))
}

fn explained(error: &PgWireError) -> String {
    match error.to_string() {
        text if text.contains("wal_level") => format!("{text}; set `wal_level = logical`"),
        text if text.contains("permission denied") => {
            format!("{text}; the role needs the attribute REPLICATION")
        }
        text => text,
    }
}

async fn receive(
    mut client: ReplicationClient,
    outboxes: &[Outbox],
    feeds: &Feeds,
    wake: &watch::Sender<()>,
) -> Result<(), String> {
    let mut columns = HashMap::new();
    let (mut commit, mut transaction) = (0, 0);
    let (opened, mut first, mut position) = (Instant::now(), 0, 0_u64);
    loop {
        if first == 0 {
            first = position;
        }
        if position.saturating_sub(first) > MAX_LOG_BYTES || opened.elapsed() > MAX_SLOT_AGE {
            return Ok(());
        }
        let event = timeout(SILENCE, client.recv())
            .await
            .map_err(|_| "the server has not answered for two minutes")?
            .map_err(|error| error.to_string())?;
        match event {
            None => return Err("the server has ended the stream".to_owned()),
            Some(ReplicationEvent::Begin { final_lsn, xid, .. }) => {
                (commit, transaction) = (final_lsn.0, xid);
            }
            Some(ReplicationEvent::XLogData { data, .. }) => {
                match pgoutput::read(data).ok_or("a message of the stream cannot be read")? {
                    Message::Table { id, columns: names } => {
                        columns.insert(id, names);
                    }
                    Message::Insert { table, values } => {
                        let (Some(names), Some(outbox)) = (
                            columns.get(&table),
                            outboxes.iter().find(|outbox| outbox.id == table),
                        ) else {
                            continue;
                        };
                        let mut open = feeds.lock();
                        let feed = open.feeds.entry(outbox.target.clone()).or_default();
                        feed.push(Change {
                            commit,
                            transaction,
                            row: pgoutput::row(names, &values),
                        });
                        if feed.bytes() > MAX_BYTES {
                            feed.drop_all();
                        }
                    }
                    Message::Other => {}
                }
            }
            Some(ReplicationEvent::Commit { end_lsn, .. }) => {
                position = end_lsn.0;
                feeds.lock().reached(end_lsn.0);
                wake.send_replace(());
            }
            // A server that shuts down waits until each client has confirmed everything, or has left.
            Some(ReplicationEvent::KeepAlive {
                reply_requested: true,
                ..
            }) => return Ok(()),
            Some(ReplicationEvent::KeepAlive { wal_end, .. }) => {
                position = wal_end.0;
                let mut open = feeds.lock();
                open.reached(wal_end.0);
                if open.asked.is_some_and(|at| at.elapsed() > UNUSED) {
                    return Ok(());
                }
            }
            Some(_) => {}
        }
    }
}
