//! A proxy that counts the statements of PostgreSQL's clients.
//!
//! The server ends each statement with `CommandComplete`. See the
//! [message flow](https://www.postgresql.org/docs/current/protocol-flow.html).

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use crate::traffic::driver::Outcome;

/// A message begins with its type, and with a length of four bytes that includes itself.
const HEADER: usize = 5;

pub(crate) struct Counter {
    /// The URL of the database through this proxy.
    pub(crate) url: String,
    statements: Arc<AtomicUsize>,
    _accepting: JoinSet<()>,
}

impl Counter {
    pub(crate) async fn start(url: &str) -> Outcome<Self> {
        let server = url
            .split(['@', '/'])
            .find_map(|part| part.parse::<SocketAddr>().ok());
        let server = server.ok_or("the URL of the database has no address")?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = url.replace(&server.to_string(), &listener.local_addr()?.to_string());
        let (statements, mut accepting) = (Arc::<AtomicUsize>::default(), JoinSet::new());
        let shared = Arc::clone(&statements);
        accepting.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, server, Arc::clone(&shared)));
            }
        });
        Ok(Self {
            url,
            statements,
            _accepting: accepting,
        })
    }

    /// The statements since the last call.
    pub(crate) fn take(&self) -> usize {
        self.statements.swap(0, Ordering::Relaxed)
    }
}

async fn forward(
    mut client: TcpStream,
    server: SocketAddr,
    statements: Arc<AtomicUsize>,
) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client
        .set_nodelay(true)
        .and_then(|()| server.set_nodelay(true))?;
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
        (client.split(), server.split());
    let answers = async {
        let (mut buffer, mut is_first) = (Vec::with_capacity(1 << 16), true);
        loop {
            let known = buffer.len();
            if from_server.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
            to_client.write_all(&buffer[known..]).await?;
            // The refusal of TLS is a single byte.
            let mut start = usize::from(std::mem::take(&mut is_first) && buffer[0] == b'N');
            while let Some(&[kind, a, b, c, d]) = buffer.get(start..start + HEADER) {
                let end = start + 1 + u32::from_be_bytes([a, b, c, d]) as usize;
                if end > buffer.len() {
                    break;
                }
                statements.fetch_add((kind == b'C').into(), Ordering::Relaxed);
                start = end;
            }
            buffer.drain(..start);
        }
    };
    tokio::select! {
        ended = answers => ended,
        ended = copy(&mut from_client, &mut to_server) => ended.map(drop),
    }
}
