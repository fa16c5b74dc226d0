//! Quotas for produce requests and fetches.
//!
//! 1. The node reads the size and the header of a request, and then nothing more until the quota allows the request. The
//!    rest stays in the buffers of the network. So the request holds no memory of the node, and does not count as stalled.
//! 2. The node cannot see whether the client is still there, so the wait has a limit. A fetch then gets an answer
//!    without partitions, as in Kafka, and the next fetch gets its place. A produce request ends the connection.
//! 3. The answer is never delayed. Its `throttle_time_ms` is the time for which the node will hold back the next
//!    request (KIP-219), up to a few seconds.
//!
//! Step 1 alone enforces the quota. So it also holds for `acks=0`, for old versions, and for clients that ignore the
//! time or connect again.
//!
//! Not here: buckets and waiting ([`tidelog_broker::Meter`]).

use std::borrow::Cow;
use std::time::Duration;

use tidelog_broker::{Admitted, Meter};
use tidelog_wire::kafka::{ApiKey, Batches, FetchRequest, ShareFetchRequest};
use tidelog_wire::quotas::CLIENT_ID_BYTES_MAX;
use tokio::io::AsyncRead;
use tokio::time::timeout;

use super::connection::{Broken, End};
use super::frames::FrameReader;

/// The bytes of a header before its client id: API, version, correlation id, and the length of the client id.
const FIXED_BYTES: usize = 10;
/// A longer client id is cut off, but stays too long for every name in a quota.
const HEAD_BYTES: usize = FIXED_BYTES + CLIENT_ID_BYTES_MAX + 1;
/// Longest wait of a produce request. By default, the Java client has given it up by then.
const PRODUCE_HOLD_MAX: Duration = Duration::from_secs(30);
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
    Admitted(Admitted),
    /// It is a fetch that has not got its turn in time, and must read nothing.
    Postponed,
}

/// Waits until the quota allows the request of `bytes` whose size was just read.
pub(super) async fn admit<R: AsyncRead + Unpin>(
    meter: &Meter,
    read: &mut FrameReader<R>,
    bytes: usize,
) -> Result<Admission, End> {
    if !meter.has_quotas() {
        return Ok(Admission::Free);
    }
    let head = read.peek(bytes.min(HEAD_BYTES)).await?;
    let Some((api, client_id)) = header(head) else { return Ok(Admission::Free) };
    let admitted = if api == ApiKey::Produce {
        let waited = timeout(PRODUCE_HOLD_MAX, meter.admit_produce(Some(&client_id), bytes)).await;
        waited.map_err(|_| Broken::OverQuota(PRODUCE_HOLD_MAX))?
    } else if api == ApiKey::Fetch || api == ApiKey::ShareFetch {
        let waited = timeout(FETCH_HOLD_MAX, meter.admit_fetch(Some(&client_id), None)).await;
        let Ok(admitted) = waited else { return Ok(Admission::Postponed) };
        admitted
    } else {
        None
    };
    Ok(admitted.map_or(Admission::Free, Admission::Admitted))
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
        Admission::Free => 0,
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
        Admission::Free => {}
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
    use tidelog_wire::kafka::{Request, encode_request};

    use super::*;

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
        assert_eq!(found(Some(&"x".repeat(1000))).1.len(), CLIENT_ID_BYTES_MAX + 1);
    }
}
