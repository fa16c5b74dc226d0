//! One connection: reads requests in order, and answers them in the same order.
//!
//! 1. The listener may demand TLS, and then a certificate, a password or a token (`login`). Until then, the
//!    client can use little memory and time, and nothing else.
//! 2. Produce requests start when they arrive, so a client may send many without waiting. Every other
//!    request starts when its answer is next. A fetch that waits for records therefore delays the
//!    answers behind it, as in Kafka.
//!
//! | the client | the node |
//! |---|---|
//! | does not complete TLS and login in time | closes the connection, and counts it as broken |
//! | has no valid certificate, or a wrong password | closes the connection, and counts a failed login |
//! | has a user that is removed or gets another password | closes the connection |
//! | sends a request after the session of its token | answers the earlier ones, and closes the connection |
//! | has a certificate that is revoked, or whose authority is dropped | closes the connection, and counts a failed login |
//! | has a principal that has its share of the connections | closes the connection, and counts it as broken |
//! | is connected to a node that is cut off | closes the connection, so that the client asks another node |
//! | sends no request for [`IDLE_MAX`] | closes the connection |
//! | sends other bytes than requests, or a frame above the limit | closes the connection, and counts it as broken |
//! | stops within a request, or reads its answers too slowly | closes the connection, and counts it as broken |
//! | has as many unanswered requests or bytes as allowed | reads no further request until one is answered |
//! | sends a large request while the node's memory for requests is full | reads it when there is space, or closes the connection after three stall times, unless it uses `acks=0` |
//! | is over its quota | reads the body of its next produce request or fetch later (`throttling`) |
//! | has a produce request that waits for its quota long after its timeout | closes the connection, and counts it as broken |
//! | has sent requests with `acks=0`, and closes its socket | reads and appends all that arrive |
//! | has such requests under a quota, and the node stops or no longer leads | closes its sending side, and appends or forwards all that arrive |
//! | has such requests under a quota, and a batch fails | does the same, and counts the connection as broken once |
//! | has a batch with `acks=0` that fails, and has had no quota or may write to no channel | closes the connection, and counts it as broken |
//! | holds a part of the memory for requests or responses without progress | closes the connection, and counts it as broken |

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tidelog_messages::kafka::{ApiKey, ApiVersionsRequest, DecodeError};
use tidelog_messages::protocol::ClientProtocol;
use tidelog_tls::{HandshakeError, HostCredentials};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::frames::{FrameReader, Outbox};
use super::login::{CompletedLogin, Interception, LoginDenial, TokenSession, User, login};
use super::sessions::Session as FetchSession;
use super::share_sessions::ShareSession;
use super::socket::{LayeredSocket, Socket};
use super::throttling::{Throttle, arrival_of_head, is_unanswered};
use super::{FrontEndState, Listener, apis};
use tidelog_broker::{
    BoxedFuture, Broker, ListedConnection, Principal, ProducePipeline, TransactionSession, ZoneReads,
};
use tidelog_server::config::Security;
use tidelog_server::session::seldom;
use tidelog_server::session::{
    Authority, Login, LoginPermit, RequestShare, ResponseBudget, Revocation, Session, SessionEnd, ShareInUse,
    StallReason,
};

/// Longest time between two requests. Kafka's limit is the same.
const IDLE_MAX: Duration = Duration::from_secs(600);
/// Longest time for the orderly end of a connection.
const FAREWELL_MAX: Duration = Duration::from_secs(1);

