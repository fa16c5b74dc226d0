//! HTTP keeps the rules of the other protocols: users do not harm each other, and a login ends at once.

use futures_util::future::join_all;
use tidelog_broker::test_node::{TIMEOUT, batch_of};
use tidelog_testkit::eventually_async;
use tokio::time::timeout;

use super::client::read;
use super::console::create;
use super::*;

const RECORDS: &str = "/v1/channels/orders/records";

/// A node on which `shop` and `billing` may read and write the channel `orders`.
async fn with_two_users(node: &TestNode) -> (TestServer, Client, Client) {
    let served = TestServer::local(node);
    for user in ["shop", "billing"] {
        served.set_user(user, "secret", &[("read", "channel:orders"), ("write", "channel:orders")]).await;
    }

    let shop = served.client().basic("shop", "secret");
    let billing = served.client().basic("billing", "secret");
    (served, shop, billing)
}

/// Regression: a read that waited got the records which arrived after its password had been changed.
#[tokio::test]
async fn a_read_that_waits_ends_with_its_password() {
    let node = TestNode::start().await;
    let (served, shop, _) = with_two_users(&node).await;
    create(&served, "orders", 1).await;
    let waiting = shop.begin("GET", &format!("{RECORDS}?wait_ms=30000")).await;
    let is_waiting = async || served.client().read("/v1/channels/orders/readers").await["fetching"] == 1;
    eventually_async("the read waits", is_waiting).await;

    served.set_user("shop", "new", &[]).await;

    assert_eq!(timeout(TIMEOUT, read(waiting)).await.unwrap().refusal(), "401 E2750");
}

/// Regression: failed logins took all places of their address. So a program with an old password locked out every user
/// behind the same proxy.
#[tokio::test]
async fn the_wrong_password_of_one_user_locks_out_no_other_one_at_the_same_address() {
    let node = TestNode::start().await;
    let (served, _, billing) = with_two_users(&node).await;
    create(&served, "orders", 1).await;

    let clients = clients(&served.broker);
    let proxy = served.address.ip();
    // A failed attempt keeps its place as one that is under way does.
    let attempts = join_all((0..20).map(|_| clients.begin_login("shop", proxy))).await;
    assert_eq!(attempts.iter().flatten().count(), 4, "the others get E2252");

    clients.log_in("billing", "secret", proxy).await.unwrap();
    clients.log_in("shop", "secret", [192, 0, 2, 1].into()).await.unwrap();
    drop(attempts);

    // The same over HTTP, with passwords that are really wrong.
    let old = served.client().basic("shop", "old");
    let flood = join_all((0..20).map(|_| old.get(RECORDS)));
    let (answers, _) = tokio::join!(flood, billing.read(RECORDS));
    for answer in answers {
        let refusal = answer.refusal();
        assert!(refusal == "401 E2251" || refusal == "429 E2252", "{refusal}");
    }
    billing.read(RECORDS).await;
}

/// Regression: at its limit of connections, the node closed the oldest one of the address, also in the middle of an upload.
#[tokio::test]
async fn a_burst_of_one_user_gets_a_status_and_cuts_no_upload_of_another_one() {
    let node = TestNode::start().await;
    let (served, shop, billing) = with_two_users(&node).await;
    create(&served, "orders", 1).await;
    shop.read(RECORDS).await;

    let begin_upload = async |client: &Client| {
        let announced = client.with("Content-Length: 1\r\nExpect: 100-continue");
        let mut socket = announced.begin("POST", "/v1/channels/orders/raw").await;
        let mut status = [0; "HTTP/1.1 100 Continue\r\n\r\n".len()];
        socket.read_exact(&mut status).await.unwrap();
        (String::from_utf8_lossy(&status[9..12]).into_owned(), socket)
    };
    let (status, mut upload) = begin_upload(&billing).await;
    assert_eq!(status, "100");

    let mut burst = Vec::new();
    for _ in 0..CONNECTIONS_MAX + 10 {
        burst.push(begin_upload(&shop).await);
    }

    let statuses: BTreeSet<_> = burst.iter().map(|(status, _)| status.as_str()).collect();
    assert_eq!(Vec::from_iter(statuses), ["100", "429"]);
    let mut silent = Vec::new();
    for _ in 0..CONNECTIONS_MAX {
        silent.push(TcpStream::connect(served.address).await.unwrap());
    }

    // The node has accepted all of them before it answers this one.
    served.client().read("/healthz").await;
    upload.write_all(b"x").await.unwrap();
    assert_eq!(read(upload).await.status, 201);
}

/// Regression: no budget counted the answers of HTTP. 50 slow readers took a node to four times its `limits.memory`.
#[tokio::test]
async fn pages_become_smaller_while_the_answers_of_their_user_are_unread() {
    let node = TestNode::start().await;
    let (served, _, _) = with_two_users(&node).await;
    let log = create(&served, "orders", 1).await[0];
    let value = "x".repeat(10_000);
    for _ in 0..20 {
        served.broker.records().produce(log, batch_of(&[value.as_str(); 5])).await.unwrap();
    }

    let clients = clients(&served.broker);
    let from = served.address;
    let read_page = async |login: &tidelog_server::session::Login| {
        let session = clients.open(login.clone(), from).unwrap();
        let mut search = session.search("orders").await.unwrap();
        let records = session.read(&mut search, Duration::ZERO).await.unwrap().records.len();
        (records, session)
    };
    let shop = clients.log_in("shop", "secret", from.ip()).await.unwrap();
    let billing = clients.log_in("billing", "secret", from.ip()).await.unwrap();

    let mut unread = Vec::new();
    for _ in 0..100 {
        unread.push(read_page(&shop).await);
    }

    let records: usize = unread.iter().map(|(records, _)| records).sum();
    assert!(records * value.len() < 16 << 20, "{records} records are in memory");
    assert!(read_page(&billing).await.0 > unread[99].0, "the other user gets a larger page");
}
