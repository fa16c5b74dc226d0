//! Quotas for produce requests and fetches.
//!
//! 1. The node reads the size and the header of a request, and then nothing more until the quota allows the request. The
//!    rest stays in the buffers of the network. So the request holds no memory of the node, and does not count as stalled.
//! 2. Nobody would send a request with `acks=0` again. So if it cannot wait any longer, it is appended above the quota. A
//!    fetch that waits too long gets an answer without partitions, as in Kafka, and the next fetch gets its place.
//! 3. A producer that misses its answer closes the connection, and repeats the request on a new one. The node must not
//!    append both, but the close is hidden behind unread bytes. So after a long wait it sends the first byte of the
//!    answer. A closed socket replies with a reset, and the node then leaves the request to its repetition.
//! 4. The answer is never delayed. Its `throttle_time_ms` is the time for which the node will hold back the next
//!    request (KIP-219), up to a limit.
//!
//! Step 1 alone enforces the quota. So it also holds for `acks=0`, for old versions, and for clients that ignore the
//! time or connect again.
//!
//! Not here: buckets and waiting ([`tidelog_broker::Meter`]).

use std::borrow::Cow;
use std::time::Duration;

use tidelog_broker::{Meter, QuotaPermit};
use tidelog_messages::kafka::{ApiKey, Batches, FetchRequest, ShareFetchRequest};
use tidelog_messages::quotas::CLIENT_ID_BYTES_MAX;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::connection::{CloseReason, End};
use super::frames::FrameReader;
use super::socket::Socket;

/// The bytes of a header before its client id: API, version, correlation id, and the length of the client id.
const FIXED_BYTES: usize = 10;
/// The bytes of a produce request after its client id: no tagged fields, no transactional id, `acks` and the timeout.
const TERMS_BYTES: usize = 8;
/// A longer client id is cut off, but stays too long for every name in a quota.
const HEAD_BYTES: usize = FIXED_BYTES + CLIENT_ID_BYTES_MAX + TERMS_BYTES;
/// The timeout of a producer by default, and the shortest one that the node believes.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// So long after its timeout, a waiting request ends its connection. Otherwise each repetition would leave one open.
const OVERDUE_MAX: Duration = Duration::from_secs(60);
/// Longest wait of an administrator's request with `acks=0`. The client's system soon discards what a closed socket has not sent.
const UNANSWERED_HOLD_MAX: Duration = Duration::from_secs(60);
/// How often such a request checks whether the node needs its connection.
const CROWDED_INTERVAL: Duration = Duration::from_millis(100);
/// Before a stop, a connection is drained if no request arrives for so long.
const DRAINED_AFTER: Duration = Duration::from_millis(500);
/// A request that waits so long begins a backlog.
const BACKLOG_WAIT_MIN: Duration = Duration::from_millis(5);
/// A backlog ends if no request waits for so long.
const BACKLOG_GAP_MAX: Duration = Duration::from_secs(1);
/// After so long a wait, a client may have given its request up. The timeout in the request does not tell: librdkafka sends
/// `request.timeout.ms`, and gives up after `socket.timeout.ms`.
const PATIENCE_MIN: Duration = Duration::from_secs(1);
/// How long the node waits for a reset, and how often it looks. The next debt is being paid meanwhile.
const RESET_WAIT: Duration = Duration::from_millis(20);
const RESET_INTERVAL: Duration = Duration::from_millis(2);
/// Longest wait of a fetch. It is well below the request timeouts of clients.
const FETCH_HOLD_MAX: Duration = Duration::from_secs(10);
/// The throttle time of a postponed fetch. With 0, the Java client would take an answer without partitions for invalid.
/// It is short, because a client that pauses may miss its turn.
const POSTPONED_MS: i32 = 100;

