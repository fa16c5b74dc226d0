//! Protects the admin API against DNS rebinding: refuses requests for unknown host names.
//!
//! On a loopback address, admin HTTP answers without a login. A web page in a local browser can reach
//! that address too, if its owner lets the page's own name resolve to 127.0.0.1. The browser then
//! treats the answers as the page's. Such a request still has the page's name in `Host`, so the node
//! answers only these:
//!
//! | `Host` | why it is safe |
//! |---|---|
//! | an IP address | no name was resolved: scrapes, probes, and scripts that use addresses |
//! | `localhost` | the browser resolves it itself: people, and `kubectl port-forward` |
//! | a name in `admin.hosts` | an operator allows it, for example a proxy that authenticates |
//! | a name in the certificate | browsers accept TLS for no other name |
//! | none | every browser sends one; some HTTP/1.0 health checks do not |
//!
//! The port is ignored, because a forwarded one differs.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};

use axum::http::{HeaderMap, Uri, header};

use super::AdminState;
use super::problem::Refusal;

/// Fails if the request names a host that is not this node.
pub(super) fn check(state: &AdminState, uri: &Uri, headers: &HeaderMap) -> Result<(), Refusal> {
    let Some(names) = &state.hosts else { return Ok(()) };
    let is_certified = |host: &str| {
        let name = without_port(host).parse().ok();
        state.tls.as_ref().zip(name).is_some_and(|(tls, name)| tls.is_valid_for(&name))
    };
    let in_headers = headers.get_all(header::HOST).iter();
    let in_headers = in_headers.map(|host| String::from_utf8_lossy(host.as_bytes()).into_owned());
    let mut named = uri.authority().map(ToString::to_string).into_iter().chain(in_headers);
    let unknown = named.find(|host| !is_known(host, names) && !is_certified(host));
    unknown.map_or(Ok(()), |host| Err(Refusal::UnknownHost { host }))
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        Some(_) | None => host,
    }
}

fn is_known(host: &str, names: &BTreeSet<String>) -> bool {
    // An IPv6 address is in brackets, so its colons do not introduce a port.
    if let Some((address, port)) = host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return address.parse::<Ipv6Addr>().is_ok() && (port.is_empty() || is_port(port));
    }

    let name = without_port(host).to_ascii_lowercase();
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
