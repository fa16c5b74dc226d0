//! The bytes of a connection: reads frames, and writes answers.
//!
//! Both work on any stream. So plain TCP keeps its vectored writes, and costs nothing for TLS.

use std::collections::VecDeque;
use std::future::{poll_fn, ready};
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::FutureExt as _;
use futures_util::future::try_join;
use tidelog_messages::kafka::frame_bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use super::connection::{CloseReason, End};
use super::read_buffer::{KEPT_BYTES_MAX, ReadBuffer};
use tidelog_server::session::ConnectionLimits;
use tidelog_server::session::{RequestShare, ResponseBudget};

/// Answers are collected up to this size if they are ready at the same time.
const COLLECTED_BYTES_MAX: usize = 64 << 10;
/// Most parts of one write: `IOV_MAX` of Linux.
const PARTS_PER_WRITE_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct FrameReader<R> {
    read: ReadBuffer<R>,
    stall: Duration,
    /// The first bytes of the current frame, after [`FrameReader::peek`].
    peeked: Vec<u8>,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// The reader gives up if no byte arrives within a frame for `stall`.
    pub(super) fn new(read: R, stall: Duration) -> Self {
        Self { read: ReadBuffer::new(read), stall, peeked: Vec::new() }
    }

    pub(super) fn socket(&self) -> &R {
        self.read.source()
    }

    /// Waits for the next frame. Returns `false` if the client has closed its side.
    pub(super) async fn is_next(&mut self) -> io::Result<bool> {
        poll_fn(|context| self.read.poll_fill(context)).await
    }

    /// Drops all bytes until the client closes its side.
    pub(super) async fn discard(&mut self) {
        drop(tokio::io::copy(&mut self.read, &mut tokio::io::sink()).await);
    }

    /// Reads the size of a frame. Fails above `bytes_max`, before memory is allocated for the frame.
    pub(super) async fn size(&mut self, bytes_max: usize) -> Result<usize, End> {
        let mut prefix = [0; 4];
        let read = timeout(self.stall, self.read.read_exact(&mut prefix)).await;
        read.map_err(|_| CloseReason::StoppedWithin(self.stall))??;
        Ok(frame_bytes(prefix, bytes_max).map_err(CloseReason::from)?)
    }

    /// Returns the first `bytes` of the frame whose size was just read. [`FrameReader::body`] returns them again.
    /// All calls for one frame must ask for the same number.
    pub(super) async fn peek(&mut self, bytes: usize) -> Result<&[u8], End> {
        if self.peeked.len() >= bytes {
            return Ok(&self.peeked);
        }
        self.peeked.resize(bytes, 0);
        let read = timeout(self.stall, self.read.read_exact(&mut self.peeked)).await;
        read.map_err(|_| CloseReason::StoppedWithin(self.stall))??;
        Ok(&self.peeked)
    }

    /// Reads a frame of this size, without the size itself. Reports the progress to its `share` of the
    /// memory for requests.
    pub(super) async fn body(&mut self, bytes: usize, share: Option<&RequestShare>) -> Result<Bytes, End> {
        // The system provides the memory as bytes arrive, so an announced size alone costs nothing.
        let mut frame = BytesMut::with_capacity(bytes);
        frame.extend_from_slice(&self.peeked);
        self.peeked.clear();
        if let Some(share) = share.filter(|_| !frame.is_empty()) {
            share.note_missing(bytes - frame.len());
        }

        while frame.len() < bytes {
            let rest = u64::try_from(bytes - frame.len()).unwrap_or(u64::MAX);
            let mut rest = (&mut self.read).take(rest);
            let read = timeout(self.stall, rest.read_buf(&mut frame)).await;
            if read.map_err(|_| CloseReason::StoppedWithin(self.stall))?? == 0 {
                return Err(End::Gone);
            }
            if let Some(share) = share {
                share.note_missing(bytes - frame.len());
            }
        }
        Ok(frame.freeze())
    }
}

/// Collects small answers, and writes large ones directly.
#[derive(Debug)]
pub(super) struct Outbox<W> {
    write: W,
    limits: ConnectionLimits,
    collected: BytesMut,
    /// The budgets of the collected answers.
    budgets: Vec<Arc<ResponseBudget>>,
    /// Whether the first byte of the next answer is sent.
    is_begun: bool,
    /// Whether the answers for a client that has gone are discarded, so that the node reads its remaining requests.
    pub(super) outlives_client: bool,
}

impl<W: AsyncWrite + Unpin> Outbox<W> {
    pub(super) fn new(write: W, limits: ConnectionLimits) -> Self {
        Self {
            write,
            limits,
            collected: BytesMut::new(),
            budgets: Vec::new(),
            is_begun: false,
            outlives_client: false,
        }
    }

    /// Sends the first byte of the next answer. It is the highest one of the size, and so 0 below 16 MiB.
    pub(super) async fn begin_answer(&mut self) -> Result<(), End> {
        self.collected.extend_from_slice(&[0]);
        self.is_begun = true;
        self.flush().await
    }

    /// Waits for the `next` answer. If that is not ready at once, sends the earlier ones, because the client may wait for them.
    /// `next` continues meanwhile: it may have a turn that other connections wait for.
    pub(super) async fn flush_unless_ready<T>(&mut self, next: impl Future<Output = T>) -> Result<T, End> {
        let mut next = pin!(next);
        tokio::select! {
            biased;
            answer = &mut next => Ok(answer),
            () = ready(()), if !self.collected.is_empty() => Ok(try_join(self.flush(), next.map(Ok)).await?.1),
        }
    }

