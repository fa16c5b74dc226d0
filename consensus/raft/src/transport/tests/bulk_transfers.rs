//! Bulk transfers: complete, resumable, limited, and never delaying control messages.

use std::io;
use std::sync::Mutex;

use super::*;

const MIB: u64 = 1 << 20;

/// The byte at each position of a test object.
fn byte_at(position: u64) -> u8 {
    u8::try_from(position.wrapping_mul(0x9e37_79b9) >> 13 & 0xff).unwrap()
}

/// Serves objects that are named by their length. Can block or fail.
struct Source {
    /// Reads from this position on wait until the sender is dropped.
    hold: Mutex<Option<(u64, std::sync::mpsc::Receiver<()>)>>,
    /// The first read from this position on fails.
    fail: Arc<Mutex<Option<u64>>>,
}

struct Object {
    total: u64,
    hold: Option<(u64, std::sync::mpsc::Receiver<()>)>,
    fail: Arc<Mutex<Option<u64>>>,
}

impl BulkSource for Source {
    fn open(&self, _: NodeId, request: Bytes) -> Result<Box<dyn BulkObject>, ServeError> {
        let text = String::from_utf8(request.to_vec())?;
        let total = text.parse().map_err(|_| format!("nothing is called `{text}`"))?;
        let hold = self.hold.lock().unwrap().take();
        Ok(Box::new(Object { total, hold, fail: Arc::clone(&self.fail) }))
    }
}

impl BulkObject for Object {
    fn total(&self) -> u64 {
        self.total
    }

    fn read(&mut self, position: u64, bytes_max: usize) -> io::Result<Bytes> {
        if let Some((at, held)) = &self.hold
            && position >= *at
        {
            // Ends when the test drops the sender.
            assert!(held.recv().is_err());
            self.hold = None;
        }

        let mut fail = self.fail.lock().unwrap();
        if fail.is_some_and(|at| position >= at) {
            *fail = None;
            return Err(io::ErrorKind::Other.into());
        }

        drop(fail);
        let end = self.total.min(position + u64::try_from(bytes_max).unwrap());
        Ok((position..end).map(byte_at).collect())
    }
}

async fn serving_pair(source: Source, tuning: TransportTuning) -> (TestNode, TestNode) {
    let authority = Authority::create(CLUSTER).unwrap();
    let addresses = free_addresses::<2>();
    let [nowhere] = free_addresses::<1>();
    let credentials = credentials(&authority, 0);
    let mut zero = start_with(credentials, hello(0, 1), &addresses, Arc::new(source), tuning);
    let mut one = start(&authority, hello(1, 1), &[nowhere, addresses[1]]);
    zero.up().await;
    one.up().await;
    (zero, one)
}

fn plain() -> Source {
    Source { hold: Mutex::new(None), fail: Arc::default() }
}

/// Reads to the end and checks every byte.
async fn read_all(reader: &mut BulkReader) -> Result<(), TransportError> {
    loop {
        let start = reader.position;
        let Some(bytes) = reader.next().await? else { return Ok(()) };
        assert!((start..).zip(&bytes).all(|(at, byte)| *byte == byte_at(at)), "bytes from {start}");
    }
}

/// Regression: a node that fetched a large file without a pause starved the task of its connection. The peer
/// closed the connection as idle.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn control_messages_overtake_a_64_mib_transfer() {
    let (release, held) = std::sync::mpsc::channel();
    let source = Source { hold: Mutex::new(Some((48 * MIB, held))), fail: Arc::default() };
    let (mut zero, mut one) = serving_pair(source, long_timeouts()).await;
    let request = Bytes::from((64 * MIB).to_string());
    let mut reader = one.transport.shared.fetch(NodeId(0), request, 0).await.unwrap();
    assert_eq!(reader.total, 64 * MIB);

    let fetched = tokio::spawn(async move {
        read_all(&mut reader).await.unwrap();
        reader.position
    });

    // The transfer cannot end before all these messages were exchanged.
    for number in 0..100_u32 {
        one.transport.send(NodeId(0), Lane::Control, GROUP, numbered(number).into()).unwrap();
        while zero.message().await.2 != numbered(number) {}
        zero.transport.send(NodeId(1), Lane::Control, GROUP, numbered(number).into()).unwrap();
        while one.message().await.2 != numbered(number) {}
    }

    assert!(!fetched.is_finished());
    drop(release);
    assert_eq!(timeout(TIMEOUT, fetched).await.unwrap().unwrap(), 64 * MIB);
    assert_eq!(one.transport.metrics().bulk_bytes_received.get(), 64 * MIB);
}