/// What the quota says about a request.
#[derive(Debug)]
pub(super) enum Admission {
    /// It has no quota.
    Free,
    /// It may begin.
    Admitted(QuotaPermit),
    /// It has `acks=0` and cannot wait any longer, so it begins above its quota.
    Released,
    /// It is a fetch that has not got its turn in time, and must read nothing.
    Postponed,
}

/// Applies the quotas to the requests of one connection.
#[derive(Debug)]
pub(super) struct Throttle {
    /// The sum of the waits of its produce requests. A request may have been behind all of them.
    held: Duration,
    /// From when to when its requests have last waited one behind the other.
    backlog: Option<(Instant, Instant)>,
    /// True once the node is about to stop.
    draining: watch::Sender<bool>,
    /// Present while it sends requests with `acks=0` under a quota. The stop waits until this is dropped.
    delays_stop: Option<watch::Receiver<bool>>,
}

impl Throttle {
    pub(super) const fn new(draining: watch::Sender<bool>) -> Self {
        Self { held: Duration::ZERO, backlog: None, draining, delays_stop: None }
    }

    /// Completes if the stop waits for this connection, and no further request arrives.
    pub(super) async fn drained(&mut self) {
        let Some(draining) = &mut self.delays_stop else { return std::future::pending().await };
        drop(draining.wait_for(|draining| *draining).await);
        sleep(DRAINED_AFTER).await;
    }

    /// Waits until the quota allows the request of `bytes` whose size was just read. `begin_answer` sends the first byte
    /// of its answer. `is_crowded` says whether the node needs the place of the connection. It is `None` for a
    /// principal that has only a share of the places. Only a stop lets such a one exceed its quota.
    pub(super) async fn admit<R: Socket>(
        &mut self,
        meter: &Meter,
        read: &mut FrameReader<R>,
        bytes: usize,
        begin_answer: impl Future<Output = Result<(), End>>,
        is_crowded: Option<impl Fn() -> bool>,
    ) -> Result<Admission, End> {
        if !meter.has_quotas() {
            return Ok(Admission::Free);
        }

        let head = read.peek(bytes.min(HEAD_BYTES)).await?;
        let Some((api, client_id)) = header(head) else { return Ok(Admission::Free) };
        let admitted = if api == ApiKey::Fetch || api == ApiKey::ShareFetch {
            let waited = timeout(FETCH_HOLD_MAX, meter.admit_fetch(Some(&client_id), None)).await;
            let Ok(admitted) = waited else { return Ok(Admission::Postponed) };
            admitted
        } else if api != ApiKey::Produce {
            None
        } else if let Some(client_timeout) = producer_timeout(head) {
            let arrived = Instant::now();
            let hold_max = client_timeout + OVERDUE_MAX;
            let continued = self.backlog.filter(|(_, last)| arrived.duration_since(*last) <= BACKLOG_GAP_MAX);
            let began = continued.map_or(arrived, |(began, _)| began);

            // librdkafka waits for twice its timeout. A client that is still there has sent the request later.
            let backlog = arrived.duration_since(began);
            let backlog = if backlog < client_timeout * 5 / 2 { backlog } else { Duration::ZERO };
            let turn = timeout(
                hold_max,
                meter.admit_timed_produce(Some(&client_id), bytes, client_timeout, backlog),
            )
            .await;
            let admitted = turn.map_err(|_| CloseReason::OverQuota(hold_max))?;
            let waited = arrived.elapsed();

            self.held = self.held.saturating_add(waited);
            if admitted.is_some() && waited >= BACKLOG_WAIT_MIN {
                self.backlog = Some((began, Instant::now()));
            }

            // After a short wait, the check would cost more time than the quota.
            if waited >= RESET_WAIT && self.held >= PATIENCE_MIN.min(client_timeout / 2) {
                begin_answer.await?;
                check_connected(read).await?;
            }
            admitted
        } else {
            let draining = self.draining.subscribe();
            let turn = meter.admit_produce(Some(&client_id), bytes);
            let draining = self.delays_stop.insert(draining);
            let admitted = tokio::select! {
                biased;
                admitted = turn => admitted,
                () = released(draining, is_crowded) => return Ok(Admission::Released),
            };

            if admitted.is_none() {
                self.delays_stop = None;
            }
            admitted
        };
        Ok(admitted.map_or(Admission::Free, Admission::Admitted))
    }
}