/// The state that the requests of a connection share.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) shared: Arc<FrontEndState>,
    /// What it may do and use.
    pub(super) session: Session,
    /// The listener that the client connected to.
    pub(super) listener: Arc<Listener>,
    /// Its address.
    pub(super) from: SocketAddr,
    /// Number of fetches so far.
    pub(super) fetches: AtomicUsize,
    /// Its fetch session.
    pub(super) fetch_session: Mutex<Option<FetchSession>>,
    /// The share session that it has opened last.
    pub(super) share_session: parking_lot::Mutex<Option<Arc<ShareSession>>>,
    /// Whether it has closed its side of the connection.
    pub(super) has_closed: watch::Sender<bool>,
    /// Whether the node has forwarded one of its batches to the leader.
    pub(super) is_misdirected: AtomicBool,
    /// Whether it has sent a request with `acks=0` under a quota. Others may wait behind that, also after the quota is removed.
    pub(super) is_held: AtomicBool,
    /// Whether it has named librdkafka or a binding of it as its software.
    pub(super) is_librdkafka: AtomicBool,
    /// Which replicas serve its fetches, if it names its zone.
    pub(super) zone_reads: Mutex<ZoneReads>,
    /// Its entry in the list of connections.
    pub(super) listed: ListedConnection,
    /// Its produce requests.
    pub(super) pipeline: Arc<ProducePipeline>,
    /// The transactions that it has seen open.
    pub(super) transactions: TransactionSession,
}

impl Client {
    /// Opens the session of a client that has logged in.
    pub(super) fn open(
        shared: Arc<FrontEndState>,
        listener: Arc<Listener>,
        login: Login,
        from: SocketAddr,
    ) -> Result<Self, CloseReason> {
        let session = shared.clients.open(login, from)?;
        Ok(Self {
            listed: session.broker().list_connection(ClientProtocol::Kafka, from),
            pipeline: session.broker().records().pipeline(),
            session,
            listener,
            from,
            fetches: AtomicUsize::new(0),
            fetch_session: Mutex::default(),
            share_session: parking_lot::Mutex::default(),
            has_closed: watch::Sender::new(false),
            is_misdirected: AtomicBool::new(false),
            is_held: AtomicBool::new(false),
            is_librdkafka: AtomicBool::new(false),
            zone_reads: Mutex::default(),
            transactions: TransactionSession::default(),
            shared,
        })
    }

    /// The broker, with the permissions of this client.
    pub(super) const fn broker(&self) -> &Arc<Broker> {
        self.session.broker()
    }

    /// Takes the name of the client's software.
    ///
    /// librdkafka repeats no batch once its application aborts, and yet waits for it. So a demand to repeat one would stall
    /// the abort. Its bindings use names of their own.
    pub(super) fn introduce(&self, request: &ApiVersionsRequest) {
        let software = &request.client_software_name;
        self.listed.set_software(&format!("{software} {}", request.client_software_version));
        if software == "librdkafka" || software.starts_with("confluent-kafka-") {
            self.is_librdkafka.store(true, Ordering::Relaxed);
            self.pipeline.client_reuses_sequences();
        }
    }
}

/// What the node does after a request.
#[derive(Debug)]
pub(super) enum Reply {
    /// Sends these bytes, and then releases the budget for them.
    Send(Vec<Bytes>, Option<Arc<ResponseBudget>>),
    /// Sends nothing, because the client wants no answer.
    Nothing,
    /// Closes the connection.
    Close(CloseReason),
    /// Closes only the sending side, and goes on with the requests that arrive.
    CloseSending(CloseReason),
}

/// Why the node closes a connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum CloseReason {
    #[error(transparent)]
    Request(#[from] DecodeError),
    #[error("a request names {0} topics or partitions, which is more than a cluster can have")]
    NamesTooMuch(usize),
    #[error("no byte for {0:?} within a request")]
    StoppedWithin(Duration),
    #[error("the client read no byte of an answer for too long, or reads too slowly")]
    Stalled,
    #[error(transparent)]
    Holding(StallReason),
    #[error(transparent)]
    Share(#[from] ShareInUse),
    #[error(
        "a produce request has waited {0:?} for its quota, and was not written; raise the quota, or send smaller batches"
    )]
    OverQuota(Duration),
    #[error("a batch without acknowledgement failed: {0}")]
    Unacknowledged(String),
    #[error("{0}; check that the client uses TLS and trusts the authority of the certificate")]
    Handshake(String),
    #[error("the client did not log in within {0:?}")]
    SlowLogin(Duration),
    #[error("the client sent too many requests before its login")]
    LongLogin,
    #[error(
        "the login failed while this node could not ask for the newest users: the meta group has no leader"
    )]
    UnknownUsers,
    #[error("the client sent a request before its login; check that it uses SASL")]
    BeforeLogin,
    #[error(transparent)]
    LoginEnded(Revocation),
    #[error("the session of its token has ended")]
    SessionExpired,
    #[error("its token may be good: {0}")]
    Undecided(String),
    #[error("this node cannot confirm its catalogue: it has just started, or is cut off")]
    CutOff,
}

