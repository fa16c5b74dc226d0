//! A front-end for a subset of Redis Streams: `AUTH`, `XADD`, `XRANGE`, `XREAD`, `PING` and `QUIT`.
//!
//! | in Redis | in tidelog |
//! |---|---|
//! | a stream | partition 0 of the channel with that name, which must exist |
//! | the entry with the id `7-1` | the record at offset 7. No id ends with 0, because `XREAD` begins after the id `0-0` |
//! | the fields `key` and `value` | the key and the value of the record |
//! | any other field | a header |
//!
//! Not here: permissions, quotas, memory, revoked logins, sizes and aborted records. The [`Session`] applies those rules,
//! and the [`Connection`] those for the socket.

mod frames;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::str::FromStr;
use std::time::Duration;

use redis_protocol::resp2::types::OwnedFrame as Frame;
use tidelog_server::{
    BoxedFuture, ChannelAppend, Connection, FoundRecord, FrontEnd, Host, NewRecord, Offset, Partition, Ports,
    SearchPage, SearchStart, ServerError, Session, SessionError,
};

/// Most entries of a reply.
const COUNT_MAX: u32 = 10_000;

/// Serves Redis clients. It has no TLS, so passwords cross the network in plain text.
#[derive(Clone, Copy, Debug)]
pub struct RedisStreams {
    /// The address to listen on.
    pub address: SocketAddr,
}

impl FrontEnd for RedisStreams {
    const NAME: &'static str = "Redis";
    type Sockets = TcpListener;

    fn bind(&self, ports: &mut Ports) -> Result<TcpListener, ServerError> {
        ports.tcp("redis", self.address)
    }

    fn serve(&self, listener: TcpListener, host: Host) -> io::Result<BoxedFuture<()>> {
        host.serve_tcp(listener, converse)
    }
}

/// Answers the commands of one client, one after the other.
async fn converse(mut connection: Connection) -> io::Result<()> {
    loop {
        let words = match connection.receive(frames::take_command).await {
            Ok(Some(words)) => words,
            Ok(None) => return Ok(()),
            Err(error) => return connection.send(frames::encoded(Refusal::of(error).into())?).await,
        };
        if words.first().is_some_and(|name| is(name, "QUIT")) {
            return connection.send(frames::encoded(status("OK"))?).await;
        }

        let reply = execute(&mut connection, &words).await.unwrap_or_else(Frame::from);
        connection.send(frames::encoded(reply)?).await?;
    }
}

async fn execute(connection: &mut Connection, words: &[Vec<u8>]) -> Result<Frame, Refusal> {
    let (name, arguments) = words.split_first().ok_or_else(syntax_error)?;
    match (text(name)?.to_ascii_uppercase().as_str(), arguments) {
        ("PING", []) => Ok(status("PONG")),
        ("AUTH", [password]) => auth(connection, "default", text(password)?).await,
        ("AUTH", [user, password]) => auth(connection, text(user)?, text(password)?).await,
        ("XADD", _) => xadd(&*connection.session()?, arguments).await,
        ("XRANGE", _) => xrange(&*connection.session()?, arguments).await,
        ("XREAD", _) => xread(&*connection.session()?, arguments).await,
        _ => Err(Refusal::of("unknown command: use AUTH, XADD, XRANGE, XREAD, PING or QUIT")),
    }
}

async fn auth(connection: &mut Connection, user: &str, password: &str) -> Result<Frame, Refusal> {
    connection.log_in(user, password).await?;
    Ok(status("OK"))
}

/// `XADD stream * field value [field value ...]`
async fn xadd(session: &Session, arguments: &[Vec<u8>]) -> Result<Frame, Refusal> {
    let [stream, id, fields @ ..] = arguments else { return Err(syntax_error()) };
    if id != b"*" {
        return Err(Refusal::of("the id must be *, because the log chooses it"));
    }

    let (fields @ [_, ..], []) = fields.as_chunks() else { return Err(syntax_error()) };
    let mut record = NewRecord { partition: Some(Partition(0)), ..NewRecord::default() };
    for [name, value] in fields {
        match name.as_slice() {
            b"key" if record.key.is_none() => record.key = Some(value.into()),
            b"value" if record.value.is_none() => record.value = Some(value.into()),
            _ => record.headers.push((name.into(), Some(value.into()))),
        }
    }

    let appended = session.append(ChannelAppend::of(text(stream)?, &[record])).await?;
    Ok(appended.places.first().map_or(Frame::Null, |(_, offset)| id_of(*offset)))
}

