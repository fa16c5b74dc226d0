//! The client for a mirror's *source*, which is any cluster that speaks Kafka's protocol.
//!
//! The mirror must never read from a wrong cluster or wait forever, and tests must run without sockets. Three
//! layers provide that:
//!
//! | layer | does |
//! |---|---|
//! | [`Sources`], [`Link`] | They connect, and carry decoded messages. A server implements them with configuration files and sockets, and tests implement them in memory. |
//! | [`Connection`] | It chooses the API versions, and limits the time of each request. |
//! | [`Client`] | It checks the cluster id of each new connection, pools connections, and finds leaders and coordinators. It has the requests that several modules need. |
//!
//! A request to this node names a source, and never an address. So a client cannot choose where a node
//! connects to. Addresses come from the file in which the operator has configured the source on the node, and
//! from the source's own answers.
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
pub use questions::{Bound, GroupOffsets, TopicPartition};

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