/// Completes when a request with `acks=0` cannot wait any longer.
async fn released(draining: &mut watch::Receiver<bool>, is_crowded: Option<impl Fn() -> bool>) {
    let arrived = Instant::now();
    while is_crowded
        .as_ref()
        .is_none_or(|is_crowded| arrived.elapsed() < UNANSWERED_HOLD_MAX && !is_crowded())
    {
        if timeout(CROWDED_INTERVAL, draining.wait_for(|draining| *draining)).await.is_ok() {
            return;
        }
    }
}

/// Waits for the first part of the request of `bytes` whose size was just read. Only a later wait is the node's doing.
pub(super) async fn arrival_of_head<R: Socket>(
    read: &mut FrameReader<R>,
    bytes: usize,
) -> Result<Instant, End> {
    read.peek(bytes.min(HEAD_BYTES)).await?;
    Ok(Instant::now())
}

/// Whether the request of `bytes` whose size was just read has `acks=0`. After false, close the connection.
pub(super) async fn is_unanswered<R: Socket>(read: &mut FrameReader<R>, bytes: usize) -> bool {
    let Ok(Ok(head)) = timeout(Duration::ZERO, read.peek(bytes.min(HEAD_BYTES))).await else { return false };
    header(head).is_some_and(|(api, _)| api == ApiKey::Produce) && producer_timeout(head).is_none()
}

/// Fails if the client's machine replies to the last byte with a reset.
async fn check_connected<R: Socket>(read: &FrameReader<R>) -> Result<(), End> {
    let sent = Instant::now();
    while !read.socket().is_reset() {
        if sent.elapsed() >= RESET_WAIT {
            return Ok(());
        }
        sleep(RESET_INTERVAL).await;
    }
    Err(End::Gone)
}

/// The timeout in the first bytes of a produce request. `None` unless they show that the client waits for an answer.
fn producer_timeout(head: &[u8]) -> Option<Duration> {
    let ([_, _, _, version, .., high, low], rest) = head.split_first_chunk::<FIXED_BYTES>()?;
    let body = rest.get(usize::try_from(i16::from_be_bytes([*high, *low])).unwrap_or(0)..)?;
    let terms = match (*version, body) {
        // A transactional id came with version 3, and tagged fields with version 9.
        (..3, terms) | (3..9, [0xff, 0xff, terms @ ..]) | (9.., [0, 0, terms @ ..]) => terms,
        // A transaction needs answers. Some clients send an empty id for none.
        (3..9, [0, 1..=u8::MAX, ..]) | (9.., [0, 2..=u8::MAX, ..]) => return Some(TIMEOUT_DEFAULT),
        (_, _) => return None,
    };

    let (acks, rest) = terms.split_first_chunk::<2>()?;
    let timeout_ms = u64::try_from(i32::from_be_bytes(*rest.first_chunk()?)).unwrap_or(0);
    (*acks != [0, 0]).then(|| Duration::from_millis(timeout_ms).max(TIMEOUT_MIN))
}

/// The API and the client id in the first bytes of a request. A missing client id is empty, as in Kafka. The decoder
/// refuses each request for which this is `None`.
fn header(head: &[u8]) -> Option<(ApiKey, Cow<'_, str>)> {
    let (fixed, rest) = head.split_first_chunk::<FIXED_BYTES>()?;
    let api = ApiKey::from_number(i16::from_be_bytes(*fixed.first_chunk()?))?;
    let length = usize::try_from(i16::from_be_bytes(*fixed.last_chunk()?)).unwrap_or(0);
    Some((api, String::from_utf8_lossy(rest.get(..length).unwrap_or(rest))))
}

