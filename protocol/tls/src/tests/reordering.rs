//! A transfer over a link that reorders packets.
//!
//! Time decides whether a packet is lost. On a real socket, a pause of the test would make packets late enough for that.
//! So the test drives QUIC's state machines itself, with a simulated link and a simulated clock.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quinn_proto::{Connection, DatagramEvent, Dir, Endpoint, TransportConfig};

use super::*;

const TICK: Duration = Duration::from_micros(50);
const ONE_WAY: Duration = Duration::from_millis(1);
/// Every so many packets, one is late.
const LATE_EVERY: u64 = 100;
const LATE_BY: Duration = Duration::from_micros(500);
const MTU: usize = 1_500;
const TRANSFER_BYTES: usize = 4 << 20;

/// One end of the link, and the packets that it has sent.
struct End {
    address: SocketAddr,
    endpoint: Endpoint,
    connection: Option<Connection>,
    sent_packets: u64,
    /// By time of arrival, and number.
    under_way: BTreeMap<(Instant, u64), Vec<u8>>,
}

impl End {
    fn new(port: u16, credentials: &Credentials, server: Option<quinn::ServerConfig>) -> Self {
        let config = Arc::new(endpoint_config(credentials));
        Self {
            address: (Ipv4Addr::LOCALHOST, port).into(),
            endpoint: Endpoint::new(config, server.map(Arc::new), true, Some([0; 32])),
            connection: None,
            sent_packets: 0,
            under_way: BTreeMap::new(),
        }
    }

    /// Sends at most one packet. So the link carries 240 Mbit/s, and ten packets overtake a late one.
    fn send(&mut self, now: Instant) {
        let Some(connection) = &mut self.connection else { return };
        connection.handle_timeout(now);

        let mut packet = Vec::new();
        if connection.poll_transmit(now, 1, &mut packet).is_none() || packet.len() > MTU {
            return;
        }

        self.sent_packets += 1;
        let is_late = self.sent_packets.is_multiple_of(LATE_EVERY);
        let delay = if is_late { ONE_WAY + LATE_BY } else { ONE_WAY };
        self.under_way.insert((now + delay, self.sent_packets), packet);
    }

    fn receive(&mut self, now: Instant, from: &mut Self) {
        while let Some(arrived) = from.under_way.first_entry().filter(|packet| packet.key().0 <= now) {
            let packet = arrived.remove().as_slice().into();
            match self.endpoint.handle(now, from.address, None, None, packet, &mut Vec::new()) {
                Some(DatagramEvent::ConnectionEvent(_, event)) => self.connection().handle_event(event),
                Some(DatagramEvent::NewConnection(incoming)) => {
                    let (_, accepted) = self.endpoint.accept(incoming, now, &mut Vec::new(), None).unwrap();
                    self.connection = Some(accepted);
                }
                Some(DatagramEvent::Response(_)) | None => panic!("the endpoint has refused a packet"),
            }
        }
    }

    fn connection(&mut self) -> &mut Connection {
        self.connection.as_mut().unwrap()
    }
}

struct Link {
    now: Instant,
    sender: End,
    receiver: End,
}

impl Link {
    #[expect(clippy::disallowed_methods, reason = "the simulated clock starts at any instant")]
    fn connect(mut config: TransportConfig) -> Self {
        config.stream_receive_window(TRANSFER_BYTES.try_into().unwrap());
        let config = Arc::new(config);
        let authority = Authority::create(CLUSTER).unwrap();
        let credentials = node(&authority, 1);
        let mut server = server_config(&credentials, Protocol::Peer).unwrap();
        server.transport_config(Arc::clone(&config));

        let mut client = client_config(&credentials, Protocol::Peer).unwrap();
        client.transport_config(config);

        let now = Instant::now();
        let receiver = End::new(1, &credentials, Some(server));
        let mut sender = End::new(2, &credentials, None);
        let name = node_name(NodeId(1), CLUSTER);
        let (_, connection) = sender.endpoint.connect(now, client, receiver.address, &name).unwrap();
        sender.connection = Some(connection);

        let mut link = Self { now, sender, receiver };
        link.run_until(|link| !link.sender.connection().is_handshaking());
        link
    }

    fn run_until(&mut self, is_done: impl Fn(&mut Self) -> bool) {
        let deadline = self.now + Duration::from_secs(10);
        while !is_done(self) {
            assert!(self.now < deadline, "the connection makes no progress");
            self.now += TICK;
            self.sender.receive(self.now, &mut self.receiver);
            self.receiver.receive(self.now, &mut self.sender);
            self.sender.send(self.now);
            self.receiver.send(self.now);
        }
    }
}

/// The packets that the sender of one transfer takes for lost. The link loses none but too large probes, which do not count.
fn packets_taken_for_lost(config: TransportConfig) -> u64 {
    let mut link = Link::connect(config);
    let sender = link.sender.connection();
    let stream = sender.streams().open(Dir::Uni).unwrap();
    assert_eq!(sender.send_stream(stream).write(&vec![7; TRANSFER_BYTES]), Ok(TRANSFER_BYTES));
    sender.send_stream(stream).finish().unwrap();

    link.run_until(|link| link.sender.connection().streams().send_streams() == 0);
    link.sender.connection().stats().path.lost_packets
}

/// Regression: with 1 % of the packets 0.5 ms late, replication fell to a tenth of its rate. quinn 0.11 takes a packet
/// for lost once three later ones have arrived, and never revises that.
#[test]
fn overtaken_packets_do_not_count_as_lost() {
    assert!(packets_taken_for_lost(TransportConfig::default()) > 0, "the link has not reordered packets");
    assert_eq!(packets_taken_for_lost(transport_config()), 0);
}
