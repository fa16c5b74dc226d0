//! What holds for every request, whichever route it has.
//!
//! 1. It has TLS if the listener has, and names this node in `Host`.
//! 2. It does not come from a page of another site. Browsers say that in `Sec-Fetch-Site`, older ones in `Origin`.
//!    Another port of the same host is another site, although it gets the same cookies. Only links are allowed.
//! 3. Probes, raw appends and batches stay on their network thread, unless they are large. Everything else runs on the
//!    worker. An answer takes at most [`ANSWER_MAX`].
//! 4. Its body is complete within [`BODY_MAX`], before a handler sees it. It may be large only if the caller can act,
//!    and then takes of the caller's share of memory until the answer.
//! 5. It runs in the turns of its principal, and has one of its places (`places`). An event stream ends with the login.
//! 6. Its answer takes of the caller's share of memory until it is sent. If that is used up, a read gets a status instead.
//! 7. The response forbids scripts and styles from elsewhere or inline, frames, and caches. It never allows other
//!    origins to read it.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, HttpBody as _};
use axum::extract::{FromRequestParts as _, Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use tidelog_broker::{BrokerError, LimitUsage, Share};
use tidelog_server::session::{Session, SessionError};
use tidelog_wire::lengths::wide;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::caller::{HttpCaller, bearer};
use super::listener::{Connection, PlaintextMarker};
use super::problem::{Problem, Refusal};
use super::{AdminState, Purpose, hosts};

/// Largest body. A form has up to three bytes for each byte of a record.
pub(super) const BODY_BYTES_MAX: usize = 4 << 20;
/// Largest append that a network thread parses.
const INLINE_BYTES_MAX: usize = 1 << 20;
/// Largest body of a caller who can only log in. So many bytes of each body need no share.
const LOGIN_BYTES_MAX: usize = 16 << 10;
/// Longest wait for a body.
const BODY_MAX: Duration = Duration::from_secs(10);
/// How long a refused body is read on. A client that is still sending would not see the answer.
const DISCARD_MAX: Duration = Duration::from_secs(2);
/// Longest time from a request to the head of its response.
const ANSWER_MAX: Duration = Duration::from_secs(60);

const FETCH_SITE: &str = "sec-fetch-site";

/// Headers of every response. A handler may set another `Cache-Control`.
const HEADERS: [(&str, &str); 7] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    // With `no-referrer`, browsers would hide the origin of our own forms, too.
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

pub(super) async fn guard(State(state): State<AdminState>, request: Request, next: Next) -> Response {
    state.observer.counts().admin_requests.inc();
    let is_browser =
        request.headers().contains_key(FETCH_SITE) || request.headers().contains_key(header::ORIGIN);
    let has_token = request.headers().get(header::AUTHORIZATION).and_then(bearer).is_some();
    let accepts_tokens = state.observer.access().tokens().is_some();
    let mut response = pass(state, request, next).await.unwrap_or_else(Problem::into_response);

    // A browser would ask for the password itself, and send it from then on without any way to log out.
    let is_html = has_type(response.headers(), "text/html");
    if response.status() == StatusCode::UNAUTHORIZED && !is_browser && !is_html {
        let challenge = HeaderValue::from_static("Basic realm=\"tidelog\", charset=\"UTF-8\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        if accepts_tokens {
            let challenge =
                if has_token { "Bearer error=\"invalid_token\"" } else { "Bearer realm=\"tidelog\"" };
            response.headers_mut().append(header::WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
        }
    }

    for (name, value) in HEADERS {
        response
            .headers_mut()
            .entry(HeaderName::from_static(name))
            .or_insert(HeaderValue::from_static(value));
    }
    response
}

async fn pass(state: AdminState, mut request: Request, next: Next) -> Result<Response, Problem> {
    let connection = request.extensions().get::<Arc<Connection>>().cloned();
    let connection = connection.ok_or_else(|| Problem::bug("a request without a connection"))?;
    let is_probe = matches!(request.uri().path(), "/healthz" | "/readyz");
    // Programs that have started the node wait for it this way.
    if request.extensions().get::<PlaintextMarker>().is_some() && !(is_probe && connection.from.is_loopback())
    {
        return Err(Refusal::TlsNeeded.into());
    }

    hosts::check(&state, request.uri(), request.headers())?;
    check_site(request.method(), request.headers())?;
    if state.purpose == Purpose::Probes || request.extensions().get::<PlaintextMarker>().is_some() {
        request.headers_mut().remove(header::AUTHORIZATION);
    }
    if is_probe {
        return Ok(next.run(request).await);
    }

    // An append may wait for its quota. A client that gives it up will send it again.
    let is_append = request.method() == Method::POST && is_path_of_append(request.uri().path());
    // A take that outlives its client would lock jobs for nobody.
    let is_take = request.method() == Method::POST && request.uri().path().ends_with("/take");
    let is_change = !request.method().is_safe() && !is_append && !is_take;
    let worker = state.worker.clone();
    let is_inline = request.method() == Method::POST
        && matches!(route_of_channel(request.uri().path()), Some("raw" | "batch"))
        && announced_bytes(request.headers()).is_some_and(|bytes| bytes <= INLINE_BYTES_MAX);
    let answered = async move {
        let late = |_| Err(Refusal::TooSlow { seconds: ANSWER_MAX.as_secs() }.into());
        timeout(ANSWER_MAX, answer(state, connection, request, next)).await.unwrap_or_else(late)
    };

    if is_inline {
        return answered.await;
    }

    // A read or an append ends if the client goes away. A change goes on, so that it is complete and leaves its event.
    let ended = if is_change {
        Some(worker.spawn(answered).await)
    } else {
        let mut task = JoinSet::new();
        task.spawn_on(answered, &worker);
        task.join_next().await
    };

    match ended {
        Some(Ok(answer)) => answer,
        Some(Err(error)) if error.is_panic() => Err(Problem::bug(error)),
        Some(Err(_)) | None => Err(BrokerError::NotReady { what: "admin HTTP".to_owned() }.into()),
    }
}

fn check_site(method: &Method, headers: &HeaderMap) -> Result<(), Refusal> {
    let text = |name: &str| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
    let is_link = method.is_safe() && text("sec-fetch-dest").is_some_and(|target| target == "document");
    let found = match (text(FETCH_SITE), text("origin")) {
        // This header is right also behind a proxy that changes `Host`.
        (Some(site), _) if site == "same-origin" || site == "none" || is_link => return Ok(()),
        (Some(site), _) => format!("`Sec-Fetch-Site: {site}`"),
        (None, None) => return Ok(()),
        (None, Some(origin)) => {
            let named = origin.split_once("://").map(|(_, authority)| authority);
            if named.zip(text("host")).is_some_and(|(named, host)| named.eq_ignore_ascii_case(&host)) {
                return Ok(());
            }
            format!("`Origin: {origin}`")
        }
    };
    Err(Refusal::CrossSite { found })
}

async fn answer(
    state: AdminState,
    connection: Arc<Connection>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let (mut parts, body) = request.into_parts();
    let mut body = body.into_data_stream();
    let read = async {
        let caller = HttpCaller::from_request_parts(&mut parts, &state).await?;
        let (max, too_large, place) = match caller.acting_session() {
            Ok(_) => {
                let place = connection.place.hold(state.places.take_for_request(caller.name())?);
                (BODY_BYTES_MAX, Refusal::TooLarge { max: BODY_BYTES_MAX }.into(), Some(place))
            }
            Err(problem) => (LOGIN_BYTES_MAX, problem, None),
        };

        let mut share = caller.session().buffer_memory();
        let bytes = read_body(&parts.headers, &mut body, max, too_large, |bytes| share.resize(bytes)).await?;
        Ok::<_, Problem>((caller, bytes, share, place))
    };

    let (caller, bytes, _share, place) = match read.await {
        Ok(read) => read,
        Err(problem) => {
            // Such a client waits with its body until it is read.
            if !parts.headers.contains_key(header::EXPECT) {
                let discard = async { while let Some(Ok(_)) = body.next().await {} };
                timeout(DISCARD_MAX, discard).await.unwrap_or_default();
            }
            return Err(problem);
        }
    };

    let is_repeatable = parts.method.is_safe();
    let handled = next.run(Request::from_parts(parts, Body::from(bytes)));
    let response = caller.session().threads().run(std::pin::pin!(handled)).await;
    if is_repeatable {
        // The handler may have waited, for example for a quota.
        caller.session().check_login()?;
    }
    if !has_type(response.headers(), "text/event-stream") {
        return counted(response, caller.session(), is_repeatable, place).await;
    }

    connection.place.begin_stream(state.places.take_for_stream(caller.name())?);
    Ok(relay(response, &caller))
}

/// Lets `response` keep memory of the session, and its `place`, until it is sent. Without memory, a request that
/// `is_repeatable` is refused. Another one has changed something, so its answer waits.
async fn counted(
    response: Response,
    session: &Session,
    is_repeatable: bool,
    place: Option<Arc<Share>>,
) -> Result<Response, Problem> {
    let (mut parts, body) = response.into_parts();
    if body.is_end_stream() {
        return Ok(Response::from_parts(parts, body));
    }

    let bytes = axum::body::to_bytes(body, usize::MAX).await.map_err(Problem::bug)?;
    parts.headers.insert(header::CONTENT_LENGTH, bytes.len().into());
    let pieces = match session.answer(bytes) {
        Ok(pieces) => pieces,
        Err(bytes) if is_repeatable => return Err(SessionError::NoMemory { bytes: bytes.len() }.into()),
        Err(bytes) => session.answer_in_turn(bytes).await,
    };
    let pieces = futures_util::stream::iter(pieces).map(move |piece| {
        let _held = &place;
        Ok::<_, Infallible>(piece)
    });
    Ok(Response::from_parts(parts, Body::from_stream(pieces)))
}

/// Reads at most `max` bytes, or fails with `too_large`. Calls `reserve` with the size before it takes memory.
async fn read_body(
    headers: &HeaderMap,
    body: &mut BodyDataStream,
    max: usize,
    too_large: Problem,
    mut reserve: impl FnMut(u64) -> Result<(), LimitUsage>,
) -> Result<Vec<u8>, Problem> {
    let mut admit = |bytes: usize| {
        if bytes > max {
            return Err(too_large.clone());
        }

        let reserved = reserve(wide(bytes.saturating_sub(LOGIN_BYTES_MAX)));
        reserved
            .map_err(|LimitUsage { used, max, .. }| Problem::from(SessionError::TooManyBytes { used, max }))
    };

    let announced = announced_bytes(headers).unwrap_or(0);
    admit(announced)?;
    let read = async {
        let mut bytes = Vec::with_capacity(announced);
        while let Some(piece) = body.next().await {
            let piece = piece.map_err(|error| Problem::malformed(format!("its body is broken: {error}")))?;
            admit(bytes.len().saturating_add(piece.len()).max(announced))?;
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes)
    };

    timeout(BODY_MAX, read).await.unwrap_or_else(|_| {
        let reason = format!("its body is not complete after {} s", BODY_MAX.as_secs());
        Err(Refusal::Malformed { status: StatusCode::REQUEST_TIMEOUT, reason }.into())
    })
}

/// Lets the worker produce the events of a stream, a piece ahead of its reader, until the login ends.
fn relay(response: Response, caller: &HttpCaller) -> Response {
    let (mut parts, body) = response.into_parts();
    // That frees the place of the stream.
    parts.headers.insert(header::CONNECTION, HeaderValue::from_static("close"));

    let (sender, mut receiver) = mpsc::channel(1);
    let ended = caller.ended();
    let session = Arc::clone(caller.session());
    tokio::spawn(async move {
        let mut events = body.into_data_stream();
        let copy = async {
            while let Some(Ok(event)) = events.next().await {
                for piece in session.answer_in_turn(event).await {
                    if sender.send(piece).await.is_err() {
                        return;
                    }
                }
            }
        };
        tokio::select! {
            biased;
            () = ended => {}
            () = sender.closed() => {}
            () = copy => {}
        }
    });

    let events = futures_util::stream::poll_fn(move |context| receiver.poll_recv(context));
    Response::from_parts(parts, Body::from_stream(events.map(Ok::<_, Infallible>)))
}

/// Whether `Content-Type` names this type, with any parameters.
pub(super) fn has_type(headers: &HeaderMap, wanted: &str) -> bool {
    let found = headers.get(header::CONTENT_TYPE).and_then(|found| found.to_str().ok()?.split(';').next());
    found.is_some_and(|found| found.trim().eq_ignore_ascii_case(wanted))
}

fn is_path_of_append(path: &str) -> bool {
    path == "/console/produce" || matches!(route_of_channel(path), Some("records" | "raw" | "batch"))
}

/// What follows the name of a channel in a path of the API.
fn route_of_channel(path: &str) -> Option<&str> {
    path.strip_prefix("/v1/channels/")?.split_once('/').map(|(_, rest)| rest)
}

fn announced_bytes(headers: &HeaderMap) -> Option<usize> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_body_that_drips_is_given_up() {
        let drops = futures_util::stream::repeat(()).then(async |()| {
            tokio::time::sleep(BODY_MAX / 3).await;
            Ok::<_, Infallible>("x")
        });
        let mut body = Body::from_stream(drops).into_data_stream();
        let read =
            read_body(&HeaderMap::new(), &mut body, 100, Refusal::TooLarge { max: 100 }.into(), |_| Ok(()))
                .await;
        assert_eq!(read.unwrap_err().status, StatusCode::REQUEST_TIMEOUT);
    }
}