/// `XRANGE stream start end [COUNT count]`
async fn xrange(session: &Session, arguments: &[Vec<u8>]) -> Result<Frame, Refusal> {
    let (stream, start, end, count) = match arguments {
        [stream, start, end] => (stream, start, end, None),
        [stream, start, end, option, count] if is(option, "COUNT") => {
            (stream, start, end, Some(number(count)?))
        }
        _ => return Err(syntax_error()),
    };

    let start = match start.as_slice() {
        b"-" => 0,
        [b'(', id @ ..] => Id::parse(id, 0)?.offset_after(),
        id => Id::parse(id, 0)?.offset_from(),
    };
    let end = match end.as_slice() {
        b"+" => u64::MAX,
        [b'(', id @ ..] => Id::parse(id, u64::MAX)?.offset_from(),
        id => Id::parse(id, u64::MAX)?.offset_after(),
    };
    let offsets = u32::try_from(end.saturating_sub(start)).unwrap_or(u32::MAX);
    let wanted = count.unwrap_or(COUNT_MAX).min(offsets);
    let mut page = read(session, text(stream)?, start_at(start), wanted, Duration::ZERO).await?;
    let has_reached_end = page.position.offsets().any(|(_, next)| next.get() >= end);
    let is_cut_short = page.left > 0 || page.held > 0 || page.unavailable.is_some();

    if count.is_none() && is_cut_short && !has_reached_end {
        let cause =
            if page.left > 0 { "does not fit into one reply" } else { "has entries that cannot be read yet" };
        return Err(Refusal::of(format!("the range {cause}: read it in parts, with COUNT")));
    }
    page.records.retain(|found| found.record.offset.get() < end);
    entries(page)
}

/// `XREAD [COUNT count] [BLOCK milliseconds] STREAMS stream id`
async fn xread(session: &Session, mut arguments: &[Vec<u8>]) -> Result<Frame, Refusal> {
    let mut count = COUNT_MAX;
    let mut wait = Duration::ZERO;
    let (stream, id) = loop {
        arguments = match arguments {
            [option, stream, id] if is(option, "STREAMS") => break (stream, id),
            [option, ..] if is(option, "STREAMS") => return Err(Refusal::of("name one stream and one id")),
            [option, value, rest @ ..] if is(option, "COUNT") => {
                count = Some(number(value)?).filter(|count| *count > 0).unwrap_or(COUNT_MAX);
                rest
            }
            [option, value, rest @ ..] if is(option, "BLOCK") => {
                wait = Some(number(value)?).filter(|ms| *ms > 0).map_or(Duration::MAX, Duration::from_millis);
                rest
            }
            _ => return Err(syntax_error()),
        };
    };

    let start = if id == b"$" { SearchStart::Latest } else { start_at(Id::parse(id, 0)?.offset_after()) };
    let page = read(session, text(stream)?, start, count, wait).await?;
    if page.records.is_empty() {
        return Ok(Frame::Null);
    }
    Ok(Frame::Array(vec![Frame::Array(vec![Frame::BulkString(stream.clone()), entries(page)?])]))
}

/// Reads up to `count` records. The page is empty only if the stream has none: Redis has no reply for "some are missing".
async fn read(
    session: &Session,
    stream: &str,
    start: SearchStart,
    count: u32,
    wait: Duration,
) -> Result<SearchPage, Refusal> {
    let mut search = session.search(stream).await?;
    search.partition = Some(Partition(0));
    search.start = start;
    search.count = count.min(COUNT_MAX);
    search.filter.raw = true;

    let mut page = session.read(&mut search, wait).await?;
    // Each step passes offsets, but it may find no record among them.
    while count > 0 && page.left > 0 && page.records.is_empty() && page.gaps.is_empty() {
        page = session.read(&mut search, Duration::ZERO).await?;
    }

    if let Some(gap) = page.gaps.first() {
        return Err(Refusal::of(gap));
    }
    if count > 0 && wait.is_zero() && page.records.is_empty() && page.held > 0 {
        return Err(Refusal::of(
            "an open transaction holds the next entries back: retry, or use XREAD with BLOCK",
        ));
    }

    match &page.unavailable {
        Some(unavailable) if page.records.is_empty() => Err(Refusal::of(&unavailable.reason)),
        _ => Ok(page),
    }
}