/// How a connection ends.
#[derive(Debug)]
pub(super) enum End {
    /// The client has disconnected, or was idle.
    Gone,
    Broken(CloseReason),
    /// The client has not proved who it is.
    Denied(LoginDenial),
}

impl From<io::Error> for End {
    fn from(_: io::Error) -> Self {
        Self::Gone
    }
}

impl From<SessionEnd> for End {
    fn from(ended: SessionEnd) -> Self {
        match ended {
            SessionEnd::Revoked(Revocation::Certificate(reason)) => {
                Self::Denied(LoginDenial::Certificate(reason))
            }
            SessionEnd::Revoked(revocation) => CloseReason::LoginEnded(revocation).into(),
            SessionEnd::Stalled(stalled) => CloseReason::Holding(stalled).into(),
        }
    }
}

impl From<CloseReason> for End {
    fn from(broken: CloseReason) -> Self {
        Self::Broken(broken)
    }
}

/// What the reader of a connection passes to its writer.
enum WriterMessage {
    Answer(PendingReply),
    /// The first byte of the next answer. The writer reports when it is sent.
    FirstByte(oneshot::Sender<()>),
    /// The end of the sending side. The writer reports when all answers are sent.
    Close(oneshot::Sender<()>),
}

/// An unanswered request. Holds its part of the memory for requests.
struct PendingReply {
    reply: BoxedFuture<Reply>,
    api: ApiKey,
    received: Instant,
    _share: RequestShare,
}

/// A new connection.
pub(super) struct Arrival {
    pub(super) from: SocketAddr,
    pub(super) listener: Arc<Listener>,
    pub(super) shared: Arc<FrontEndState>,
    /// Its place among the clients that have not logged in.
    pub(super) entering: Option<LoginPermit>,
    /// The end of the time for TLS and login together.
    pub(super) login_until: Instant,
}

/// Serves a connection until it ends.
pub(super) async fn serve(mut stream: TcpStream, arrival: Arrival) {
    // Answers are written as a whole, so a delay for more bytes never helps.
    if stream.set_nodelay(true).is_err() {
        return;
    }

    let from = arrival.from;
    let shared = Arc::clone(&arrival.shared);
    let served = async {
        match arrival.listener.tls.clone() {
            Some(credentials) => Box::pin(serve_encrypted(stream, &credentials, arrival)).await,
            None => {
                let (read, write) = stream.split();
                // Boxed, so that a connection with TLS does not pay for this state too.
                Box::pin(converse(read, write, arrival, None)).await
            }
        }
    };

    // An error in an answer would not help: clients keep asking a node for as long as it answers.
    let ended = tokio::select! {
        biased;
        () = seldom(shared.observer.cut_off()) => Err(CloseReason::CutOff.into()),
        ended = served => ended,
    };

    match ended {
        Ok(()) | Err(End::Gone) => {}
        // The client has done nothing wrong, and the node logs the cause once.
        Err(End::Broken(CloseReason::CutOff)) => {
            shared.observer.counts().kafka_connections_refused.inc();
        }
        // Some clients never log in again, but reconnect.
        Err(End::Broken(CloseReason::SessionExpired)) => {
            shared.observer.counts().kafka_sessions_expired.inc();
        }
        Err(End::Broken(error)) => report_broken(&shared, from, &error),
        Err(End::Denied(reason)) => {
            shared.observer.counts().kafka_logins_failed.inc();
            let user =
                if let LoginDenial::WrongPassword { user } = &reason { Some(user.as_str()) } else { None };
            shared.clients.note_failed_login(from.ip(), user, &reason.to_string());
            if let Some(hidden) = shared.denials.next() {
                tracing::warn!(%from, %reason, hidden, "a Kafka client could not log in");
            }
        }
    }
}

