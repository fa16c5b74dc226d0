//! A Kafka connection for tests that block.

use std::sync::LazyLock;

use tidelog_kafka_client::{Connection, Security};
use tidelog_messages::kafka::{Request, Response};
use tokio::runtime::{Builder, Runtime};

use crate::commands::Cluster;

/// A connection to the first node of a cluster, without TLS and without a login.
pub struct Kafka(Connection);

impl Kafka {
    /// Connects to the node.
    pub fn connect(cluster: &Cluster) -> Self {
        let address = cluster.kafka_address();
        Self(block_on(Connection::open(&address, "test", &Security::default())).unwrap())
    }

    /// Sends a request in this version, and returns its response.
    #[track_caller]
    pub fn ask(&mut self, version: i16, request: &Request) -> Response {
        block_on(self.0.ask_in(version, request)).unwrap()
    }
}

/// Uses another thread, because the calling thread may already run the tasks of its test.
fn block_on<T: Send>(future: impl Future<Output = T> + Send) -> T {
    static RUNTIME: LazyLock<Runtime> =
        LazyLock::new(|| Builder::new_current_thread().enable_all().build().unwrap());
    std::thread::scope(|scope| scope.spawn(|| RUNTIME.block_on(future)).join().unwrap())
}