/// All allowed transfers are open, and nobody reads them, so every buffer is full. Messages on both
/// lanes must still get through, including the largest that a stream's window allows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfers_that_nobody_reads_do_not_delay_messages() {
    let tuning = TransportTuning { stream_window_bytes: 1 << 20, ..long_timeouts() };
    let authority = Authority::create(CLUSTER).unwrap();
    let addresses = free_addresses::<2>();
    let [nowhere] = free_addresses::<1>();
    let one_sees = [nowhere, addresses[1]];
    let source = Arc::new(plain());
    let mut zero = start_with(credentials(&authority, 0), hello(0, 1), &addresses, source, tuning);
    let mut one = start_with(credentials(&authority, 1), hello(1, 1), &one_sees, Arc::new(NoBulk), tuning);

    one.up().await;
    zero.up().await;
    let mut stalled = Vec::new();
    for _ in 0..3 {
        stalled.push(one.transport.shared.fetch(NodeId(0), (64 * MIB).to_string().into(), 0).await.unwrap());
    }

    // Each stream is full after the server has sent one window of data.
    eventually_async("three full streams", async || {
        zero.transport.metrics().bulk_bytes_sent.get() >= 3 * (MIB - 128 * 1024)
    })
    .await;

    let large = Bytes::from(vec![7; 1 << 20]);
    for number in 0..20_u32 {
        for lane in [Lane::Append, Lane::Control] {
            let message = if lane == Lane::Append { large.clone() } else { numbered(number) };
            zero.transport.send(NodeId(1), lane, GROUP, message.clone().into()).unwrap();
            assert_eq!(one.message().await, (NodeId(0), lane, message.clone()));
            one.transport.send(NodeId(0), lane, GROUP, message.clone().into()).unwrap();
            assert_eq!(zero.message().await, (NodeId(1), lane, message));
        }
    }

    // A fourth transfer has to wait.
    let request = Bytes::from_static(b"1000");
    let fourth = one.transport.shared.fetch(NodeId(0), request.clone(), 0);
    assert!(timeout(Duration::from_millis(50), fourth).await.is_err());
    stalled.clear();

    let mut reader = eventually_async("the server notices the cancelled transfers", async || {
        let fetched = one.transport.shared.fetch(NodeId(0), request.clone(), 0).await;
        fetched
            .inspect_err(|busy| assert!(busy.to_string().contains("too many open bulk transfers"), "{busy}"))
    })
    .await;
    read_all(&mut reader).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_transfer_continues_where_it_stopped() {
    let fail = Arc::new(Mutex::new(Some(MIB)));
    let source = Source { hold: Mutex::new(None), fail: Arc::clone(&fail) };
    let (_zero, one) = serving_pair(source, long_timeouts()).await;
    let request = Bytes::from((3 * MIB).to_string());
    let mut reader = one.transport.shared.fetch(NodeId(0), request.clone(), 0).await.unwrap();
    let error = read_all(&mut reader).await.unwrap_err();
    let position = reader.position;
    assert!(error.to_string().starts_with("E1317 node 0 stopped at byte"), "{error}");
    assert!(position <= MIB);

    let mut reader = one.transport.shared.fetch(NodeId(0), request, position).await.unwrap();
    read_all(&mut reader).await.unwrap();
    assert_eq!(reader.position, 3 * MIB);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_come_with_their_reason() {
    let (_zero, one) = serving_pair(plain(), long_timeouts()).await;
    let fetch =
        |request: &'static str, position| one.transport.shared.fetch(NodeId(0), request.into(), position);
    let text = fetch("gold", 0).await.unwrap_err().to_string();
    assert!(text.starts_with("E1316") && text.contains("nothing is called `gold`"), "{text}");

    let text = fetch("100", 101).await.unwrap_err().to_string();
    assert!(text.contains("beyond the end"), "{text}");
    let mut at_the_end = fetch("100", 100).await.unwrap();
    assert_eq!(at_the_end.next().await.unwrap(), None);

    let unknown = one.transport.shared.fetch(NodeId(5), Bytes::new(), 0).await.unwrap_err();
    assert!(matches!(unknown, TransportError::UnknownNode { .. }), "{unknown}");
    let large = Bytes::from(vec![0; BULK_REQUEST_BYTES_MAX + 1]);
    let large = one.transport.shared.fetch(NodeId(0), large, 0).await.unwrap_err();
    assert!(matches!(large, TransportError::TooLarge { .. }), "{large}");
}

/// Regression: while snapshots used all slots for bulk transfers, no node could register in the catalogue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_transfer_too_many_is_refused_not_queued() {
    let (release, held) = std::sync::mpsc::channel();
    let source = Source { hold: Mutex::new(Some((0, held))), fail: Arc::default() };
    let tuning = TransportTuning { bulk_served_max: 1, ..long_timeouts() };
    let (_zero, one) = serving_pair(source, tuning).await;
    let mut first = one.transport.shared.fetch(NodeId(0), "1000".into(), 0).await.unwrap();
    let second = one.transport.shared.fetch(NodeId(0), "1000".into(), 0).await.unwrap_err().to_string();
    assert!(second.contains("too many open bulk transfers"), "{second}");

    // RPCs have their own limit.
    assert_eq!(one.transport.ask(NodeId(0), "who?".into()).await.unwrap(), "who?");
    drop(release);
    read_all(&mut first).await.unwrap();
}

/// Regression: a caller gave up while its large request was still being sent. quinn finishes a stream that is dropped, so
/// the peer took the half request for a violation, and closed the connection with all of its raft traffic.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_abandoned_request_leaves_the_connection_open() {
    let tuning = TransportTuning { stream_window_bytes: 1 << 20, ..long_timeouts() };
    let (_zero, one) = serving_pair(plain(), tuning).await;
    let beyond_window = Bytes::from(vec![7; 4 << 20]);
    let abandoned = one.transport.ask(NodeId(0), beyond_window.clone());
    assert!(futures_util::FutureExt::now_or_never(abandoned).is_none());

    // The rest of the first request arrives before the end of this one.
    let answer = one.transport.ask(NodeId(0), beyond_window.clone()).await.unwrap();
    assert!(answer == beyond_window);
}
