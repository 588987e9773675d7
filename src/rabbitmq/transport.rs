//! This module wraps the socket, so that each frame is repaired before lapin parses it.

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
    let runtime = Runtime::new(RuntimeParts::new(tokio.clone(), RepairingReactor(tokio)));
    let open = async move |uri: AMQPUri, _| {
        let socket = uri.connect_with_config_async(tls.as_ref(), &plain).await?;
        // lapin gets the wrapper as a plain socket. The wrapped socket handles TLS, so the repair sees decrypted
        // frames.
        Ok(AsyncTcpStream::Plain(RepairingSocket {
            socket,
            buffer: Vec::new(),
            repaired: 0,
            returned: 0,
        }))
    };
    Connection::connector(uri, runtime, open, properties).await
}

/// Makes lapin accept a [`RepairingSocket`]: lapin takes the type of its socket from its reactor. lapin uses only this
/// reactor's timers, so the methods that open sockets return an error.
#[derive(Debug, Clone)]
struct RepairingReactor(Tokio);

impl Reactor for RepairingReactor {
    type TcpStream = RepairingSocket;
    type Sleep = <Tokio as Reactor>::Sleep;

    fn register<H>(
        &self,
        _: H,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin + 'static> {
        Err::<RepairingSocket, _>(io::ErrorKind::Unsupported.into())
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
    ) -> impl Future<Output = io::Result<RepairingSocket>> + Send + 'static {
        std::future::ready(Err(io::ErrorKind::Unsupported.into()))
    }
}

/// A socket that holds back the bytes of an AMQP frame until the frame is complete, and [`repair::frames`] has replaced
/// what lapin cannot parse.
struct RepairingSocket {
    socket: AsyncTcpStream<<Tokio as Reactor>::TcpStream>,
    buffer: Vec<u8>,
    /// The number of bytes at the start of `buffer` that belong to complete, repaired frames.
    repaired: usize,
    /// The number of bytes at the start of `buffer` that lapin has read.
    returned: usize,
}

impl AsyncRead for RepairingSocket {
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
            this.returned = 0;
            this.repaired = repair::frames(&mut this.buffer);
        }
        let count = out.len().min(this.repaired - this.returned);
        out[..count].copy_from_slice(&this.buffer[this.returned..][..count]);
        this.returned += count;
        Poll::Ready(Ok(count))
    }
}

impl AsyncWrite for RepairingSocket {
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
