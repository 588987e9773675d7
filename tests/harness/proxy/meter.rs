//! A proxy that measures how much a server sends in one answer.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tokio_util::task::AbortOnDropHandle;

/// Stands in front of one database, until it is dropped. An answer ends when its client sends again.
#[derive(Debug)]
pub struct AnswerMeter {
    /// The URL that leads through the meter.
    pub url: String,
    largest: Arc<AtomicUsize>,
    _accepting: AbortOnDropHandle<()>,
}

impl AnswerMeter {
    /// Starts a meter in front of the database of `url`.
    ///
    /// # Panics
    ///
    /// When the URL holds no IP address with a port.
    pub async fn start(url: &str) -> Self {
        let target = super::address(url);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .expect("the meter listens");
        let address = listener.local_addr().expect("the meter's address");
        let largest = Arc::<AtomicUsize>::default();
        Self {
            url: url.replacen(&target.to_string(), &address.to_string(), 1),
            largest: Arc::clone(&largest),
            _accepting: AbortOnDropHandle::new(tokio::spawn(async move {
                while let Ok((client, _)) = listener.accept().await {
                    tokio::spawn(measure(client, target, Arc::clone(&largest)));
                }
            })),
        }
    }

    /// The bytes of the largest answer so far.
    #[must_use]
    pub fn largest(&self) -> usize {
        self.largest.load(SeqCst)
    }
}

async fn measure(
    client: TcpStream,
    target: SocketAddr,
    largest: Arc<AtomicUsize>,
) -> io::Result<()> {
    let server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    let answer = AtomicUsize::new(0);
    let count = |bytes| {
        largest.fetch_max(answer.fetch_add(bytes, SeqCst) + bytes, SeqCst);
    };
    tokio::select! {
        ended = forward(from_client, to_server, |_| answer.store(0, SeqCst)) => ended,
        ended = forward(from_server, to_client, count) => ended,
    }
}

async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    count: impl Fn(usize),
) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    while let bytes @ 1.. = from.read(&mut buffer).await? {
        count(bytes);
        to.write_all(&buffer[..bytes]).await?;
    }
    Ok(())
}