/// The field `throttle_time_ms` of an answer.
pub(super) fn time_ms(meter: &Meter, admission: &Admission) -> i32 {
    match admission {
        Admission::Free | Admission::Released => 0,
        Admission::Admitted(admitted) => {
            i32::try_from(meter.throttle_time(admitted).as_millis()).unwrap_or(i32::MAX)
        }
        Admission::Postponed => POSTPONED_MS,
    }
}

/// Lowers the sizes in a fetch to what its quota allows at once.
pub(super) fn limit(meter: &Meter, admission: &Admission, request: &mut FetchRequest) {
    let Admission::Admitted(admitted) = admission else { return };
    let bytes_max = i32::try_from(meter.fetch_bytes_max(admitted)).unwrap_or(i32::MAX);
    request.max_bytes = request.max_bytes.min(bytes_max);
    request.min_bytes = request.min_bytes.min(bytes_max);
}

/// As [`limit`], for a share consumer. A postponed fetch still acknowledges.
pub(super) fn limit_shared(meter: &Meter, admission: &Admission, request: &mut ShareFetchRequest) {
    match admission {
        Admission::Free | Admission::Released => {}
        Admission::Admitted(admitted) => {
            request.max_bytes =
                request.max_bytes.min(i32::try_from(meter.fetch_bytes_max(admitted)).unwrap_or(i32::MAX));
        }
        Admission::Postponed => request.max_records = 0,
    }
}

