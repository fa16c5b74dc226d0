//! Reads pages from the admin HTTP of a node, such as `/readyz` and `/metrics`.
//!
//! Each request has a connection of its own, and goes to the given address: no proxy or redirect changes that.

use std::error::Error;
use std::fmt::Display;
use std::time::Duration;
use std::{io, iter};

use reqwest::redirect::Policy;
use reqwest::{Client, StatusCode};

const TIMEOUT: Duration = Duration::from_secs(2);
/// Largest part of an answer to read.
const ANSWER_BYTES_MAX: usize = 8 << 20;

/// The answer of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
        let Ok(answer) = tokio::time::timeout(TIMEOUT, Self::request(format!("http://{admin}{path}"))).await
        else {
            let late = format!("{admin} did not answer in {} s", TIMEOUT.as_secs());
            return Err(io::Error::new(io::ErrorKind::TimedOut, late));
        };

        answer.or_else(|error| {
            // The error itself names only the URL.
            let mut causes = iter::successors(error.source(), |&cause| cause.source());
            match causes.find_map(<dyn Error>::downcast_ref::<io::Error>) {
                Some(cause) => Err(io::Error::new(cause.kind(), cause.to_string())),
                None if error.is_builder() => Err(io::Error::other(error)),
                None => Ok(Self::default()),
            }
        })
    }

    async fn request(url: String) -> reqwest::Result<Self> {
        // The client needs cryptography also for plain HTTP, but not the authorities of this machine.
        tidelog_tls::install_provider();
        let client = Client::builder().tls_certs_only([]).no_proxy().redirect(Policy::none()).build()?;
        let mut answer = client.get(url).send().await?;
        let mut body = Vec::new();

        while body.len() < ANSWER_BYTES_MAX
            && let Some(chunk) = answer.chunk().await?
        {
            body.extend_from_slice(&chunk);
        }

        body.truncate(ANSWER_BYTES_MAX);
        Ok(Self {
            is_ok: answer.status() == StatusCode::OK,
            body: String::from_utf8_lossy(&body).into_owned(),
        })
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
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    /// The page of a server that sends `answer`.
    async fn page_of(answer: &str) -> Page {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let serve = async {
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            while !lines.next_line().await.unwrap().unwrap().is_empty() {}
            lines.get_mut().write_all(answer.as_bytes()).await.unwrap();
        };
        tokio::join!(Page::get(listener.local_addr().unwrap(), "/readyz"), serve).0.unwrap()
    }

    #[tokio::test]
    async fn only_status_200_is_ok() {
        assert_eq!(page_of("HTTP/1.1 200 OK\r\n\r\n{}").await, Page { is_ok: true, body: "{}".to_owned() });
        let refused = page_of("HTTP/1.1 503 Service Unavailable\r\ncontent-length: 9\r\n\r\nno leader").await;
        assert_eq!(refused, Page { is_ok: false, body: "no leader".to_owned() });
        let redirect = "HTTP/1.1 302 Found\r\nlocation: /healthz\r\n\r\n";
        for noise in ["", "200", "SSH-2.0 200\r\n", "\u{fffd}\u{fffd}", redirect] {
            assert!(!page_of(noise).await.is_ok, "{noise:?}");
        }
    }

    #[tokio::test]
    async fn a_failed_connection_is_reported_with_its_cause() {
        let error = Page::get("127.0.0.1:1", "/readyz").await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused, "{error}");
    }

    #[test]
    fn a_metric_is_the_sum_over_its_labels() {
        let body = "# HELP syncs x\nsyncs 31\nsyncs_total 7\nbytes{group=\"1\"} 2\nbytes{group=\"2\"} 3.0\nbad many\n";
        let page = Page { is_ok: true, body: body.to_owned() };
        let found = ["syncs", "bytes", "bad", "missing"].map(|name| page.metric(name));
        assert_eq!(found, [Some(31), Some(5), None, None]);
    }
}
