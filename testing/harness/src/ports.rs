//! Fixed ports for the clusters of tests.
//!
//! The nodes of a cluster name each other, so they need the same ports after each restart. A port
//! that was free a moment ago may belong to another process by then. So each test reserves a block:
//! it keeps the last port of the block open, and other tests then use another block.
//!
//! The blocks are below the ports that `tidelog up` and the operating system choose.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

use tidelog_testkit::eventually;

/// Ports that only tests use.
const PORTS: Range<u16> = 10_000..20_000;
/// Ports of a block.
const BLOCK: u16 = 100;

/// A reserved block of ports. It is free again when this value is dropped.
#[derive(Debug)]
pub struct Ports {
    first: u16,
    _reservation: UdpSocket,
}

impl Ports {
    /// Reserves a block in which every port is free. Waits while other tests have all blocks.
    pub fn reserve() -> Self {
        let is_free = |port: u16| {
            let address = (Ipv4Addr::UNSPECIFIED, port);
            UdpSocket::bind(address).is_ok() && TcpListener::bind(address).is_ok()
        };
        let reserve = |first: u16| {
            let last = first + BLOCK - 1;
            let reservation = UdpSocket::bind((Ipv4Addr::LOCALHOST, last)).ok()?;
            (first..last).all(is_free).then_some(Self { first, _reservation: reservation })
        };
        eventually("a block of free ports", || PORTS.step_by(usize::from(BLOCK)).find_map(reserve))
    }

    /// The first port of the block. All ports up to 98 above it belong to the test.
    pub fn first(&self) -> u16 {
        self.first
    }
}