fn report_broken(shared: &FrontEndState, from: SocketAddr, error: &CloseReason) {
    shared.observer.counts().kafka_connections_broken.inc();
    if let Some(hidden) = shared.lines.next() {
        tracing::info!(%from, %error, hidden, "the connection of a Kafka client is closed");
    }
}

async fn serve_encrypted(
    stream: TcpStream,
    credentials: &HostCredentials,
    arrival: Arrival,
) -> Result<(), End> {
    let broker = Arc::clone(&arrival.shared.observer);
    // Boxed, as the login is: the connection would keep the space of their states.
    let handshake = Box::pin(async {
        match arrival.listener.security {
            Security::Tls => {
                let broker = Arc::clone(&broker);
                let (stream, user) = credentials.accept_user(stream, move |id| broker.is_revoked(id)).await?;
                Ok((stream, Some(user)))
            }
            Security::SaslTls | Security::Plaintext | Security::SaslPlaintext => {
                Ok((credentials.accept(stream).await?, None))
            }
        }
    });

    let accepting = async {
        handshake.await.map_err(|error: HandshakeError| match error {
            HandshakeError::Certificate(reason) => End::Denied(LoginDenial::Certificate(reason)),
            HandshakeError::Protocol(reason) => CloseReason::Handshake(reason).into(),
            HandshakeError::Gone => End::Gone,
        })
    };

    let (stream, user) = enter(&arrival, accepting).await?;
    let mut stream = &LayeredSocket::new(stream, |stream| stream.get_ref().0);
    let certified = user.map(|user| Login::Certificate {
        holder: Some(Principal::User(user.name)),
        certificate: user.certificate,
        authority: Authority::Listener(credentials.clone()),
    });
    let ended = converse(stream, stream, arrival, certified).await;

    // Without this, some clients report that the connection was cut off.
    drop(timeout(FAREWELL_MAX, stream.shutdown()).await);
    ended
}

/// Limits the time of a client that has not logged in. Ends at once if the node stops.
async fn enter<T>(arrival: &Arrival, entering: impl Future<Output = Result<T, End>>) -> Result<T, End> {
    let mut finishing = arrival.shared.finishing.subscribe();
    let slow = || CloseReason::SlowLogin(arrival.shared.clients.limits().hello);
    tokio::select! {
        entered = timeout_at(arrival.login_until, entering) => entered.unwrap_or_else(|_| Err(slow().into())),
        _ = finishing.wait_for(|finishing| *finishing) => Err(End::Gone),
    }
}

/// Returns what the client has proven. `certified` is the login of its certificate.
async fn identify<R: Socket, W: AsyncWrite + Unpin>(
    arrival: &Arrival,
    read: &mut FrameReader<R>,
    out: &mut Outbox<W>,
    software: &mut ApiVersionsRequest,
    certified: Option<Login>,
) -> Result<Login, End> {
    if !arrival.listener.security.has_passwords() {
        return Ok(certified.unwrap_or(Login::Anonymous));
    }
    Ok(match enter(arrival, Box::pin(login(arrival, read, out, software))).await? {
        CompletedLogin::Password(User { name, keys }) => Login::Password { user: name, keys },
        CompletedLogin::Token(token) => Login::RenewedToken(token),
    })
}

