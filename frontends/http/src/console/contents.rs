//! Shows bytes that a client chose: keys, values and headers of records, and names.
//!
//! 1. The template escapes all markup, and the policy of the page would stop it anyway.
//! 2. A character that is invisible, or that changes the order of others, becomes a visible mark. So
//!    does a byte that is not UTF-8. A mark has a style that no text can imitate.
//! 3. JSON is only indented, never decoded. So large numbers, repeated keys and their order stay as they are.

use std::fmt::Write as _;

use maud::{Html, html};
use tidelog_messages::protocol::Excerpt;
use tidelog_wire::lengths::wide;

use super::text;

/// Most marks in one text. A mark is 30 times as long as its byte, so the rest is left out.
const MARKS_MAX: usize = 128;
/// Deepest indentation of JSON.
const DEPTH_MAX: usize = 8;
/// Bytes in one line of a dump.
const DUMP_WIDTH: usize = 16;

/// How to show keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Text,
    Json,
    Bytes,
}

/// A name or a message that may contain any character.
pub(super) fn name(name: &str) -> Html {
    html! { bdi { (marked(name.as_bytes(), usize::MAX)) } }
}

/// The same for places without markup, such as the title of a page.
pub(super) fn plain(name: &str) -> String {
    name.chars().map(|letter| if is_hidden(letter) { char::REPLACEMENT_CHARACTER } else { letter }).collect()
}

/// At most `bytes_max` bytes of a key, a value or a header, and how many more there are.
pub(super) fn excerpt(excerpt: Option<&Excerpt>, format: Format, bytes_max: usize) -> Html {
    let Some(Excerpt { bytes, length }) = excerpt else { return html! { span.faint { "null" } } };
    let shown = bytes.get(..bytes_max).unwrap_or(bytes);
    let more = length.saturating_sub(wide(shown.len()));
    let indented = (format == Format::Json && more == 0).then(|| indented(shown)).flatten();
    html! {
        @if *length == 0 { span.faint { "empty" } }
        @else if format == Format::Bytes { pre.dump { (dump(shown)) } }
        @else { pre dir="ltr" { (marked(indented.as_deref().unwrap_or(shown), MARKS_MAX)) } }
        @if more > 0 { span.faint { "… and " (text::bytes(more)) " more" } }
    }
}

/// Whether a character is invisible, or changes the direction of the text around it.
fn is_hidden(letter: char) -> bool {
    let formats = matches!(
        letter,
        '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}' | '\u{1160}' | '\u{180e}' | '\u{200b}'..='\u{200f}'
            | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{3164}' | '\u{feff}' | '\u{ffa0}'
            | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}'
    );
    formats || letter.is_control() && !matches!(letter, '\n' | '\t')
}

fn marked(bytes: &[u8], marks_max: usize) -> Html {
    // Each mark with the text before it.
    let mut parts = Vec::new();
    let mut rest = String::new();
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            if is_hidden(letter) {
                parts.push((std::mem::take(&mut rest), format!("U+{:04X}", u32::from(letter))));
            } else {
                rest.push(letter);
            }
        }
        for byte in chunk.invalid() {
            parts.push((std::mem::take(&mut rest), format!("{byte:02x}")));
        }
    }

    html! {
        // A browser drops a line break at the start of `pre`, unless an element comes first.
        @if bytes.starts_with(b"\n") { span {} }
        @for (before, mark) in parts.iter().take(marks_max) { (before) span.mark { (mark) } }
        @if parts.len() > marks_max { span.faint { " … not text: choose the format “bytes”" } } @else { (rest) }
    }
}

/// The same JSON with one item in each line. `None` if it is not JSON.
fn indented(json: &[u8]) -> Option<Vec<u8>> {
    serde_json::from_slice::<serde::de::IgnoredAny>(json).ok()?;
    let mut out = Vec::new();
    let mut depth = 0_usize;
    let mut before = b' ';
    let mut is_in_string = false;
    let mut is_escaped = false;

    for &byte in json {
        if is_in_string {
            is_in_string = is_escaped || byte != b'"';
            is_escaped = !is_escaped && byte == b'\\';
            out.push(byte);
        } else if !byte.is_ascii_whitespace() {
            let opened = matches!(before, b'{' | b'[');
            let closes = matches!(byte, b'}' | b']');
            depth = (depth + usize::from(opened)).saturating_sub(usize::from(closes));
            if opened != closes || before == b',' {
                out.push(b'\n');
                out.extend(std::iter::repeat_n(b' ', 2 * depth.min(DEPTH_MAX)));
            } else if before == b':' {
                out.push(b' ');
            }

            out.push(byte);
            before = byte;
            is_in_string = byte == b'"';
        }
    }
    Some(out)
}

/// Lines of hexadecimal bytes, each followed by its ASCII characters.
fn dump(bytes: &[u8]) -> String {
    let mut dump = String::new();
    for line in bytes.chunks(DUMP_WIDTH) {
        let digits: String = line.iter().map(|byte| format!("{byte:02x} ")).collect();
        let visible = |byte: &u8| if byte.is_ascii_graphic() { char::from(*byte) } else { '.' };
        let letters: String = line.iter().map(visible).collect();
        let width = 3 * DUMP_WIDTH.min(bytes.len());
        if writeln!(dump, "{digits:width$} {letters}").is_err() {
            break;
        }
    }
    dump
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(bytes: &[u8], format: Format) -> String {
        let whole = Excerpt { bytes: bytes.to_vec(), length: wide(bytes.len()) };
        excerpt(Some(&whole), format, 4096).into_string()
    }

    #[test]
    fn markup_is_escaped_and_hidden_characters_become_marks() {
        let shown = shown(b"<b>\xe2\x80\xae\x1b\xff\r", Format::Text);
        let marks =
            ["U+202E", "U+001B", "ff", "U+000D"].map(|mark| format!("<span class=\"mark\">{mark}</span>"));
        assert_eq!(shown, format!("<pre dir=\"ltr\">&lt;b&gt;{}</pre>", marks.concat()));
    }

    #[test]
    fn binary_data_cannot_inflate_a_page() {
        assert!(shown(&[0; 4096], Format::Text).len() < 2 * 4096);
    }

    #[test]
    fn json_is_indented_with_its_numbers_order_and_strings_unchanged() {
        let json = br#"{"z":123456789012345678901234567890, "a":[1,{}],"s":"x\",{: "}"#;
        let expected = "{\n  \"z\": 123456789012345678901234567890,\n  \"a\": [\n    1,\n    {}\n  ],\n  \"s\": \"x\\\",{: \"\n}";
        assert_eq!(indented(json), Some(expected.into()));
        assert_eq!(indented(b"{no json"), None);
    }

    #[test]
    fn null_empty_and_shortened_values_differ() {
        assert!(excerpt(None, Format::Text, 9).into_string().contains(">null<"));
        assert!(shown(b"", Format::Bytes).contains(">empty<"));
        assert!(shown(&[b'a'; 5120], Format::Text).contains("and 1 KiB more"));
        assert!(shown(b"a\x00", Format::Bytes).contains("61 00  a."));
    }
}
