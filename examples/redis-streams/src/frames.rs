//! Turns bytes into commands, and replies into bytes.
//!
//! The decoder of `redis-protocol` recurses on nested arrays, so a client could overflow its stack. A command is a flat array
//! of bulk strings. This module checks that form first, and gives only complete commands to the decoder.

use std::io;

use bytes::{Buf as _, Bytes, BytesMut};
use redis_protocol::resp2::types::{OwnedFrame, Resp2Frame as _};
use redis_protocol::resp2::{decode, encode};

/// Most words of a command.
const WORDS_MAX: usize = 1024;
/// Longest line with a length, such as `$5`, with its end.
const LINE_BYTES_MAX: usize = 16;
const LINE_END: &[u8] = b"\r\n";

/// Takes the words of the first command from `received`. Returns `None` while the command is incomplete.
pub(crate) fn take_command(received: &mut BytesMut) -> io::Result<Option<Vec<Vec<u8>>>> {
    if !has_flat_array(received)? {
        return Ok(None);
    }

    let Ok(Some((OwnedFrame::Array(frames), length))) = decode::decode(received) else {
        return Err(malformed());
    };
    received.advance(length);
    let word = |frame| if let OwnedFrame::BulkString(word) = frame { Ok(word) } else { Err(malformed()) };
    frames.into_iter().map(word).collect::<io::Result<_>>().map(Some)
}

/// Whether `bytes` begin with a complete array of bulk strings. Fails if no further bytes can make them one.
fn has_flat_array(bytes: &[u8]) -> io::Result<bool> {
    let Some((words, mut rest)) = length_line(bytes, "*")? else { return Ok(false) };
    if words > WORDS_MAX {
        return Err(malformed());
    }

    for _ in 0..words {
        let Some((length, word)) = length_line(rest, "$")? else { return Ok(false) };
        let Some(behind) = word.get(length.saturating_add(LINE_END.len())..) else { return Ok(false) };
        rest = behind;
    }
    Ok(true)
}

/// Reads a line with `prefix` and a length. Returns the length, and the bytes behind the line.
fn length_line<'a>(bytes: &'a [u8], prefix: &str) -> io::Result<Option<(usize, &'a [u8])>> {
    let Some(end) = bytes.windows(2).take(LINE_BYTES_MAX).position(|pair| pair == LINE_END) else {
        return if bytes.len() > LINE_BYTES_MAX { Err(malformed()) } else { Ok(None) };
    };
    let digits = str::from_utf8(&bytes[..end]).ok().and_then(|line| line.strip_prefix(prefix));
    let length = digits.and_then(|digits| digits.parse().ok()).ok_or_else(malformed)?;
    Ok(Some((length, &bytes[end + LINE_END.len()..])))
}

fn malformed() -> io::Error {
    io::Error::other(format!("Protocol error: expected an array of up to {WORDS_MAX} bulk strings"))
}

/// The bytes of a reply. It takes the frame, so that the records are not in memory twice while the client reads them.
pub(crate) fn encoded(reply: OwnedFrame) -> io::Result<Bytes> {
    let mut bytes = vec![0; reply.encode_len(false)];
    encode::encode(&mut bytes, &reply, false).map_err(io::Error::other)?;
    Ok(bytes.into())
}
