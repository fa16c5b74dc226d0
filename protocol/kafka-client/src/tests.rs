//! Connections to a small broker. It accepts each password, but cannot sign a login by SCRAM.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tidelog_messages::kafka::{self as wire, Request, Response};
use tidelog_tls::{HostAuthority, HostCredentials, PemFile};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufWriter};
use tokio::net::TcpListener;
use tokio::time::Instant;

use crate::{Connection, Properties, Security};

const SESSION: Duration = Duration::from_secs(3600);
const FETCHED_BYTES: usize = 17 << 20;

/// Like Kafka, it closes the connection at the first ordinary request after the end of a session.
#[expect(clippy::wildcard_enum_match_arm, reason = "the tests use few APIs")]
async fn serve(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> std::io::Result<()> {
    let mut logged_in = Instant::now();
    loop {
        let mut frame = vec![0_u8; usize::try_from(stream.read_u32().await?).unwrap()];
        stream.read_exact(&mut frame).await?;
        let frame = Bytes::from(frame);
        let wire::RequestHeader { api, version, correlation_id, .. } = wire::decode_header(&frame).unwrap();
        let response = match wire::decode_request(frame).unwrap() {
            Request::ApiVersions(_) => Response::ApiVersions(wire::api_versions_response(version)),
            Request::SaslHandshake(_) => Response::SaslHandshake(wire::SaslHandshakeResponse::default()),
            Request::SaslAuthenticate(request) => {
                logged_in = Instant::now();
                let message = String::from_utf8_lossy(&request.auth_bytes.0);
                let nonce = message.strip_prefix("n,,n=u,r=");
                let answer =
                    nonce.map_or_else(|| "v=AAAA".to_owned(), |nonce| format!("r={nonce}x,s=AAAA,i=4096"));
                Response::SaslAuthenticate(wire::SaslAuthenticateResponse {
                    auth_bytes: answer.into(),
                    session_lifetime_ms: SESSION.as_millis().try_into().unwrap(),
                    ..Default::default()
                })
            }
            _ if logged_in.elapsed() >= SESSION => return Ok(()),
            Request::Fetch(_) => fetched(),
            _ => Response::Metadata(wire::MetadataResponse::default()),
        };
        stream.write_all(&wire::encode_response(api, version, correlation_id, &response)).await?;
        stream.flush().await?;
    }
}

/// One large batch, and 9,999 idle topics.
fn fetched() -> Response {
    let idle = wire::FetchableTopicResponse {
        partitions: vec![wire::PartitionData::default()],
        ..Default::default()
    };
    let mut responses = vec![idle; 10_000];
    responses[0].partitions[0].records.0.push(vec![7; FETCHED_BYTES].into());
    Response::Fetch(wire::FetchResponse { responses, ..Default::default() })
}

/// Starts a broker, and returns its address. With `tls`, it demands the certificate of a user.
async fn listen(tls: Option<HostCredentials>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Some(tls) = &tls else {
                tokio::spawn(serve(stream));
                continue;
            };
            if let Ok((stream, _)) = Box::pin(tls.accept_user(stream, |_| false)).await {
                tokio::spawn(serve(stream));
            }
        }
    });
    address.to_string()
}

/// A connection without a socket, through a stream that keeps bytes until it is flushed.
async fn buffered(properties: &str) -> Connection {
    let (ours, theirs) = tokio::io::duplex(64);
    tokio::spawn(serve(theirs));
    let (reader, writer) = tokio::io::split(ours);
    Connection::over(
        "broker",
        "test",
        &security(properties).unwrap(),
        (Box::new(reader), Box::new(BufWriter::new(writer))),
    )
    .await
    .unwrap()
}

fn security(properties: &str) -> Result<Security, String> {
    Security::of(&mut Properties::parse(properties, Path::new("")))
}

/// Why a connection with these properties fails.
async fn refusal(address: &str, properties: &str) -> Option<String> {
    let security = security(properties).unwrap();
    Box::pin(Connection::open(address, "test", &security)).await.err().map(|fault| fault.to_string())
}

