//! A peer whose process was killed.

use tokio::runtime::Runtime;

use super::*;

/// The idle timeout of this test is minutes, so only the refused port can end the connection.
#[test]
fn a_killed_peer_is_noticed_without_a_timeout() {
    let authority = Authority::create(CLUSTER).unwrap();
    let addresses = free_addresses::<2>();
    let [nowhere] = free_addresses::<1>();
    let here = Runtime::new().unwrap();
    let killed = Runtime::new().unwrap();
    let mut zero = here.block_on(async { start(&authority, hello(0, 1), &addresses) });

    // If it dialed too, its connection could replace the first one.
    let one = killed.block_on(async { start(&authority, hello(1, 1), &[nowhere, addresses[1]]) });
    here.block_on(async {
        zero.up().await;
        // The first check of the port must find the peer alive.
        let checked = Instant::now() + Duration::from_millis(200);
        while Instant::now() < checked {
            zero.transport.echo(NodeId(1), &[7], TIMEOUT).await.unwrap();
        }
    });

    // Its tasks end without a word to the peer, and then its port is free.
    drop(killed);
    drop(one);
    let told = here.block_on(zero.next());
    assert!(matches!(&told, Event::Down(NodeId(1), cause) if cause.starts_with("E1334")), "{told:?}");
}
