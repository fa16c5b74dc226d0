//! The kinds of values that settings have, and how to parse, print, store and explain each kind.
//!
//! A tool that sets a value and reads it back must see no difference. So a value is stored as a number only
//! if the number gives its text back. A ratio and a list of replicas are stored as the text that was set.

use std::sync::Arc;

use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};

/// The ratio 1 as a number.
pub const RATIO_MAX: i64 = 1_000;
/// Longest value that is stored as text. Every node has the settings of all channels in memory.
const TEXT_BYTES_MAX: usize = 1_024;

const BOOLEANS: [&str; 2] = ["false", "true"];

/// The stored value of a setting.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    /// A number, the place of a word among the allowed ones, or one bit for each word of a list.
    Number(i64),
    /// A ratio or a list of replicas.
    Text(Arc<str>),
}

impl Value {
    /// The number, or a ratio in parts of [`RATIO_MAX`].
    pub(super) fn number(&self) -> Option<i64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Text(text) => thousandths(text),
        }
    }

    pub(super) fn write(&self, out: &mut FieldWriter) {
        match self {
            Self::Number(number) => out.put(number),
            Self::Text(text) => out.text(text, TEXT_BYTES_MAX),
        };
    }
}

impl From<i64> for Value {
    fn from(number: i64) -> Self {
        Self::Number(number)
    }
}

/// The type of a value in Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "Kafka's names")]
pub enum ValueType {
    Boolean,
    String,
    Int,
    Long,
    Double,
    List,
}

/// The values that a setting allows.
#[derive(Clone, Copy, Debug)]
pub(super) enum Values {
    /// A number from the first to the second.
    Int(i64, i64),
    /// A number from this one.
    Long(i64),
    /// A number from this one, or -1 for no limit.
    Limit(i64),
    /// A number from 0 to 1.
    Ratio,
    Boolean,
    /// A boolean whose `true` the nodes would not keep.
    OnlyFalse,
    /// One of these words, stored as its place.
    OneOf(&'static [&'static str]),
    /// Any of these words, stored as one bit for each place.
    ListOf(&'static [&'static str]),
    /// `*`, or a list of `PARTITION:NODE`.
    Replicas,
}

impl Values {
    pub(super) const fn value_type(self) -> ValueType {
        match self {
            Self::Int(..) => ValueType::Int,
            Self::Long(_) | Self::Limit(_) => ValueType::Long,
            Self::Ratio => ValueType::Double,
            Self::Boolean | Self::OnlyFalse => ValueType::Boolean,
            Self::OneOf(_) => ValueType::String,
            Self::ListOf(_) | Self::Replicas => ValueType::List,
        }
    }

    pub(super) fn parse(self, text: &str) -> Option<Value> {
        let text = text.trim();
        let number = || text.parse::<i64>().ok();
        let kept =
            |is_valid: bool| (is_valid && text.len() <= TEXT_BYTES_MAX).then(|| Value::Text(text.into()));
        let mut items = text.split(',').map(str::trim).filter(|_| !text.is_empty());
        let number = match self {
            Self::Int(min, max) => number().filter(|number| (min..=max).contains(number)),
            Self::Long(min) => number().filter(|number| *number >= min),
            Self::Limit(min) => number().filter(|number| *number >= min || *number == -1),
            Self::Boolean => place(&BOOLEANS, &text.to_ascii_lowercase()),
            Self::OnlyFalse => text.eq_ignore_ascii_case("false").then_some(0),
            Self::OneOf(words) => place(words, text),
            Self::ListOf(words) => items.try_fold(0, |bits, word| Some(bits | 1 << place(words, word)?)),
            Self::Ratio => return kept(thousandths(text).is_some()),
            Self::Replicas => return kept(text == "*" || items.all(is_replica)),
        };
        number.map(Value::Number)
    }

    pub(super) fn text(self, value: &Value) -> String {
        let number = match value {
            Value::Number(number) => *number,
            Value::Text(text) => return text.to_string(),
        };
        let word = |words: &[&str]| Some((*words.get(usize::try_from(number).ok()?)?).to_owned());
        let words = match self {
            Self::Boolean | Self::OnlyFalse => word(&BOOLEANS),
            Self::OneOf(words) => word(words),
            Self::ListOf(words) if number >> words.len() == 0 => {
                let listed = words.iter().enumerate().filter(|(place, _)| number >> place & 1 == 1);
                Some(listed.rev().map(|(_, word)| *word).collect::<Vec<_>>().join(","))
            }
            Self::ListOf(_)
            | Self::Int(..)
            | Self::Long(_)
            | Self::Limit(_)
            | Self::Ratio
            | Self::Replicas => None,
        };
        words.unwrap_or_else(|| number.to_string())
    }

    pub(super) fn allowed(self) -> String {
        match self {
            Self::Int(min, max) => format!("a number from {min} to {max}"),
            Self::Long(min) => format!("a number from {min}"),
            Self::Limit(min) => format!("a number from {min}, or -1 for no limit"),
            Self::Ratio => "a number from 0 to 1, such as 0.5".to_owned(),
            Self::Boolean => "`true` or `false`".to_owned(),
            Self::OnlyFalse => "only `false`".to_owned(),
            Self::OneOf(words) => format!("one of `{}`", words.join("`, `")),
            Self::ListOf(words) => format!("a list of `{}`, or an empty one", words.join("` and `")),
            Self::Replicas => {
                format!("`*`, or a list of `PARTITION:NODE` with at most {TEXT_BYTES_MAX} bytes")
            }
        }
    }

    /// Reads a stored value. Apply checks whether it is allowed.
    pub(super) fn read(
        self,
        from: &mut FieldReader<'_>,
        field: &'static str,
    ) -> Result<Value, MalformedField> {
        if matches!(self, Self::Ratio | Self::Replicas) {
            Ok(Value::Text(from.text(field, TEXT_BYTES_MAX)?.into()))
        } else {
            from.get(field).map(Value::Number)
        }
    }
}

fn place(words: &[&str], word: &str) -> Option<i64> {
    i64::try_from(words.iter().position(|known| *known == word)?).ok()
}

fn is_replica(text: &str) -> bool {
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    text.split_once(':').is_some_and(|(partition, node)| is_number(partition) && is_number(node))
}

/// Reads a ratio in any notation of a floating-point number. `None` if it is not from 0 to 1.
#[expect(clippy::as_conversions, reason = "whole numbers from 0 to 1,000")]
fn thousandths(text: &str) -> Option<i64> {
    let ratio = text.parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio))?;
    Some((ratio * RATIO_MAX as f64).round() as i64)
}
