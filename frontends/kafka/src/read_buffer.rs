//! A buffered reader that holds almost no memory while it waits for its client.
//!
//! A node may have tens of thousands of idle connections. So the reader reads into the stack, and keeps only the bytes that
//! have arrived. Reads of at least [`READ_BYTES`] bypass it.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

/// Most bytes of one read into the buffer.
const READ_BYTES: usize = 8 << 10;
/// An idle connection keeps a buffer of about this size. So the smallest requests and answers need no allocation for it.
pub(super) const KEPT_BYTES_MAX: usize = 512;

#[derive(Debug)]
pub(super) struct ReadBuffer<R> {
    read: R,
    bytes: Vec<u8>,
    /// So many of `bytes` were passed on.
    taken: usize,
}

impl<R: AsyncRead + Unpin> ReadBuffer<R> {
    pub(super) const fn new(read: R) -> Self {
        Self { read, bytes: Vec::new(), taken: 0 }
    }

    pub(super) const fn source(&self) -> &R {
        &self.read
    }

    fn unread(&self) -> &[u8] {
        self.bytes.get(self.taken..).unwrap_or_default()
    }

    /// Waits for bytes. Returns `false` at the end of the stream.
    pub(super) fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        if self.unread().is_empty() {
            self.bytes.clear();
            self.taken = 0;
            let mut stack = [MaybeUninit::<u8>::uninit(); READ_BYTES];
            let mut arrived = ReadBuf::uninit(&mut stack);
            let polled = Pin::new(&mut self.read).poll_read(context, &mut arrived);
            if polled.is_pending() && self.bytes.capacity() > KEPT_BYTES_MAX {
                self.bytes = Vec::new();
            }

            ready!(polled)?;
            self.bytes.extend_from_slice(arrived.filled());
        }
        Poll::Ready(Ok(!self.unread().is_empty()))
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for ReadBuffer<R> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.unread().is_empty() && to.remaining() >= READ_BYTES {
            return Pin::new(&mut this.read).poll_read(context, to);
        }
        ready!(this.poll_fill(context))?;
        let count = this.unread().len().min(to.remaining());
        to.put_slice(this.unread().get(..count).unwrap_or_default());
        this.taken += count;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn all_bytes_arrive_in_order_and_a_reader_that_waits_has_no_buffer() {
        let (mut client, socket) = tokio::io::duplex(64 << 10);
        let sent: Vec<u8> = (0..=250).cycle().take(30_000).collect();
        client.write_all(&sent).await.unwrap();

        let mut read = ReadBuffer::new(socket);
        let mut found = Vec::new();
        for bytes in [4, 20_000, 6_000, 3_996] {
            let mut piece = vec![0_u8; bytes];
            read.read_exact(&mut piece).await.unwrap();
            found.append(&mut piece);
        }

        assert_eq!(found, sent);
        assert!(poll_fn(|context| read.poll_fill(context)).now_or_never().is_none());
        assert_eq!(read.bytes.capacity(), 0);
        drop(client);
        assert!(!poll_fn(|context| read.poll_fill(context)).await.unwrap());
    }
}
