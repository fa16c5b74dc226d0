//! The address of a client behind proxies.
//!
//! Behind a load balancer, all clients seem to have one address. Its limit for logins would then be shared, and no
//! permission could name a client's address. Each proxy appends its peer to `X-Forwarded-For`, but a client can send that
//! header too. So the node reads it from the end, and only as long as the address before is in `admin.trusted_proxies`.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use axum::http::HeaderMap;
use tidelog_messages::access::AddressRange;

/// The last address on the way from the client that is no trusted proxy. `peer` is that of the connection.
pub(crate) fn client_address(peer: IpAddr, headers: &HeaderMap, trusted: &BTreeSet<AddressRange>) -> IpAddr {
    let is_trusted = |address| trusted.iter().any(|range| range.contains(address));
    let lines = headers.get_all("x-forwarded-for").into_iter().rev();
    let mut entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    let mut client = peer;
    while is_trusted(client)
        && let Some(before) = entries.next().and_then(parse)
    {
        client = before;
    }
    client
}

/// Some proxies add the port.
fn parse(entry: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(entry).ok()?.trim();
    let address = text.parse().or_else(|_| text.parse().map(|with_port: SocketAddr| with_port.ip()));
    address.ok().map(|address: IpAddr| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(peer: &str, lines: &[&str], trusted: &[&str]) -> String {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append("x-forwarded-for", line.parse().unwrap());
        }

        let trusted = trusted.iter().map(|range| range.parse().unwrap()).collect();
        client_address(peer.parse().unwrap(), &headers, &trusted).to_string()
    }

    #[test]
    fn only_what_trusted_proxies_have_appended_counts() {
        let proxies = ["10.0.0.0/8"];
        assert_eq!(client("10.0.0.1", &["192.0.2.1"], &[]), "10.0.0.1", "no proxy is trusted by default");
        assert_eq!(client("192.0.2.9", &["192.0.2.1"], &proxies), "192.0.2.9", "the peer is no proxy");
        assert_eq!(client("10.0.0.1", &["192.0.2.1"], &proxies), "192.0.2.1");
        assert_eq!(client("10.0.0.1", &["10.9.9.9, 192.0.2.1:4711", "10.0.0.2"], &proxies), "192.0.2.1");
        assert_eq!(client("10.0.0.1", &["192.0.2.1, unknown"], &proxies), "10.0.0.1");
    }
}
