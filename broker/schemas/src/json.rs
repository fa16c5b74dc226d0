//! Writes the JSON for all decoders, within limits for size and depth, so that a hostile record cannot
//! exhaust memory or stack.
//!
//! It also decodes records with a JSON Schema, which are JSON already. It builds no tree of JSON values. So
//! fields keep their order, and numbers keep their digits.

use std::io;

use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD;
use serde::Serialize;
use serde::de::IgnoredAny;

use crate::error::{DecodeError, mismatch};
use crate::limits::{DEPTH_MAX, json_bytes_max};

pub(crate) type WriteResult = Result<(), DecodeError>;

pub(crate) const TOO_DEEP: DecodeError = DecodeError::Limit(DEPTH_MAX, "levels of nesting");

/// One line of JSON, without spaces between its tokens.
pub(crate) struct Json {
    text: Vec<u8>,
    bytes_max: usize,
    depth: usize,
}

impl Json {
    pub(crate) fn for_payload(payload: &[u8]) -> Self {
        Self { text: Vec::new(), bytes_max: json_bytes_max(payload.len()), depth: 0 }
    }

    pub(crate) fn finish(self) -> Result<String, DecodeError> {
        String::from_utf8(self.text).map_err(mismatch)
    }

    const fn too_long(&self) -> DecodeError {
        DecodeError::Limit(self.bytes_max, "bytes of JSON")
    }

    fn push(&mut self, byte: u8) -> WriteResult {
        io::Write::write_all(self, &[byte]).map_err(|_| self.too_long())
    }

    /// Writes the comma before each item but the first.
    fn separate(&mut self) -> WriteResult {
        if matches!(self.text.last(), None | Some(b'[' | b'{' | b':' | b',')) {
            Ok(())
        } else {
            self.push(b',')
        }
    }

    /// Begins an object or an array. Its error ends the recursion of a decoder.
    pub(crate) fn open(&mut self, bracket: u8) -> WriteResult {
        if self.depth == DEPTH_MAX {
            return Err(TOO_DEEP);
        }
        self.depth += 1;
        self.separate()?;
        self.push(bracket)
    }

    pub(crate) fn close(&mut self, bracket: u8) -> WriteResult {
        self.depth -= 1;
        self.push(bracket)
    }

    pub(crate) fn key(&mut self, name: &str) -> WriteResult {
        self.value(name)?;
        self.push(b':')
    }

    pub(crate) fn value(&mut self, value: impl Serialize) -> WriteResult {
        self.separate()?;
        let written = serde_json::to_writer(&mut *self, &value);
        written.map_err(|error| if error.is_io() { self.too_long() } else { mismatch(error) })
    }

    pub(crate) fn base64(&mut self, bytes: &[u8]) -> WriteResult {
        self.value(format_args!("{}", Base64Display::new(bytes, &BASE64_STANDARD)))
    }

    /// Writes a string for a number that JSON lacks.
    pub(crate) fn float(&mut self, number: impl Serialize + Into<f64> + Copy) -> WriteResult {
        match number.into() {
            f64::INFINITY => self.value("Infinity"),
            f64::NEG_INFINITY => self.value("-Infinity"),
            wide if wide.is_nan() => self.value("NaN"),
            _ => self.value(number),
        }
    }
}

impl io::Write for Json {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.len() > self.bytes_max - self.text.len() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.text.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Checks that `payload` is JSON. Removes spaces and needless escapes, so that a search need not know them.
pub(crate) fn decode(payload: &[u8]) -> Result<String, DecodeError> {
    serde_json::from_slice::<IgnoredAny>(payload)
        .map_err(|error| mismatch(format_args!("no JSON: {error}")))?;
    let mut json = Json::for_payload(payload);
    let mut rest = payload;
    while let Some(&byte) = rest.first() {
        let mut used = 1;
        match byte {
            b'"' => {
                let mut strings = serde_json::Deserializer::from_slice(rest).into_iter::<String>();
                json.value(strings.next().transpose().map_err(mismatch)?)?;
                used = strings.byte_offset();
            }
            b'[' | b'{' => json.open(byte)?,
            b']' | b'}' => json.close(byte)?,
            _ if byte.is_ascii_whitespace() => {}
            _ => json.push(byte)?,
        }
        rest = rest.get(used..).unwrap_or_default();
    }
    json.finish()
}
