//! A proxy for the datagrams between nodes. It can delay and drop them.
//!
//! Each node listens for peers on `127.0.0.1`, but advertises another address `127.0.1.x` with the
//! same port (`advertise_host`). The proxy listens on the advertised addresses. When a datagram
//! from node *a* arrives at the advertised address of node *b*, the proxy sends it to *b* from the
//! advertised address of *a*. So *b* sees the expected address, and its answers use the same path.
//! The catalogue and the connections contain only advertised addresses, so every datagram between
//! two nodes passes through the proxy.
//!
//! `rules` decides about each datagram, `proxy` owns the sockets. Clients connect to the nodes
//! without the proxy, or through a `relay`.

mod proxy;
mod relay;
mod rules;

pub(crate) use proxy::{NodeAddresses, Proxy};
pub(crate) use relay::Relay;
pub(crate) use rules::Rule;