#[tokio::test]
async fn tls_shows_the_client_certificate_and_checks_the_authority_and_the_host() {
    fn file(text: &str) -> PemFile<'_> {
        PemFile { path: Path::new("test.pem"), text }
    }

    let authority = HostAuthority::create().unwrap();
    let stranger = HostAuthority::create().unwrap();
    let server = authority.issue_server(&["localhost".parse().unwrap()]).unwrap();
    let user = authority.issue_user("shop").unwrap();
    let tls =
        HostCredentials::parse(&file(&server.cert), &file(&server.key), Some(&file(authority.cert_pem())));
    let by_ip = listen(Some(tls.unwrap())).await;
    let by_name = by_ip.replace("127.0.0.1", "localhost");
    let set = |key: &str, pem: &str| format!("{key}={}\n", pem.trim().replace('\n', " \\\n  "));
    let anonymous =
        format!("security.protocol=ssl\n{}", set("ssl.truststore.certificates", authority.cert_pem()));
    let chain = set("ssl.keystore.certificate.chain", &user.cert);
    let key = set("ssl.keystore.key", &user.key);
    let strict = format!("{anonymous}{chain}{key}");
    let any_host = format!("{strict}ssl.endpoint.identification.algorithm=\n");
    let foreign = format!("{any_host}{}", set("ssl.truststore.certificates", stranger.cert_pem()));

    assert_eq!(refusal(&by_name, &strict).await, None);
    assert_eq!(refusal(&by_ip, &any_host).await, None);
    assert!(refusal(&by_name, &anonymous).await.is_some());
    assert!(refusal(&by_ip, &strict).await.unwrap().contains("not valid for name"));
    assert!(refusal(&by_ip, &foreign).await.unwrap().contains("TLS: invalid peer certificate"));
}

#[tokio::test]
async fn a_request_reaches_the_broker_through_a_stream_that_keeps_bytes_as_tls_does() {
    assert_eq!(buffered("").await.version(wire::ApiKey::Produce).unwrap(), 12);
}

#[tokio::test]
async fn a_broker_that_cannot_sign_the_login_is_refused() {
    let address = listen(None).await;
    let properties =
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanisms=SCRAM-SHA-256\nsasl.username=u\nsasl.password=p";

    let refused = refusal(&address, properties).await.unwrap();

    assert!(refused.contains("sent no signature"), "{refused}");
}

#[test]
fn a_setting_that_is_not_supported_is_refused_with_the_next_step() {
    let authority = HostAuthority::create().unwrap();
    let pem = authority.cert_pem().replace('\n', "\\n");
    let key_alone = format!("SSL\nssl.ca.pem={pem}\nssl.key.pem=sesame");
    let no_key = format!("{key_alone}\nssl.certificate.pem={pem}");
    let misplaced = format!("SSL\nssl.ca.pem={pem}\nssl.key.location=-----BEGIN PRIVATE KEY-----\\nsesame");

    for (properties, expected) in [
        (misplaced.as_str(), "`ssl.key.location` names no file"),
        ("TLS", "write PLAINTEXT, SSL"),
        ("SSL\nssl.truststore.location=a.jks", "set `ssl.truststore.type=PEM`"),
        ("SSL\nenable.ssl.certificate.verification=false", "always verifies"),
        ("SSL\nssl.ca.pem=sesame", "`ssl.ca.pem` has no valid"),
        (key_alone.as_str(), "`ssl.key.pem` is alone"),
        (no_key.as_str(), "no unencrypted private key"),
        ("SASL_PLAINTEXT", "GSSAPI, the default: use PLAIN"),
        ("SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.password=sesame", "add `sasl.username`"),
    ] {
        let Err(problem) = security(&format!("security.protocol={properties}")) else { panic!("{expected}") };

        assert!(problem.contains(expected) && !problem.contains("sesame"), "{problem}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_outlives_its_sessions() {
    let mut connection =
        buffered("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=u\nsasl.password=p")
            .await;

    for pause in [SESSION / 2, SESSION / 2, SESSION * 2] {
        tokio::time::advance(pause).await;

        connection.ask(&Request::Metadata(wire::MetadataRequest::default())).await.unwrap();
    }
}

#[tokio::test]
async fn a_response_may_have_the_largest_batch_and_ten_thousand_topics() {
    let mut connection = Connection::open(&listen(None).await, "test", &Security::default()).await.unwrap();

    for _ in 0..2 {
        let response = connection.ask(&Request::Fetch(wire::FetchRequest::default())).await.unwrap();

        assert!(response == fetched());
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the client reads real files")]
fn a_relative_path_starts_at_the_given_folder() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("ca.pem"), HostAuthority::create().unwrap().cert_pem()).unwrap();
    let text = "security.protocol=SSL\nssl.ca.location=ca.pem";

    assert_eq!(Security::of(&mut Properties::parse(text, folder.path())).err(), None);
    assert!(security(text).is_err());
}
