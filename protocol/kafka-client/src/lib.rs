//! A connection to a broker of any Kafka cluster, for the mirror and for `tidelog bench kafka`.
//!
//! 1. [`Properties`] reads the file of a Java client or of librdkafka.
//! 2. [`Security`] takes its settings for TLS and SASL.
//! 3. [`Connection`] connects, logs in, and exchanges the messages of `tidelog_messages::kafka`.
//!
//! Not here: leaders, retries and error codes of our own. Each caller has its own rules for them.
#![expect(
    clippy::missing_errors_doc,
    reason = "each call of a connection fails with a `Fault`, which names the cause"
)]

mod connection;
mod login;
mod oauth;
mod properties;
mod security;
#[cfg(test)]
mod tests;

pub use connection::{Connection, Fault, RESPONSE_TIMEOUT, Step};
pub use properties::Properties;
pub use security::Security;

/// A foreign text that cannot control a terminal or break a line.
fn printable(text: &str) -> String {
    let is_plain = |letter: char| letter == ' ' || letter.is_ascii_graphic() || letter.is_alphanumeric();
    text.chars().take(1000).map(|letter| if is_plain(letter) { letter } else { '?' }).collect()
}
