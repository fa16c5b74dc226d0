use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use tidelog_wire::ids::{ClusterId, TimestampMs};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

use crate::configs::provider;
use crate::*;

const HOST: &str = "kafka-0.example.com";

fn file<'a>(path: &'a str, text: &'a str) -> PemFile<'a> {
    PemFile { path: Path::new(path), text }
}

/// A server for [`HOST`], which accepts users of the same authority.
fn server(authority: &HostAuthority) -> HostCredentials {
    let pair = authority.issue_server(&[HOST.parse().unwrap(), "127.0.0.1".parse().unwrap()]).unwrap();
    let ca = file("ca.pem", authority.cert_pem());
    HostCredentials::parse(&file("k.pem", &pair.cert), &file("k.key", &pair.key), Some(&ca)).unwrap()
}

/// A client that trusts `authority` and verifies host names.
fn client(
    authority: &HostAuthority,
    version: &'static SupportedProtocolVersion,
    user: Option<&PemPair>,
) -> Arc<ClientConfig> {
    let der = |text: &str| CertificateDer::from_pem_slice(text.as_bytes()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(der(authority.cert_pem())).unwrap();

    let begun = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[version]).unwrap();
    let begun = begun.with_root_certificates(roots);
    Arc::new(match user {
        Some(pair) => {
            let key = PrivateKeyDer::from_pem_slice(pair.key.as_bytes()).unwrap();
            begun.with_client_auth_cert(vec![der(&pair.cert)], key).unwrap()
        }
        None => begun.with_no_client_auth(),
    })
}

/// What the server does with the certificate of a client.
#[derive(Clone, Copy, PartialEq)]
enum ClientCertificate {
    Ignored,
    Required,
    Revoked,
}

/// Connects to `name`. Returns whether the client got an answer, and the user that the server found.
async fn meet(
    server: &HostCredentials,
    clients: ClientCertificate,
    config: Arc<ClientConfig>,
    name: &str,
) -> (bool, Result<Option<String>, HandshakeError>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let dial = async {
        let stream = TcpStream::connect(address).await.unwrap();
        let Ok(mut stream) = TlsConnector::from(config).connect(name, stream).await else { return false };
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.is_ok() && answer == b"welcome"
    };

    let accept = async {
        let stream = listener.accept().await.unwrap().0;
        let (mut stream, user) = match clients {
            ClientCertificate::Ignored => (server.accept(stream).await?, None),
            ClientCertificate::Required | ClientCertificate::Revoked => {
                let is_revoked = move |_| clients == ClientCertificate::Revoked;
                let (stream, user) = server.accept_user(stream, is_revoked).await?;
                (stream, Some(user.name))
            }
        };

        stream.write_all(b"welcome").await.unwrap();
        stream.shutdown().await.unwrap();
        Ok(user)
    };
    tokio::join!(dial, accept)
}

#[tokio::test]
async fn a_client_that_verifies_host_names_accepts_only_the_named_hosts() {
    let authority = HostAuthority::create().unwrap();
    let server = server(&authority);
    for version in [&TLS12, &TLS13] {
        let client = client(&authority, version, None);
        for (name, is_named) in [(HOST, true), ("127.0.0.1", true), ("kafka-1.example.com", false)] {
            let met = meet(&server, ClientCertificate::Ignored, Arc::clone(&client), name).await;
            assert_eq!((met.0, met.1.is_ok()), (is_named, is_named), "{name}");
            assert_eq!(server.is_valid_for(&name.parse().unwrap()), is_named);
        }
    }

    let untrusting = client(&HostAuthority::create().unwrap(), &TLS13, None);
    assert!(!meet(&server, ClientCertificate::Ignored, untrusting, HOST).await.0);
}