/// Counts the batches in the answer to a fetch. Returns its throttle time.
pub(super) fn settle<'a>(
    meter: &Meter,
    admission: &mut Admission,
    batches: impl Iterator<Item = &'a Batches>,
) -> i32 {
    if let Admission::Admitted(admitted) = admission {
        meter.settle_fetch(
            admitted,
            None,
            batches.flat_map(|batches| &batches.0).map(|batch| batch.len()).sum(),
        );
    }
    time_ms(meter, admission)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tidelog_broker::Principal;
    use tidelog_broker::test_node::{LIMITS, TestNode, set_quota};
    use tidelog_messages::kafka::{ProduceRequest, Request, encode_request};
    use tidelog_messages::quotas::{ANONYMOUS, Rates};

    use super::*;

    /// The bytes of a client that has gone.
    impl Socket for &[u8] {
        fn is_reset(&self) -> bool {
            true
        }
    }

    /// Regression: after 30 s the node closed the connection, and 4,000 of 12,000 records with `acks=0` were lost. Then
    /// such requests waited without a limit, and those of closed sockets took all connections.
    #[tokio::test]
    async fn a_request_without_acknowledgement_begins_above_its_quota_if_it_cannot_wait_any_longer() {
        let node = TestNode::start().await;
        let own = node.broker(LIMITS);
        set_quota(&own, ANONYMOUS, Rates { produce: Some(1), consume: None }).await;

        let meter = own.serve_as(Principal::Anonymous).access().meter();
        let _debt = meter.admit_produce(None, 1 << 20).await;
        let frame = encode_request(9, 7, None, &Request::Produce(ProduceRequest::default()));
        let admit = async |is_crowded: Option<bool>| {
            let is_crowded = is_crowded.map(|is_crowded| move || is_crowded);
            let mut read = FrameReader::new(&frame[4..], TIMEOUT_DEFAULT);
            let mut throttle = Throttle::new(watch::Sender::new(false));
            throttle.admit(&meter, &mut read, frame.len() - 4, async { Ok(()) }, is_crowded).await
        };

        assert!(matches!(admit(Some(true)).now_or_never(), Some(Ok(Admission::Released))));
        let mut waiting = Box::pin(admit(Some(false)));
        let mut of_tenant = Box::pin(admit(None));
        assert!((&mut of_tenant).now_or_never().is_none());
        assert!((&mut waiting).now_or_never().is_none());

        tokio::time::pause();
        tokio::time::advance(UNANSWERED_HOLD_MAX).await;
        tokio::time::resume();
        assert!(matches!(waiting.await, Ok(Admission::Released)));
        assert!(of_tenant.now_or_never().is_none(), "each further connection would raise its rate");
    }

    /// Regression: librdkafka 2.16 with `socket.timeout.ms=2500` gave up requests that named a timeout of 30 s. The node still
    /// appended them, so their repetitions used up the quota: 99 of 400 records arrived in 101 s.
    #[tokio::test]
    async fn a_request_is_left_to_a_client_that_has_gone_long_before_the_timeout_that_it_names() {
        let node = TestNode::start().await;
        let own = node.broker(LIMITS);
        set_quota(&own, ANONYMOUS, Rates { produce: Some(1_000), consume: None }).await;

        let meter = own.serve_as(Principal::Anonymous).access().meter();
        let _debt = meter.admit_produce(None, 2_500).await;
        let request = Request::Produce(ProduceRequest { acks: -1, timeout_ms: 30_000, ..Default::default() });
        let frame = encode_request(9, 7, None, &request);
        let mut read = FrameReader::new(&frame[4..], TIMEOUT_DEFAULT);
        let mut throttle = Throttle::new(watch::Sender::new(false));

        let admitted =
            throttle.admit(&meter, &mut read, frame.len() - 4, async { Ok(()) }, Some(|| false)).await;

        assert!(matches!(admitted, Err(End::Gone)));
    }

    /// Regression: the first request of a connection was dropped after a long wait for memory, also with `acks=0`.
    #[tokio::test]
    async fn a_request_without_acknowledgement_is_known_before_it_has_memory() {
        for acks in [0, 1] {
            let request = Request::Produce(ProduceRequest { acks, ..ProduceRequest::default() });
            let frame = encode_request(9, 7, None, &request);
            let mut read = FrameReader::new(&frame[4..], TIMEOUT_DEFAULT);
            let bytes = frame.len() - 4;
            read.peek(bytes).await.unwrap();
            assert_eq!(is_unanswered(&mut read, bytes).await, acks == 0);
            assert_eq!(read.body(bytes, None).await.unwrap(), &frame[4..]);
        }
    }

    #[test]
    fn a_long_client_id_cannot_pass_for_a_shorter_one() {
        let found = |client_id: Option<&str>| {
            let frame = encode_request(12, 7, client_id, &Request::Fetch(FetchRequest::default()));
            let head = &frame[4..frame.len().min(4 + HEAD_BYTES)];
            header(head).map(|(api, client_id)| (api, client_id.into_owned())).unwrap()
        };
        assert_eq!(found(Some("shop")), (ApiKey::Fetch, "shop".to_owned()));
        assert_eq!(found(None).1, "");
        assert_eq!(found(Some(&"x".repeat(CLIENT_ID_BYTES_MAX))).1.len(), CLIENT_ID_BYTES_MAX);
        assert_eq!(found(Some(&"x".repeat(1000))).1.len(), CLIENT_ID_BYTES_MAX + TERMS_BYTES);
    }

    #[test]
    fn only_a_producer_that_waits_for_an_answer_has_a_timeout() {
        let longest = "x".repeat(CLIENT_ID_BYTES_MAX);
        for (version, client_id) in [(3, None), (8, Some(longest.as_str())), (9, Some("shop")), (13, None)] {
            let found = |acks, id: Option<&str>| {
                let transactional_id = id.map(str::to_owned);
                let request =
                    ProduceRequest { transactional_id, acks, timeout_ms: 7000, topic_data: Vec::new() };
                let frame = encode_request(version, 7, client_id, &Request::Produce(request));
                producer_timeout(&frame[4..frame.len().min(4 + HEAD_BYTES)]).map(|time| time.as_secs())
            };
            assert_eq!([found(0, None), found(0, Some(""))], [None, None]);
            assert_eq!([found(1, None), found(-1, None), found(-1, Some("id"))], [7, 7, 30].map(Some));
        }
    }
}
