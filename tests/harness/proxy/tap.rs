//! A proxy that records the round trips of PostgreSQL's clients.
//!
//! See <https://www.postgresql.org/docs/current/protocol-message-formats.html>.

use std::{
    collections::HashMap,
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader, copy},
    net::{
        TcpListener, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    task::JoinHandle,
};

/// Stands in front of one database, until it is dropped.
#[derive(Debug)]
pub struct PostgresTap {
    url: String,
    trace: Arc<Mutex<Vec<String>>>,
    accepting: JoinHandle<()>,
}

impl PostgresTap {
    /// Starts a tap in front of the database of `url`.
    ///
    /// # Panics
    ///
    /// When the URL holds no IP address with a port.
    pub async fn start(url: &str) -> Self {
        let target = super::address(url);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .expect("the tap listens");
        let address = listener.local_addr().expect("the tap's address");
        let url = url.replacen(&target.to_string(), &address.to_string(), 1);
        let separator = if url.contains('?') { '&' } else { '?' };
        let trace = Arc::<Mutex<Vec<String>>>::default();
        let recorded = Arc::clone(&trace);
        let accepting = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve(client, target, Arc::clone(&recorded)));
            }
        });
        Self {
            url: format!("{url}{separator}sslmode=disable"),
            trace,
            accepting,
        }
    }

    /// The URL that leads through the tap.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the round trips since the last call, in the order of their arrival. Each is the text of its statement.
    /// That of a preparation begins with `PREPARE`, and that of a ping is empty.
    #[must_use]
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.trace.lock())
    }
}

impl Drop for PostgresTap {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn serve(
    mut client: TcpStream,
    target: SocketAddr,
    trace: Arc<Mutex<Vec<String>>>,
) -> io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (from_client, mut to_client) = client.split();
    let (mut from_server, to_server) = server.split();
    tokio::select! {
        ended = record(from_client, to_server, &trace) => ended,
        ended = copy(&mut from_server, &mut to_client) => ended.map(drop),
    }
}

/// Forwards the messages of a client. It waits for an answer after each `Query` and each `Sync`.
async fn record(
    client: ReadHalf<'_>,
    mut server: WriteHalf<'_>,
    trace: &Mutex<Vec<String>>,
) -> io::Result<()> {
    let mut client = BufReader::new(client);
    let mut prepared = HashMap::new();
    let mut statement = String::new();
    // The startup message has no type.
    let mut kind = None;
    loop {
        let length = client.read_u32().await?;
        let mut body = vec![0; length.saturating_sub(4) as usize];
        client.read_exact(&mut body).await?;
        let text = |index| {
            let field = body.split(|byte| *byte == 0).nth(index);
            String::from_utf8_lossy(field.unwrap_or_default()).into_owned()
        };
        match kind {
            Some(b'Q') => trace.lock().push(text(0)),
            Some(b'P') => {
                statement = format!("PREPARE {}", text(1));
                prepared.insert(text(0), text(1));
            }
            Some(b'B') => statement = prepared.get(&text(1)).cloned().unwrap_or_default(),
            Some(b'S') => trace.lock().push(std::mem::take(&mut statement)),
            _ => {}
        }
        server
            .write_all(&[kind.as_slice(), &length.to_be_bytes(), &body].concat())
            .await?;
        kind = Some(client.read_u8().await?);
    }
}
