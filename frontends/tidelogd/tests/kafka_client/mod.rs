//! A Kafka client that knows only the codec of the protocol.

pub(crate) mod share;

use std::net::SocketAddr;

use bytes::BytesMut;
use tidelog_messages::kafka::*;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::cluster::TIMEOUT;

/// A connection, with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// A connection that sends requests of one API in one version.
pub(crate) struct Client {
    pub(crate) stream: Box<dyn Stream>,
    sent: i32,
}

impl Client {
    /// Waits while the node refuses connections, as it does while it is cut off.
    pub(crate) async fn connect(address: SocketAddr) -> Self {
        Self::over(tidelog_testkit::eventually_async("a connection", || TcpStream::connect(address)).await)
    }

    pub(crate) fn over(stream: impl Stream + 'static) -> Self {
        Self { stream: Box::new(stream), sent: 0 }
    }

    pub(crate) async fn send(&mut self, version: i16, request: &Request) {
        self.sent += 1;
        let frame = encode_request(version, self.sent, Some("test"), request);
        self.stream.write_all(&frame).await.unwrap();
        self.stream.flush().await.unwrap();
    }

    /// Reads the next response. `None` if the node has closed the connection.
    pub(crate) async fn receive(&mut self, api: ApiKey, version: i16) -> Option<(i32, Response)> {
        let read = async {
            let length = self.stream.read_i32().await.ok()?;
            let mut frame = BytesMut::zeroed(usize::try_from(length).unwrap());
            self.stream.read_exact(&mut frame).await.ok()?;
            Some(decode_response(api, version, frame.freeze()).unwrap())
        };
        tokio::time::timeout(TIMEOUT, read).await.expect("an answer in time")
    }

    pub(crate) async fn ask(&mut self, version: i16, request: Request) -> Response {
        self.send(version, &request).await;
        let (correlation, response) = self.receive(request.api(), version).await.expect("an answer");
        assert_eq!(correlation, self.sent);
        response
    }
}

macro_rules! ask {
    ($client:expr, $version:expr, $api:ident, $request:expr) => {
        match $client.ask($version, Request::$api($request)).await {
            Response::$api(response) => response,
            other => panic!("{other:?}"),
        }
    };
}

pub(crate) use ask;
