//! Puts the repair of frames between the socket and lapin.

use std::{
    io::{self, IoSlice},
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use async_rs::{Runtime, Tokio, traits::Reactor, util::RuntimeParts};
use futures_util::{
    Stream,
    io::{AsyncRead, AsyncWrite},
};
use lapin::{
    Connection, ConnectionProperties,
    tcp::{AMQPUriTcpExt, AsyncTcpStream, OwnedTLSConfig},
    uri::AMQPUri,
};

use super::repair;

pub(super) async fn connect(
    uri: AMQPUri,
    tls: OwnedTLSConfig,
    properties: ConnectionProperties,
) -> lapin::Result<Connection> {
    let tokio = Tokio::current();
    let plain = Runtime::new(tokio.clone());
    let runtime = Runtime::new(RuntimeParts::new(tokio.clone(), Repairing(tokio)));
    let open = async move |uri: AMQPUri, _| {
        let socket = uri.connect_with_config_async(tls.as_ref(), &plain).await?;
        // lapin takes it for a plain socket. TLS is below the repair.
        Ok(AsyncTcpStream::Plain(Repaired {
            socket,
            buffer: Vec::new(),
            repaired: 0,
            returned: 0,
        }))
    };
    Connection::connector(uri, runtime, open, properties).await
}

/// lapin takes the type of its socket from its reactor. It uses only the timers.
#[derive(Debug, Clone)]
struct Repairing(Tokio);

impl Reactor for Repairing {
    type TcpStream = Repaired;
    type Sleep = <Tokio as Reactor>::Sleep;

    fn register<H>(
        &self,
        _: H,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin + 'static> {
        Err::<Repaired, _>(io::ErrorKind::Unsupported.into())
    }

    fn sleep(&self, duration: Duration) -> Self::Sleep {
        self.0.sleep(duration)
    }

    fn interval(&self, period: Duration) -> impl Stream<Item = Instant> + Send + 'static {
        self.0.interval(period)
    }

    fn tcp_connect_addr(
        &self,
        _: SocketAddr,
    ) -> impl Future<Output = io::Result<Repaired>> + Send + 'static {
        std::future::ready(Err(io::ErrorKind::Unsupported.into()))
    }
}

/// A socket that returns the bytes of a frame when the frame is complete and repaired.
struct Repaired {
    socket: AsyncTcpStream<<Tokio as Reactor>::TcpStream>,
    buffer: Vec<u8>,
    /// Lengths from the start of `buffer`.
    repaired: usize,
    returned: usize,
}

impl AsyncRead for Repaired {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        while this.returned == this.repaired {
            let count = ready!(Pin::new(&mut this.socket).poll_read(cx, out))?;
            if count == 0 {
                return Poll::Ready(Ok(0));
            }
            this.buffer.drain(..this.returned);
            this.buffer.extend_from_slice(&out[..count]);
            (this.returned, this.repaired) = (0, repair::frames(&mut this.buffer));
        }
        let count = out.len().min(this.repaired - this.returned);
        out[..count].copy_from_slice(&this.buffer[this.returned..][..count]);
        this.returned += count;
        Poll::Ready(Ok(count))
    }
}

impl AsyncWrite for Repaired {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, slices)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_close(cx)
    }
}