#[tokio::test]
async fn a_required_certificate_names_the_user() {
    let authority = HostAuthority::create().unwrap();
    let server = server(&authority);
    let alice = authority.issue_user("alice").unwrap();
    let host = authority.issue_server(&[HOST.parse().unwrap()]).unwrap();
    let foreign = HostAuthority::create().unwrap().issue_user("alice").unwrap();
    let node = Authority::create(ClusterId(7)).unwrap().issue_client("alice").unwrap();

    for version in [&TLS12, &TLS13] {
        let ask = |user| meet(&server, ClientCertificate::Required, client(&authority, version, user), HOST);
        let (is_answered, user) = ask(Some(&alice)).await;
        assert_eq!((is_answered, user.unwrap().as_deref()), (true, Some("alice")));
        for wrong in [None, Some(&host), Some(&foreign), Some(&node)] {
            let (is_answered, user) = ask(wrong).await;
            assert!(!is_answered);
            assert!(matches!(user, Err(HandshakeError::Certificate(_))), "{user:?}");
        }
    }
}

#[test]
fn an_authority_continues_after_a_reload_and_foreign_files_are_refused() {
    let authority = HostAuthority::create().unwrap();
    let cert = authority.cert_pem().to_owned();
    let key = authority.key_pem();
    let loaded = HostAuthority::load(&file("ca.pem", &cert), &file("ca.key", &key)).unwrap();
    let pair = loaded.issue_server(&[HOST.parse().unwrap()]).unwrap();
    let cert = CertificateDer::from_pem_slice(pair.cert.as_bytes()).unwrap();
    let root = CertificateDer::from_pem_slice(authority.cert_pem().as_bytes()).unwrap();
    let issuer = webpki::EndEntityCert::try_from(&cert).unwrap().issuer().to_vec();
    assert_eq!(issuer, webpki::EndEntityCert::try_from(&root).unwrap().subject());

    let cluster = Authority::create(ClusterId(7)).unwrap();
    let key = cluster.key_pem();
    let error = HostAuthority::load(&file("ca.pem", cluster.cert_pem()), &file("ca.key", &key)).unwrap_err();
    assert!(error.to_string().starts_with("E1461 ca.pem"), "{error}");
    assert!(authority.issue_user("a\nb").unwrap_err().to_string().starts_with("E1462"));
}

#[test]
fn invalid_files_are_named() {
    let authority = HostAuthority::create().unwrap();
    let one = authority.issue_user("a").unwrap();
    let other = authority.issue_user("b").unwrap();
    let parse = |cert: &str, key: &str, ca| {
        HostCredentials::parse(&file("k.pem", cert), &file("k.key", key), ca).unwrap_err().to_string()
    };
    let cases = [
        (parse("", &one.key, None), "E1460 k.pem"),
        (parse(&one.cert, "", None), "E1402 k.key"),
        (parse(&one.cert, &other.key, None), "E1405 k.pem"),
        (parse(&one.cert, &one.key, Some(&file("ca.pem", "x"))), "E1460 ca.pem"),
    ];

    for (error, begin) in cases {
        assert!(error.starts_with(begin), "{error}");
    }
}

#[test]
fn a_renewal_replaces_the_certificate_unless_it_has_expired() {
    let now = TimestampMs(1_800_000_000_000);
    let authority = HostAuthority::create().unwrap();
    let current = server(&authority);
    assert!(!current.renew(&current.clone(), now).unwrap(), "the certificate is already in use");

    let later = authority.expiring(TimestampMs(now.get() + 1_000));
    let clone = current.clone();
    assert!(current.renew(&server(&later), now).unwrap());
    assert_eq!(clone.expires(), Some(TimestampMs(now.get() + 1_000)), "all clones share it");
    let error = current.renew(&server(&later.expiring(now)), now).unwrap_err().to_string();
    assert!(error.starts_with("E1463 k.pem"), "{error}");
    assert_eq!(current.expires(), Some(TimestampMs(now.get() + 1_000)));
}

#[tokio::test]
async fn a_revoked_user_fails_the_handshake_and_the_server_names_the_certificate() {
    let authority = HostAuthority::create().unwrap();
    let server = server(&authority);
    let alice = authority.issue_user("alice").unwrap();
    let id = CertificateFacts::read(&file("a.pem", &alice.cert)).unwrap().id;
    for version in [&TLS12, &TLS13] {
        let client = client(&authority, version, Some(&alice));
        let (answered, user) = meet(&server, ClientCertificate::Revoked, client, HOST).await;
        let error = user.unwrap_err().to_string();
        assert!(!answered && error.contains(&format!("E1413 the certificate {id} of user alice")), "{error}");
    }
}