/// Lets the client log in, and then serves its requests. `certified` is the login of its certificate.
async fn converse<R: Socket, W: AsyncWrite + Unpin>(
    read: R,
    write: W,
    arrival: Arrival,
    certified: Option<Login>,
) -> Result<(), End> {
    let limits = *arrival.shared.clients.limits();
    let mut read = FrameReader::new(read, limits.stall);
    let mut out = Outbox::new(write, limits);
    let mut software = ApiVersionsRequest::default();
    let login = identify(&arrival, &mut read, &mut out, &mut software, certified).await?;
    let Arrival { from, listener, shared, entering, login_until: _ } = arrival;
    drop(entering);

    let token =
        if let Login::RenewedToken(token) = &login { Some(Box::new(TokenSession::new(token))) } else { None };
    let client = Arc::new(Client::open(shared, listener, login, from)?);
    client.introduce(&software);

    let (queue, unanswered) = mpsc::channel(limits.requests);
    let mut throttle = Throttle::new(client.shared.draining.clone());
    let reading = async {
        match read_requests(&client, &mut throttle, token, read, queue).await {
            // The node may still have to propose one of its batches again.
            Err(End::Gone) if client.pipeline.cannot_retry() => {
                client.has_closed.send_replace(true);
                Ok(())
            }
            ended => ended,
        }
    };

    let mut writing = pin!(write_answers(&client, out, unanswered));
    let mut ended = pin!(seldom(client.session.ended()));
    tokio::select! {
        read = reading => match read {
            // Everything that arrived is answered.
            Ok(()) => tokio::select! {
                written = writing => written,
                ended = ended => Err(ended.into()),
            },
            Err(end) => Err(end),
        },
        written = &mut writing => written,
        ended = &mut ended => Err(ended.into()),
    }
}

/// Reads requests and starts them, until the client closes its side or the node stops.
async fn read_requests<R: Socket>(
    client: &Arc<Client>,
    throttle: &mut Throttle,
    mut session: Option<Box<TokenSession>>,
    mut read: FrameReader<R>,
    queue: mpsc::Sender<WriterMessage>,
) -> Result<(), End> {
    let limits = *client.shared.clients.limits();
    let mut finishing = client.shared.finishing.subscribe();
    let mut finished = pin!(seldom(async { drop(finishing.wait_for(|finishing| *finishing).await) }));
    let mut idle = pin!(sleep(IDLE_MAX));
    let threads = client.session.threads();
    let is_crowded = || client.shared.clients.free_places() <= limits.connections / 4;
    let is_crowded = client.broker().limited_client().is_none().then_some(is_crowded);

    // Fails if the answers have ended, which reports the reason. Nobody else sends, so the slot stays free.
    while queue.reserve().await.is_ok() {
        // A timer that only gets later stays where it is in tokio's wheel.
        idle.as_mut().reset(Instant::now() + IDLE_MAX);
        let is_next = tokio::select! {
            biased;
            () = &mut finished => return Ok(()),
            is_next = read.is_next() => is_next?,
            () = throttle.drained() => return Ok(()),
            () = &mut idle => return Err(End::Gone),
        };

        if !is_next {
            client.has_closed.send_replace(true);
            return Ok(());
        }

        let bytes = read.size(limits.bytes).await?;
        let arrived = if session.is_some() { Some(arrival_of_head(&mut read, bytes).await?) } else { None };
        let begin_answer = async {
            let (sender, sent) = oneshot::channel();
            queue.send(WriterMessage::FirstByte(sender)).await.map_err(|_| End::Gone)?;
            sent.await.map_err(|_| End::Gone)
        };
        let admission =
            throttle.admit(client.session.meter(), &mut read, bytes, begin_answer, is_crowded).await?;
        let Ok(slot) = queue.reserve().await else { return Ok(()) };
        let share = tokio::select! {
            biased;
            share = take_memory(client, &mut read, bytes) => share.map_err(CloseReason::Holding)?,
            () = &mut finished => return Ok(()),
        };

        if let Some((session, arrived)) = session.as_mut().zip(arrived) {
            session.note_wait(arrived.elapsed());
        }

        let frame = read.body(bytes, Some(&share)).await?;
        client.broker().counts().kafka_requests.inc();
        let received = Instant::now();
        if let Some(session) = session.as_mut().filter(|session| session.intercepts(&frame)) {
            drop(slot);
            let intercepted = Box::pin(session.intercept(client.broker(), frame)).await;
            Box::pin(pass_on(intercepted, received, share, &queue, &mut read)).await?;
            continue;
        }

        // Boxed, so that an idle connection keeps no space for its state.
        let (api, reply) = threads.run(Box::pin(apis::begin(client, frame, admission)).as_mut()).await?;
        let reply = threads.run_later(match &session {
            Some(session) => session.limit(api, reply),
            None => reply,
        });
        slot.send(WriterMessage::Answer(PendingReply { reply, api, received, _share: share }));
    }
    Ok(())
}

