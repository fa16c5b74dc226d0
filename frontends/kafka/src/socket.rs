//! The halves of a connection, with access to the state of its TCP socket.
//!
//! A read shows a reset only after all bytes that have arrived before it. The state of the socket shows it at once.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::ReadHalf;

/// The reading half of a connection.
pub(super) trait Socket: AsyncRead + Unpin + Sync {
    /// Whether the client's machine has reset the connection. It does that if bytes arrive for a closed socket.
    fn is_reset(&self) -> bool;
}

impl Socket for ReadHalf<'_> {
    fn is_reset(&self) -> bool {
        self.peer_addr().is_err()
    }
}

/// A stream on top of TCP. References to it are its halves. One task has both, so the lock is always free.
pub(super) struct LayeredSocket<S> {
    stream: Mutex<S>,
    tcp: fn(&S) -> &TcpStream,
}

impl<S> LayeredSocket<S> {
    pub(super) const fn new(stream: S, tcp: fn(&S) -> &TcpStream) -> Self {
        Self { stream: Mutex::new(stream), tcp }
    }

    fn stream(&self) -> MutexGuard<'_, S> {
        self.stream.lock()
    }
}

impl<S: AsyncRead + Unpin + Send> Socket for &LayeredSocket<S> {
    fn is_reset(&self) -> bool {
        (self.tcp)(&self.stream()).peer_addr().is_err()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for &LayeredSocket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream()).poll_read(context, to)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for &LayeredSocket<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.stream()).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.stream()).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream()).poll_shutdown(context)
    }
}
