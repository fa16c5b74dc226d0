//! The header `If-Match` makes an append conditional ([RFC 9110](https://www.rfc-editor.org/rfc/rfc9110#name-if-match)).
//!
//! The entity tag of a partition is its end, such as `"7"`. A channel that is created again continues the offsets, so the tag may
//! also name the generation: `"3:7"`. The node refuses everything else, because it must never ignore a condition.

use axum::http::HeaderMap;
use tidelog_broker::BrokerError;
use tidelog_wire::ids::{Generation, Offset};

pub(super) const IF_MATCH: &str = "If-Match";

/// What a request demands of its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IfMatch {
    pub(super) generation: Option<Generation>,
    pub(super) expected_end: Option<Offset>,
}

impl IfMatch {
    /// Joins the headers of a request with the `generation` in its query or body.
    pub(super) fn read(headers: &HeaderMap, generation: Option<Generation>) -> Result<Self, BrokerError> {
        if headers.contains_key("If-None-Match") {
            return Err(invalid("an append takes no `If-None-Match`"));
        }

        let mut known = Self { generation, expected_end: None };
        for value in headers.get_all(IF_MATCH) {
            let tag = value.to_str().ok().and_then(Self::parse);
            let tag = tag.ok_or_else(|| invalid("`If-Match` is not one offset"))?;
            known.generation = agreed(known.generation, tag.generation, "generations")?;
            known.expected_end = agreed(known.expected_end, tag.expected_end, "ends")?;
        }
        Ok(known)
    }

    /// Shells often remove the quotes, so they are optional.
    fn parse(tag: &str) -> Option<Self> {
        let tag = tag.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(tag);
        let (generation, end) = match tag.split_once(':') {
            Some((generation, end)) => (Some(Generation(number(generation)?)), end),
            None => (None, tag),
        };
        Some(Self { generation, expected_end: Some(Offset(number(end)?)) })
    }
}

fn number(digits: &str) -> Option<u64> {
    digits.parse().ok().filter(|_| digits.bytes().all(|digit| digit.is_ascii_digit()))
}

fn agreed<T: PartialEq + std::fmt::Display>(
    one: Option<T>,
    other: Option<T>,
    what: &str,
) -> Result<Option<T>, BrokerError> {
    match (one, other) {
        (Some(one), Some(other)) if one != other => {
            Err(invalid(&format!("it names the {what} {one} and {other}")))
        }
        (one, other) => Ok(one.or(other)),
    }
}

fn invalid(reason: &str) -> BrokerError {
    let next = "send one `If-Match: \"END\"` or `If-Match: \"GENERATION:END\"`";
    BrokerError::InvalidCondition { reason: reason.to_owned(), next }
}