/// Waits for the memory of the request of `bytes` whose size was just read.
async fn take_memory<R: Socket>(
    client: &Client,
    read: &mut FrameReader<R>,
    bytes: usize,
) -> Result<RequestShare, StallReason> {
    let memory = client.session.request_memory();
    let may_write = client.broker().may_write();
    if !(may_write && client.pipeline.cannot_retry()) {
        let share = memory.take_in_time(bytes, may_write, client.shared.clients.limits().stall).await;
        if share.is_ok() || !may_write || !is_unanswered(read, bytes).await {
            return share;
        }
    }
    Ok(memory.take(bytes, true).await)
}

/// Puts what a session has decided behind the answers to all earlier requests.
async fn pass_on<R: Socket>(
    Interception { answer, end }: Interception,
    received: Instant,
    share: RequestShare,
    queue: &mpsc::Sender<WriterMessage>,
    read: &mut FrameReader<R>,
) -> Result<(), End> {
    if let Some((api, parts)) = answer {
        let reply = Box::pin(std::future::ready(Reply::Send(parts, None)));
        let answer = WriterMessage::Answer(PendingReply { reply, api, received, _share: share });
        queue.send(answer).await.map_err(|_| End::Gone)?;
    }

    let Some(end) = end else { return Ok(()) };
    let (sender, closed) = oneshot::channel();
    queue.send(WriterMessage::Close(sender)).await.map_err(|_| End::Gone)?;
    closed.await.map_err(|_| End::Gone)?;
    // A socket that closes with unread requests is reset, which may destroy the last answers.
    timeout(FAREWELL_MAX, read.discard()).await.unwrap_or_default();
    Err(end)
}

/// Writes the answers in the order of the requests.
async fn write_answers<W: AsyncWrite + Unpin>(
    Client { session, pipeline, shared, from, is_misdirected, .. }: &Client,
    mut out: Outbox<W>,
    mut pending: mpsc::Receiver<WriterMessage>,
) -> Result<(), End> {
    let broker = session.broker();
    let mut is_reported = false;
    loop {
        let next = match pending.try_recv() {
            Ok(next) => next,
            Err(_) => {
                out.flush().await?;
                let Some(next) = pending.recv().await else { return Ok(()) };
                next
            }
        };

        out.outlives_client = pipeline.cannot_retry();
        let next = match next {
            WriterMessage::Answer(next) => next,
            WriterMessage::Close(closed) => {
                out.close().await?;
                closed.send(()).unwrap_or_default();
                continue;
            }
            WriterMessage::FirstByte(sent) => {
                out.begin_answer().await?;
                sent.send(()).unwrap_or_default();
                continue;
            }
        };

        let reply = out.flush_unless_ready(next.reply).await?;
        broker.counts().observe_request("kafka", next.api.name(), next.received.elapsed());
        // After a pause of the process, a request may be faster than the timer that ends the connection.
        if broker.is_cut_off() {
            return Err(CloseReason::CutOff.into());
        }

        let must_leave = || is_misdirected.load(Ordering::Relaxed) || *shared.draining.borrow();
        match reply {
            Reply::Send(answer, budget) => out.put(answer, budget).await?,
            Reply::Nothing if must_leave() => out.close().await?,
            Reply::Nothing => {}
            Reply::CloseSending(broken) => {
                if !std::mem::replace(&mut is_reported, true) {
                    report_broken(shared, *from, &broken);
                }
                out.close().await?;
            }
            Reply::Close(broken) => {
                out.flush().await?;
                return Err(broken.into());
            }
        }
    }
}
