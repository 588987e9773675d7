//! Opens the replication connection, and passes the inserted rows to the feeds.
//!
//! The relay never confirms a position of the log to PostgreSQL. With `synchronous_standby_names = '*'`, PostgreSQL
//! would take a client that confirms positions for a standby, and would acknowledge commits that no real standby has.
//! Without confirmations, the replication slot keeps more and more of the log. So the relay replaces the slot from time
//! to time.

use std::{
    collections::{HashMap, HashSet},
    fmt,
    time::Duration,
};

use outbox_core::store::OutboxRow;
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
    feed::{Feed, Feeds, ReceivedRow},
    pgoutput::{self, PgOutput},
};

/// The silence after which the connection counts as broken. By default, PostgreSQL sends a message at least every 30
/// seconds.
const MAX_SILENCE: Duration = Duration::from_secs(120);
/// The longest wait for a new slot. PostgreSQL creates a slot only after all currently open transactions have ended.
const OPEN_TIMEOUT: Duration = Duration::from_secs(300);
/// A stream ends when no relay of this process has asked for rows for this long. That means that another process has
/// the lease.
const MAX_UNUSED: Duration = Duration::from_secs(60);
/// The most memory for one feed. Above this limit, the feed drops its rows, and the relay reads them from the table.
const MAX_BYTES: usize = 32 << 20;
/// A slot is replaced when it keeps this many bytes of PostgreSQL's log.
const MAX_LOG_BYTES: u64 = 128 << 20;
/// A slot is also replaced at this age, because it keeps VACUUM from cleaning the system catalogs.
const MAX_SLOT_AGE: Duration = Duration::from_secs(600);
/// How often the relay sends a heartbeat. With such frequent heartbeats, PostgreSQL asks for a reply only when it shuts
/// down, unless its `wal_sender_timeout` is two seconds or less. [`receive`] relies on that to detect a shutdown.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// The settings of the replication connection.
#[derive(Clone)]
pub(crate) struct ReplicationSource(ReplicationConfig);

impl fmt::Debug for ReplicationSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.display_connection())
    }
}