/// Offset 0 means the oldest entry, also after retention has removed the first ones.
fn start_at(offset: u64) -> SearchStart {
    if offset == 0 { SearchStart::Earliest } else { SearchStart::Offset(Offset(offset)) }
}

fn entries(page: SearchPage) -> Result<Frame, Refusal> {
    page.records.into_iter().map(entry).collect::<Result<_, _>>().map(Frame::Array)
}

fn entry(FoundRecord { record, .. }: FoundRecord) -> Result<Frame, Refusal> {
    if !record.is_whole() {
        return Err(Refusal::of(format!("the record {} is above 16 MiB: continue behind it", record.offset)));
    }

    let mut fields = Vec::new();
    for (name, content) in [("key", record.key), ("value", record.value)] {
        if let Some(content) = content {
            fields.extend([Frame::BulkString(name.into()), Frame::BulkString(content.bytes)]);
        }
    }

    for (name, value) in record.headers {
        fields.push(Frame::BulkString(name.bytes));
        fields.push(value.map_or(Frame::Null, |value| Frame::BulkString(value.bytes)));
    }
    Ok(Frame::Array(vec![id_of(record.offset), Frame::Array(fields)]))
}

fn id_of(offset: Offset) -> Frame {
    Frame::BulkString(format!("{}-1", offset.get()).into())
}

/// An id in a command. It need not be that of an entry.
struct Id {
    offset: u64,
    sequence: u64,
}

impl Id {
    /// Parses `7-1`, or `7` with the `default_sequence`.
    fn parse(id: &[u8], default_sequence: u64) -> Result<Self, Refusal> {
        let mut parts = id.splitn(2, |byte| *byte == b'-').map(number);
        let offset = parts.next().ok_or_else(syntax_error)??;
        Ok(Self { offset, sequence: parts.next().unwrap_or(Ok(default_sequence))? })
    }

    /// The offset of the first entry with this id or a higher one.
    fn offset_from(&self) -> u64 {
        self.offset.saturating_add((self.sequence > 1).into())
    }

    /// The offset of the first entry with a higher id.
    fn offset_after(&self) -> u64 {
        self.offset.saturating_add((self.sequence >= 1).into())
    }
}

/// The text of an error reply. Its first word is the kind of the error.
struct Refusal(String);

impl Refusal {
    fn of(reason: impl std::fmt::Display) -> Self {
        Self(format!("ERR {reason}"))
    }
}

impl From<SessionError> for Refusal {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::LoginNeeded => Self(format!("NOAUTH {error}")),
            SessionError::WrongPassword => Self(format!("WRONGPASS {error}")),
            _ => Self::of(error),
        }
    }
}

impl From<Refusal> for Frame {
    fn from(Refusal(text): Refusal) -> Self {
        // The text may quote the client, and a line break would end the reply early.
        Self::Error(text.replace(['\r', '\n'], " "))
    }
}

fn syntax_error() -> Refusal {
    Refusal::of("syntax error")
}

fn status(text: &str) -> Frame {
    Frame::SimpleString(text.into())
}

fn is(word: &[u8], keyword: &str) -> bool {
    word.eq_ignore_ascii_case(keyword.as_bytes())
}

/// A name, a password or a number. An error may quote it, so it must be short.
fn text(word: &[u8]) -> Result<&str, Refusal> {
    str::from_utf8(word).ok().filter(|text| text.len() <= 1024).ok_or_else(syntax_error)
}

fn number<T: FromStr>(word: &[u8]) -> Result<T, Refusal> {
    text(word)?.parse().map_err(|_| Refusal::of("value is not an integer or out of range"))
}