    /// Adds an answer, and sends it unless it is small. Keeps its `budget` until the socket has taken it.
    pub(super) async fn put(
        &mut self,
        mut answer: Vec<Bytes>,
        budget: Option<Arc<ResponseBudget>>,
    ) -> Result<(), End> {
        if std::mem::take(&mut self.is_begun) {
            answer.first_mut().filter(|first| first.starts_with(&[0])).ok_or(End::Gone)?.advance(1);
        }

        let bytes: usize = answer.iter().map(Bytes::len).sum();
        if self.collected.len() + bytes <= COLLECTED_BYTES_MAX {
            answer.iter().for_each(|part| self.collected.extend_from_slice(part));
            self.budgets.extend(budget);
            return Ok(());
        }

        self.flush().await?;
        answer.retain(|part| !part.is_empty());
        self.send(Parts(answer.into())).await?;
        drop(budget);
        Ok(())
    }

    pub(super) async fn flush(&mut self) -> Result<(), End> {
        // `split` would keep the whole buffer for the next answers, which may never come.
        let is_kept = self.collected.len() <= KEPT_BYTES_MAX;
        let collected = if is_kept { self.collected.split() } else { std::mem::take(&mut self.collected) };
        if !collected.is_empty() {
            self.send(Parts([collected.freeze()].into())).await?;
        }
        self.budgets.clear();
        Ok(())
    }

    /// Closes the sending side. The client then connects anew, and the node can still read all that it has sent.
    pub(super) async fn close(&mut self) -> Result<(), End> {
        self.flush().await?;
        // An error means that it is closed already.
        drop(timeout(self.limits.stall, self.write.shutdown()).await.map_err(|_| CloseReason::Stalled)?);
        Ok(())
    }

    async fn send(&mut self, mut bytes: Parts) -> Result<(), End> {
        let write = &mut self.write;
        let stall = self.limits.stall;
        let sent = async {
            while !bytes.0.is_empty() {
                match timeout(stall, poll_fn(|context| bytes.poll_write(context, write))).await {
                    Ok(Ok(0) | Err(_)) => return Err(End::Gone),
                    Ok(Ok(_)) => {}
                    Err(_) => return Err(CloseReason::Stalled.into()),
                }
            }
            // TLS may keep the end of an answer. TCP has nothing to do here.
            Ok(write.flush().await?)
        };

        match timeout(self.limits.answer_longest(), sent).await {
            Ok(Err(End::Gone)) if self.outlives_client => Ok(()),
            Ok(sent) => sent,
            Err(_) => Err(CloseReason::Stalled.into()),
        }
    }
}

/// Bytes in several pieces, for vectored writes. No piece is empty.
struct Parts(VecDeque<Bytes>);

impl Parts {
    /// Writes as much as the stream takes in one call, and returns the number of bytes.
    fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<usize>> {
        let stream = Pin::new(stream);
        let written = if let [only] = self.0.make_contiguous() {
            ready!(stream.poll_write(context, only))?
        } else {
            let parts = self.0.iter().take(PARTS_PER_WRITE_MAX);
            let slices: Vec<_> = parts.map(|part| IoSlice::new(part)).collect();
            ready!(stream.poll_write_vectored(context, &slices))?
        };
        self.advance(written);
        Poll::Ready(Ok(written))
    }

    fn advance(&mut self, mut bytes: usize) {
        while let Some(part) = self.0.front_mut() {
            if bytes < part.len() {
                return part.advance(bytes);
            }
            bytes -= part.len();
            self.0.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use tidelog_broker::{Broker, Effects, ResponseBudget as _, test_node};
    use tidelog_wire::ids::NodeId;

    use super::*;
    use tidelog_server::session::{Clients, Login, RequestMemory};

    const LIMITS: ConnectionLimits = ConnectionLimits {
        connections: 1,
        requests: 2,
        bytes: 100,
        all_answer_bytes: 100,
        stall: Duration::from_secs(30),
        hello: Duration::ZERO,
        answer_bytes_per_second_min: 1,
    };

    #[tokio::test]
    async fn a_collected_answer_keeps_its_budget_until_it_is_sent_and_leaves_no_buffer() {
        let broker = Broker::new(NodeId(0), test_node::LIMITS, [].into(), Arc::default(), Effects::system());
        let broker = Arc::new(broker);
        let limits = ConnectionLimits { bytes: 5_000, all_answer_bytes: 0, ..LIMITS };
        let clients = Clients::new(&broker, "test", limits, RequestMemory::new(&broker, 0));
        let session = clients.open(Login::Observer, ([127, 0, 0, 1], 1).into()).unwrap();
        let [mut held, mut next] = [(); 2].map(|()| session.response_memory());
        held.grow(5_000).await;

        let mut answer = vec![Bytes::from(vec![0_u8; 5_000])];
        let held = held.attach_to(&mut answer);
        let mut out = Outbox::new(tokio::io::sink(), LIMITS);
        out.put(answer, held).await.unwrap();
        assert_eq!(next.reserve_spare(1), 0);

        out.flush().await.unwrap();
        assert_eq!(next.reserve_spare(1), 1);
        assert!(!out.collected.try_reclaim(5_000));
    }

    /// Regression: the next request of a client that did not read stood still, and kept its principal's turn.
    #[tokio::test(start_paused = true)]
    async fn the_next_request_continues_while_the_client_does_not_read() {
        let (write, _client) = tokio::io::duplex(1);
        let mut has_ended = false;
        let mut out = Outbox::new(write, LIMITS);
        out.put(vec![Bytes::from_static(b"an earlier answer")], None).await.unwrap();
        let next = tokio::task::yield_now().map(|()| has_ended = true);
        assert!(matches!(out.flush_unless_ready(next).await, Err(End::Broken(CloseReason::Stalled))));
        assert!(has_ended);
    }
}
