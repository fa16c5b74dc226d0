//! The code of an error, such as E1108, as a value.
//!
//! A program that looks into a message breaks when the message changes, and a message may quote anything. So each error
//! knows its [`Code`], and replies and reports carry it in a field. `cargo xtask tidy` checks that each code belongs to
//! one error.

use std::fmt::{self, Display};
use std::sync::Arc;

use bincode::{Decode, Encode};
use serde::Serialize;
pub use tidelog_derive::Coded;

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

    /// Its digits.
    #[must_use]
    pub const fn number(self) -> u16 {
        self.0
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

/// An error that knows its code. Its message begins with that code.
///
/// `#[derive(Coded)]` reads the `#[error]` attribute of each variant while the crate compiles:
///
/// | attribute | code |
/// |---|---|
/// | `#[error("Ennnn …")]` | this one |
/// | `#[error(transparent)]`, `#[error("{cause}")]`, `#[error("{cause}; …")]`, `#[error("{cause} (…)")]` | that of the field |
/// | `#[code(field)]` | that of this field, which may also be a [`Code`] or an `Option` of one |
/// | `#[code(none)]`, or any other message | none: the message is only a part of other messages |
///
/// A crate that derives it needs `tidelog-wire` as a dependency of its own. [`ErrorText`] needs none.
pub trait Coded {
    /// The code, or `None` if the error has none.
    fn code(&self) -> Option<Code>;
}

impl Coded for Code {
    fn code(&self) -> Option<Code> {
        Some(*self)
    }
}

impl<T: Coded> Coded for Option<T> {
    fn code(&self) -> Option<Code> {
        self.as_ref()?.code()
    }
}

impl<T: Coded + ?Sized> Coded for &T {
    fn code(&self) -> Option<Code> {
        T::code(self)
    }
}

impl<T: Coded + ?Sized> Coded for Box<T> {
    fn code(&self) -> Option<Code> {
        T::code(self)
    }
}

impl<T: Coded + ?Sized> Coded for Arc<T> {
    fn code(&self) -> Option<Code> {
        T::code(self)
    }
}

/// The message and the code of an error of any type. It is for errors that are cloned, compared, kept or sent. JSON has
/// only the message.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, thiserror::Error, Coded)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(inline, with = "String"))]
#[serde(into = "String")]
#[error("{message}")]
#[code(code)]
pub struct ErrorText {
    /// The code that `message` begins with.
    pub code: Option<Code>,
    /// Place, cause and next step, for people.
    pub message: String,
}

impl ErrorText {
    /// A message that has no code.
    pub fn plain(message: impl Into<String>) -> Self {
        Self { code: None, message: message.into() }
    }

    /// The message that has `code` and then `rest`.
    #[must_use]
    pub fn with_code(code: Code, rest: &str) -> Self {
        Self { code: Some(code), message: format!("{code} {rest}") }
    }

    /// The text of `error`.
    pub fn of(error: &(impl Coded + Display + ?Sized)) -> Self {
        Self { code: error.code(), message: error.to_string() }
    }
}

impl From<ErrorText> for String {
    fn from(error: ErrorText) -> Self {
        error.message
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error, Coded)]
    enum Sample {
        #[error("E0102 {name} is damaged")]
        Damaged { name: &'static str },
        #[error(transparent)]
        Wrapped(Box<Sample>),
        #[error("{cause}; open the log again")]
        Extended { cause: ErrorText },
        #[error("{name} is missing")]
        Missing { name: &'static str },
    }

    #[test]
    fn an_error_keeps_its_code_inside_of_other_errors() {
        let wrapped = Sample::Wrapped(Box::new(Sample::Damaged { name: "a file" }));
        let extended = Sample::Extended { cause: ErrorText::of(&wrapped) };
        assert_eq!(extended.code(), Some(Code::new(102)));
        assert_eq!(extended.to_string(), "E0102 a file is damaged; open the log again");
    }

    /// Regression: the code was read from the finished message, which can begin with a name that a user has chosen.
    #[test]
    fn a_name_that_looks_like_a_code_is_no_code() {
        assert_eq!(Sample::Missing { name: "E0102" }.code(), None);
    }

    #[test]
    fn a_code_has_four_digits_and_can_be_shown_apart() {
        let code = Code::new(102);
        assert_eq!(code.to_string(), "E0102");
        assert_eq!(code.rest_of("E0102 a file is damaged"), "a file is damaged");
    }
}
