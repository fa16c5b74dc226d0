//! Protects the admin API against DNS rebinding: refuses requests for unknown host names.
//!
//! The admin API trusts every client on a loopback address. A web page in a local browser can reach
//! that address too, if its owner lets the page's own name resolve to 127.0.0.1. The browser then
//! treats the answers as the page's. Such a request still has the page's name in `Host`, so the node
//! answers only these:
//!
//! | `Host` | why it is safe |
//! |---|---|
//! | an IP address | no name was resolved: scrapes, probes, and scripts that use addresses |
//! | `localhost` | the browser resolves it itself: people, and `kubectl port-forward` |
//! | a name in `admin.hosts` | an operator allows it, for example a proxy that authenticates |
//! | none | every browser sends one; some HTTP/1.0 health checks do not |
//!
//! The port is ignored, because a forwarded one differs.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::Response;

use super::AdminState;
use super::routes::problem;

/// Counts every request. Passes those for this node on, and answers others with 421.
pub(super) async fn guard(State(state): State<AdminState>, request: Request, next: Next) -> Response {
    state.broker.counts().admin_requests.inc();
    match unknown_host(request.uri(), request.headers(), &state.hosts) {
        None => next.run(request).await,
        Some(host) => {
            let why = format!(
                "E2243 the request is for `{host}`, which is not a name of this node; use an IP address or localhost, or \
                 add the name to `admin.hosts`"
            );
            problem(StatusCode::MISDIRECTED_REQUEST, &why)
        }
    }
}

/// The first host that the request names and that is not this node.
fn unknown_host(uri: &Uri, headers: &HeaderMap, names: &BTreeSet<String>) -> Option<String> {
    let in_headers = headers.get_all(header::HOST).iter();
    let in_headers = in_headers.map(|host| String::from_utf8_lossy(host.as_bytes()).into_owned());
    let mut named = uri.authority().map(ToString::to_string).into_iter().chain(in_headers);
    named.find(|host| !is_known(host, names))
}

fn is_known(host: &str, names: &BTreeSet<String>) -> bool {
    // An IPv6 address is in brackets, so its colons do not introduce a port.
    if let Some((address, port)) = host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return address.parse::<Ipv6Addr>().is_ok() && (port.is_empty() || is_port(port));
    }
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        Some(_) | None => host,
    };
    let name = name.to_ascii_lowercase();
    name == "localhost" || name.parse::<Ipv4Addr>().is_ok() || names.contains(&name)
}

/// Whether `text` is a colon and digits.
fn is_port(text: &str) -> bool {
    text.strip_prefix(':').is_some_and(|port| port.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_localhost_and_configured_names_are_known_with_any_port() {
        let names = BTreeSet::from(["tidelog.example.com".to_owned()]);
        for host in [
            "127.0.0.1",
            "127.0.0.1:7403",
            "10.2.3.4:80",
            "[::1]",
            "[::1]:7403",
            "localhost",
            "LocalHost:18403",
            "Tidelog.example.com:443",
        ] {
            assert!(is_known(host, &names), "{host}");
        }
        for host in [
            "",
            "evil.example",
            "evil.example:7403",
            "127.0.0.1.evil.example",
            "localhost.evil.example:7403",
            "example.com",
            "[evil.example]:7403",
            "[::1]evil.example",
            "127.0.0.1@evil.example",
            "localhost:7403:x",
        ] {
            assert!(!is_known(host, &names), "{host}");
        }
    }
}
