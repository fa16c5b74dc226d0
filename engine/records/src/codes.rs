//! [`Code`]: the code of an error, such as E1108, as a value.
//!
//! An error names its code in one place: at the start of its message. `cargo xtask tidy` checks that each code belongs to
//! one error. [`Code::of`] takes it from there when the error becomes a reply or a report, which then carries the code in a
//! field. Programs compare that field, and never look into a message.

use std::fmt::{self, Display, Write as _};

use bincode::{Decode, Encode};
use serde::Serialize;

/// The code of an error: `E` and four digits. It never changes, and `tidelog explain` prints its page.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(inline, with = "String"))]
#[serde(into = "String")]
pub struct Code(u16);

impl Code {
    /// The code with these digits.
    #[must_use]
    pub const fn new(number: u16) -> Self {
        Self(number)
    }

    /// The code that `error` names, or `None` if it has no code. It formats only the start of the message.
    #[must_use]
    pub fn of(error: &dyn Display) -> Option<Self> {
        let mut start = Start::default();
        // The writer ends the formatting with an error as soon as it is full.
        write!(start, "{error} ").unwrap_or_default();
        let [b'E', digits @ .., b' '] = start.bytes else { return None };
        let add =
            |number: u16, digit: u8| digit.is_ascii_digit().then(|| number * 10 + u16::from(digit - b'0'));
        digits.into_iter().try_fold(0, add).map(Self)
    }

    /// The `message` of an error with this code, without the code. It is for pages that show the two apart.
    #[must_use]
    pub fn rest_of(self, message: &str) -> &str {
        message.strip_prefix(&format!("{self} ")).unwrap_or(message)
    }
}

impl Display for Code {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "E{:04}", self.0)
    }
}

impl fmt::Debug for Code {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        Display::fmt(self, out)
    }
}

impl From<Code> for String {
    fn from(code: Code) -> Self {
        code.to_string()
    }
}

/// The first bytes of a message: a code and the space behind it.
#[derive(Default)]
struct Start {
    bytes: [u8; 6],
    length: usize,
}

impl fmt::Write for Start {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for byte in text.bytes() {
            *self.bytes.get_mut(self.length).ok_or(fmt::Error)? = byte;
            self.length += 1;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_word_of_a_message_is_its_code() {
        assert_eq!(Code::of(&"E0102 a file is damaged"), Some(Code::new(102)));
        assert_eq!(Code::of(&format_args!("E{} why", Code::new(2520).0)), Some(Code::new(2520)));
        assert_eq!(Code::of(&Code::new(102)), Some(Code::new(102)));
        for message in ["", "E12", "E12345 long", "Error in a file", "see E0102", "E1ä2 x"] {
            assert_eq!(Code::of(&message), None, "{message}");
        }
    }

    #[test]
    fn a_code_has_four_digits_and_can_be_shown_apart() {
        let code = Code::new(102);
        assert_eq!(code.to_string(), "E0102");
        assert_eq!(code.rest_of("E0102 a file is damaged"), "a file is damaged");
    }
}