impl ReplicationSource {
    /// Parses a URL in the form that SeaORM accepts. The error says what is wrong with the URL.
    pub(crate) fn parse(url: &str) -> Result<Self, &'static str> {
        let url = Url::parse(url).map_err(|_| "its URL is not valid")?;
        if !matches!(url.scheme(), "postgres" | "postgresql") {
            return Err("its URL does not begin with `postgres://`");
        }
        // A password with unescaped characters is parsed as the port and the database, which later errors would show.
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
pub(crate) struct ReplicatedOutbox {
    /// The table's id in the database.
    pub(crate) id: u32,
    pub(crate) target: String,
    pub(crate) publication: String,
}

/// Logs why the relay must keep reading the table.
pub(crate) fn warn(reason: &dyn fmt::Display) {
    tracing::warn!(
        %reason,
        "new events are not received by logical replication for now: the relay reads them from the table"
    );
}

/// Receives rows until the stream ends.
pub(crate) async fn follow(
    source: &ReplicationSource,
    outboxes: &[ReplicatedOutbox],
    feeds: &Feeds,
    wake: &watch::Sender<()>,
) {
    let ended = match open(source, outboxes).await {
        Ok(client) => {
            {
                let mut open = feeds.lock();
                open.stream += 1;
                open.failures = 0;
                open.last_used = Some(Instant::now());
                open.feeds = outboxes
                    .iter()
                    .map(|outbox| (outbox.target.clone(), Feed::default()))
                    .collect();
            }
            tracing::debug!("new events are received by logical replication");
            let _clear = ClearOnDrop(feeds);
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

/// A guard that removes the feeds when the stream ends, also if its task is aborted. The relay then reads the table.
struct ClearOnDrop<'a>(&'a Feeds);

impl Drop for ClearOnDrop<'_> {
    fn drop(&mut self) {
        self.0.lock().feeds.clear();
    }
}

async fn open(
    source: &ReplicationSource,
    outboxes: &[ReplicatedOutbox],
) -> Result<ReplicationClient, String> {
    let slot = format!("outbox_{}", Uuid::new_v4().simple());
    let mut config = source.0.clone();
    config.slot.clone_from(&slot);
    let publications = outboxes.iter().map(|outbox| outbox.publication.clone());
    config.publication = publications.collect();
    let mut client = ReplicationClient::connect_gated(config)
        .await
        .map_err(|error| with_advice(&error))?;
    match timeout(OPEN_TIMEOUT, start(&mut client, &slot)).await {
        Ok(Ok(())) => Ok(client),
        Ok(Err(error)) => Err(error),
        Err(_) => {
            // The client's background task would otherwise keep waiting for the slot.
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
        .map_err(|error| with_advice(&error))?;
    client.start().await.map_err(|error| with_advice(&error))?;
    client
        .wait_started()
        .await
        .map_err(|error| with_advice(&error))
}

fn with_advice(error: &PgWireError) -> String {
    match error.to_string() {
        text if text.contains("wal_level") => format!("{text}; set `wal_level = logical`"),
        text if text.contains("permission denied") => {
            format!("{text}; the role needs the attribute REPLICATION")
        }
        text => text,
    }
}

/// Remembers the columns of each table, and collects the rows of the current transaction.
#[derive(Default)]
struct RowDecoder {
    /// The names of each table's columns, by the table's id.
    columns: HashMap<u32, Vec<String>>,
    /// The position of the current transaction's commit in the log.
    commit: u64,
    transaction: u32,
    /// The rows that the feeds have not got yet, each with the id of its table.
    inserted: Vec<(u32, OutboxRow)>,
    inserted_bytes: usize,
}

impl RowDecoder {
    /// Remembers the columns of a table, or an inserted row.
    fn apply(&mut self, message: PgOutput, outboxes: &[ReplicatedOutbox], feeds: &Feeds) {
        match message {
            PgOutput::Table { id, columns } => {
                self.columns.insert(id, columns);
            }
            PgOutput::Insert { table, values } => {
                let Some(columns) = self.columns.get(&table) else {
                    return;
                };
                let row = pgoutput::row(columns, &values);
                self.inserted_bytes += row.size();
                self.inserted.push((table, row));
                if self.inserted_bytes > MAX_BYTES {
                    self.flush(outboxes, feeds);
                }
            }
            PgOutput::Other => {}
        }
    }

    /// Adds the collected rows to the feeds of their outboxes.
    fn flush(&mut self, outboxes: &[ReplicatedOutbox], feeds: &Feeds) {
        let mut rows = std::mem::take(&mut self.inserted);
        self.inserted_bytes = 0;
        // A transaction that renumbers an event deletes its row, and inserts it again. The stream has only the inserts.
        let mut later = HashSet::new();
        rows.reverse();
        rows.retain(|(table, row)| {
            row.key.is_none() || later.insert((*table, row.id, row.payload.clone()))
        });
        let mut open = feeds.lock();
        for (table, row) in rows.into_iter().rev() {
            let Some(outbox) = outboxes.iter().find(|outbox| outbox.id == table) else {
                continue;
            };
            let feed = open.feeds.entry(outbox.target.clone()).or_default();
            feed.push(ReceivedRow {
                commit: self.commit,
                transaction: self.transaction,
                row,
            });
            if feed.bytes() > MAX_BYTES {
                feed.drop_all();
            }
        }
    }
}

/// Passes inserted rows to the feeds. Returns `Ok` at a planned end of the stream: the slot is due to be replaced, no
/// relay uses the rows, or the server shuts down.
async fn receive(
    mut client: ReplicationClient,
    outboxes: &[ReplicatedOutbox],
    feeds: &Feeds,
    wake: &watch::Sender<()>,
) -> Result<(), String> {
    let mut decoder = RowDecoder::default();
    let opened = Instant::now();
    let mut first_position = 0;
    let mut position = 0_u64;
    loop {
        if first_position == 0 {
            first_position = position;
        }
        if position.saturating_sub(first_position) > MAX_LOG_BYTES
            || opened.elapsed() > MAX_SLOT_AGE
        {
            return Ok(());
        }
        let event = timeout(MAX_SILENCE, client.recv())
            .await
            .map_err(|_| "the server has not answered for two minutes")?
            .map_err(|error| error.to_string())?;
        match event {
            None => return Err("the server has ended the stream".to_owned()),
            Some(ReplicationEvent::Begin { final_lsn, xid, .. }) => {
                decoder.commit = final_lsn.0;
                decoder.transaction = xid;
            }
            Some(ReplicationEvent::XLogData { data, .. }) => {
                let message =
                    pgoutput::read(data).ok_or("a message of the stream cannot be read")?;
                decoder.apply(message, outboxes, feeds);
            }
            Some(ReplicationEvent::Commit { end_lsn, .. }) => {
                position = end_lsn.0;
                decoder.flush(outboxes, feeds);
                feeds.lock().reached(end_lsn.0);
                wake.send_replace(());
            }
            // The server asks for a reply when it shuts down. It would wait until the relay confirms the end of the
            // log, which the relay never does. So the relay disconnects.
            Some(ReplicationEvent::KeepAlive {
                reply_requested: true,
                ..
            }) => return Ok(()),
            Some(ReplicationEvent::KeepAlive { wal_end, .. }) => {
                position = wal_end.0;
                let mut open = feeds.lock();
                open.reached(wal_end.0);
                if open.last_used.is_some_and(|at| at.elapsed() > MAX_UNUSED) {
                    return Ok(());
                }
            }
            Some(_) => {}
        }
    }
}
