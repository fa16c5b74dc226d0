//! Size of the QUIC packets between nodes, and between clients and nodes, and how often they are
//! acknowledged.
//!
//! A packet costs about the same processor time whatever its size: both ends encrypt, count and
//! acknowledge it. So connections use large packets where the network carries them: on loopback, and
//! in networks with jumbo frames. Each connection starts with packets of 1,200 bytes and discovers
//! how large they may be. A path that loses large packets later gets small ones again.
//!
//! Both ends announce the largest packet that they receive. So releases with another limit work
//! together.
//!
//! By default, a receiver acknowledges every second packet at once, in a packet of its own. But most
//! requests get an answer within a few milliseconds, and that answer can carry the acknowledgement. So a
//! connection asks its peer to wait a little, with the ACK frequency extension of QUIC. A peer without
//! this extension acknowledges as usual.
//!
//! Networks with several paths reorder packets. By default, QUIC takes a packet for lost once three later ones have
//! arrived, and slows down. quinn never revises that, as TCP does. So only time decides here, and a receiver reports
//! a gap at once, and again when it closes.

use std::time::Duration;

use quinn::{AckFrequencyConfig, EndpointConfig, MtuDiscoveryConfig, TransportConfig, VarInt};

/// Largest UDP payload.
const PACKET_BYTES_MAX: u16 = 6_500;
/// Packets that the QUIC library passes to the operating system in one call.
pub const PACKETS_PER_CALL: u16 = 10;
/// Largest payload of one call. The operating system refuses a larger one, and the library would take
/// its packets for lost.
pub const CALL_BYTES_MAX: u16 = 65_507;
/// Packets that a receiver may leave unacknowledged.
const UNACKNOWLEDGED_MAX: VarInt = VarInt::from_u32(25);
/// How long a receiver may leave a packet unacknowledged.
const ACK_DELAY_MAX: Duration = Duration::from_millis(5);
/// A packet is lost once so many later ones have arrived. That is more than any reordering.
const OVERTAKEN_PACKETS_MAX: u32 = 1_000;
/// It is also lost if a later one has arrived, and it was sent so many round trips ago.
const LATE_ROUND_TRIPS_MAX: f32 = 1.5;

const _: () =
    assert!(PACKET_BYTES_MAX <= CALL_BYTES_MAX / PACKETS_PER_CALL, "a call must take all its packets");

/// Settings of a connection: those of the library, large packets, few acknowledgements, and patience with late packets. The caller
/// adds timeouts and windows.
#[must_use]
pub fn transport_config() -> TransportConfig {
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(PACKET_BYTES_MAX);
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(UNACKNOWLEDGED_MAX).max_ack_delay(Some(ACK_DELAY_MAX));
    acks.reordering_threshold(VarInt::from_u32(1));
    let mut config = TransportConfig::default();
    config.mtu_discovery_config(Some(discovery)).ack_frequency_config(Some(acks));
    config.packet_threshold(OVERTAKEN_PACKETS_MAX).time_threshold(LATE_ROUND_TRIPS_MAX);
    config
}

/// Lets an endpoint receive large packets.
pub(crate) fn receive_large(config: &mut EndpointConfig) {
    let is_allowed = config.max_udp_payload_size(PACKET_BYTES_MAX).is_ok();
    assert!(is_allowed, "QUIC allows packets of 1,200 to 65,527 bytes");
}
