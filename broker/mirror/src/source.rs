//! The way to a source: a cluster that speaks Kafka's protocol.
//!
//! | layer | does |
//! |---|---|
//! | [`Sources`], [`Link`] | carry decoded messages. `tidelogd` implements them with files and sockets, tests without |
//! | [`Connection`] | checks the id of the cluster before its first request, chooses versions, and ends each wait |
//! | [`Client`] | keeps connections, finds leaders and coordinators, and asks the common questions |
//!
//! A request names a source, and never an address. Addresses come from the source's file and from its own answers.
//!
//! Not here: retries, and what an answer means for a copy.

mod client;
mod connection;
mod ends;
mod error;
mod questions;

use std::fmt;

use futures_util::future::BoxFuture;
use tidelog_messages::kafka::{ApiVersion, Request, Response};

pub(crate) use client::KnownBrokers;
pub use client::{Client, Metadata};
pub use connection::{Connection, Question};
pub use error::SourceError;
pub use questions::{Bound, Committed, TopicPartition};

/// Longest name of a source, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// The sources that the operator has configured for a node.
pub trait Sources: fmt::Debug + Send + Sync {
    /// Connects to the broker of `source` at `address`, which is `HOST:PORT`, and logs in. Without an address, it
    /// connects to any bootstrap server. The caller limits the time.
    fn connect<'a>(
        &'a self,
        source: &'a str,
        address: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Box<dyn Link>, SourceError>>;
}

/// An open connection to one broker. The caller drops it after an error, and after it has dropped a request.
pub trait Link: Send + Sync {
    /// The address of the broker, for messages.
    fn address(&self) -> &str;

    /// The versions that the broker offers.
    fn versions(&self) -> &[ApiVersion];

    /// Sends a request, and waits for its response. The caller limits the time.
    fn ask(&mut self, version: i16, request: Request) -> BoxFuture<'_, Result<Response, SourceError>>;
}

/// Checks the name of a source or a mirror. A valid name cannot lead out of the folder of the sources.
///
/// # Errors
/// [`SourceError::Name`].
pub fn check_name(name: &str) -> Result<(), SourceError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let begins_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if begins_well && name.len() <= NAME_BYTES_MAX && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(SourceError::Name { name: printable(name) })
}

/// A text of a source for a message. It is short, and cannot control a terminal.
#[must_use]
pub fn printable(text: &str) -> String {
    text.chars().take(500).map(|letter| if letter.is_control() { '?' } else { letter }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_lead_to_another_folder_or_a_hidden_file() {
        for name in ["", ".", "..", "../a", "a/b", "/a", ".a", "-a", "a\0", "a b", &"a".repeat(65)] {
            assert!(check_name(name).is_err(), "{name}");
        }
        assert_eq!(check_name("old-kafka_2.eu"), Ok(()));
    }
}
