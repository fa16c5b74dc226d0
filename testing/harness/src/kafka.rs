//! A Kafka client that sends single requests.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use tidelog_messages::kafka::{Request, Response, decode_response, encode_request};

use super::Cluster;

/// A connection to the only node of a cluster.
pub(crate) struct Kafka(TcpStream);

impl Kafka {
    pub(crate) fn connect(cluster: &Cluster) -> Self {
        let properties = std::fs::read_to_string(cluster.dir().join("kafka.properties")).unwrap();
        let server = properties.lines().find_map(|line| line.strip_prefix("bootstrap.servers="));
        Self(TcpStream::connect(server.unwrap()).unwrap())
    }

    pub(crate) fn ask(&mut self, version: i16, request: &Request) -> Response {
        self.0.write_all(&encode_request(version, 1, None, request)).unwrap();
        let mut length = [0; 4];
        self.0.read_exact(&mut length).unwrap();
        let mut frame = vec![0; usize::try_from(u32::from_be_bytes(length)).unwrap()];
        self.0.read_exact(&mut frame).unwrap();
        decode_response(request.api(), version, frame.into()).unwrap().1
    }
}
