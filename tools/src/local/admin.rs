//! Reads pages from the admin HTTP of a node, such as `/readyz` and `/metrics`.
//!
//! Each request has a connection of its own, and the answer ends with it.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(2);
/// Largest part of an answer to read.
const ANSWER_BYTES_MAX: u64 = 8 << 20;

/// The answer of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// Whether the status is 200.
    pub is_ok: bool,
    /// Empty if the answer is not HTTP.
    pub body: String,
}

impl Page {
    /// Sends `GET path` to the address `admin`.
    ///
    /// # Errors
    /// If the connection fails, or the answer is not complete after 2 s.
    pub async fn get(admin: impl Display, path: &str) -> io::Result<Self> {
        let admin = admin.to_string();
        // A node with TLS answers probes from its own machine without it, and refuses all other requests.
        let admin = admin.trim_start_matches("https://");
        let exchange = async {
            let mut stream = TcpStream::connect(&admin).await?;
            let request = format!("GET {path} HTTP/1.1\r\nHost: {admin}\r\nConnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).await?;
            let mut answer = Vec::new();
            stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await?;
            Ok(Self::parse(&String::from_utf8_lossy(&answer)))
        };
        tokio::time::timeout(TIMEOUT, exchange).await.unwrap_or_else(|_| {
            let late = format!("{admin} did not answer in {} s", TIMEOUT.as_secs());
            Err(io::Error::new(io::ErrorKind::TimedOut, late))
        })
    }

    fn parse(answer: &str) -> Self {
        let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        Self { is_ok: answer.starts_with("HTTP/1.1 200 "), body: body.to_owned() }
    }

    /// The whole part of the metric `name`, summed over its labels. `None` if the page lacks it.
    #[must_use]
    pub fn metric(&self, name: &str) -> Option<u64> {
        let lines = self.body.lines().filter_map(|line| line.strip_prefix(name));
        let values = lines
            .filter(|rest| rest.starts_with([' ', '{']))
            .filter_map(|rest| rest.rsplit(' ').next()?.split('.').next()?.parse::<u64>().ok());
        values.reduce(u64::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_status_200_is_ok() {
        assert_eq!(Page::parse("HTTP/1.1 200 OK\r\n\r\n{}"), Page { is_ok: true, body: "{}".to_owned() });
        let refused = Page::parse("HTTP/1.1 503 Service Unavailable\r\ncontent-length: 9\r\n\r\nno leader");
        assert_eq!(refused, Page { is_ok: false, body: "no leader".to_owned() });
        for noise in ["", "200", "SSH-2.0 200\r\n", "\u{fffd}\u{fffd}"] {
            assert!(!Page::parse(noise).is_ok, "{noise:?}");
        }
    }

    #[test]
    fn a_metric_is_the_sum_over_its_labels() {
        let body = "# HELP syncs x\nsyncs 31\nsyncs_total 7\nbytes{group=\"1\"} 2\nbytes{group=\"2\"} 3.0\nbad many\n";
        let page = Page { is_ok: true, body: body.to_owned() };
        let found = ["syncs", "bytes", "bad", "missing"].map(|name| page.metric(name));
        assert_eq!(found, [Some(31), Some(5), None, None]);
    }
}
