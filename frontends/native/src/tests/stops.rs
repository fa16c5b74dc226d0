//! Responses during a stop.

use tidelog_testkit::eventually_async;
use tokio::net::UdpSocket;

use super::limits::filled;
use super::*;

/// A proxy for one client, which delays the datagrams of the node while `held` is true. Returns the
/// address for the client.
async fn slow_proxy(node: SocketAddr, held: &watch::Sender<bool>) -> SocketAddr {
    let outer = UdpSocket::bind("127.0.0.1:0").await;
    let inner = UdpSocket::bind("127.0.0.1:0").await;
    let outer = Arc::new(outer.unwrap());
    let inner = Arc::new(inner.unwrap());
    inner.connect(node).await.unwrap();

    let address = outer.local_addr().unwrap();
    let mut held = held.subscribe();
    tokio::spawn(async move {
        let mut datagram = vec![0; 65_536];
        let (_, client) = outer.peek_from(&mut datagram).await.unwrap();
        outer.connect(client).await.unwrap();

        let from_client = Arc::clone(&outer);
        let to_node = Arc::clone(&inner);
        tokio::spawn(async move {
            let mut datagram = vec![0; 65_536];
            while let Ok(length) = from_client.recv(&mut datagram).await {
                drop(to_node.send(&datagram[..length]).await);
            }
        });

        while let Ok(length) = inner.recv(&mut datagram).await {
            if held.wait_for(|held| !held).await.is_err() {
                return;
            }
            drop(outer.send(&datagram[..length]).await);
        }
    });
    address
}

/// Story: almost 1 MiB was in the send buffer for a client with a slow connection when the node
/// stopped. The node closed the endpoint, and the unacknowledged bytes were lost.
#[tokio::test]
async fn a_slow_client_gets_all_of_a_large_answer_from_a_stopping_node() {
    let served = serve().await;
    let (log, batch) = filled(&mut Client::connect(&served).await.greet().await).await;
    let own = credentials(&served.authority, &served.authority.issue_client("test").unwrap());
    let config = tidelog_tls::client_config(&own, Protocol::Native).unwrap();
    let held = watch::Sender::new(false);
    let slow = Client::connect_with(slow_proxy(served.address, &held).await, config).await.unwrap();
    let mut pipeline = slow.greet().await;
    held.send_replace(true);

    let answered = served.broker.counts().fetches.get() + 1;
    pipeline.send(5, &fetch(log, 0), &[]).await;
    eventually_async("the node answers", async || served.broker.counts().fetches.get() >= answered).await;
    // The node has written the response, and hardly any byte of it has arrived.
    let mut under_way = served.front_end.shared.under_way.subscribe();
    under_way.wait_for(|requests| *requests == 0).await.unwrap();

    served.broker.begin_stop();
    let stopping = served.front_end.stop(Duration::from_secs(30));
    let reading = async {
        held.send_replace(false);
        pipeline.answer().await
    };
    let ((), answer) = tokio::join!(stopping, reading);
    assert_eq!((answer.correlation, answer.payload.len()), (5, 17 * batch.len()));
    assert_eq!(slow.closed().await.0, u64::from(CLOSE_STOPPING));
}
