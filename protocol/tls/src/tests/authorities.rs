//! The ids of certificates, and the replacement of an authority.

use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::{Any, FromDer as _};

use super::*;
use crate::credentials::authorities::id_of;

fn trusting(authorities: &[&Authority], pair: &PemPair) -> Result<Credentials> {
    let ca: String = authorities.iter().map(|authority| authority.cert_pem()).collect();
    Credentials::parse(&file("ca.pem", &ca), &file("c.pem", &pair.cert), &file("c.key", &pair.key))
}

fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let head = match u16::try_from(content.len()).unwrap().to_be_bytes() {
        [0, low] if low < 0x80 => vec![tag, low],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [&head, content].concat()
}

/// The contents of consecutive elements of DER.
fn contents(mut der: &[u8]) -> Vec<&[u8]> {
    let mut contents = Vec::new();
    while let Ok((rest, element)) = Any::from_der(der) {
        contents.push(element.data);
        der = rest;
    }
    contents
}

/// The same certificate with the ECDSA signature (r, n - s) instead of (r, s). That needs no key.
fn with_other_signature(cert: &[u8]) -> Vec<u8> {
    const ORDER: (u128, u128) =
        (0xffff_ffff_0000_0000_ffff_ffff_ffff_ffff, 0xbce6_faad_a717_9e84_f3b9_cac2_fc63_2551);
    let parts = contents(contents(cert)[0]);
    let numbers = contents(contents(&parts[2][1..])[0]);
    let padded = [&[0; 32], numbers[1]].concat();
    let (rest, low) = padded.split_last_chunk().unwrap();
    let (low, borrow) = ORDER.1.overflowing_sub(u128::from_be_bytes(*low));
    let high = ORDER.0 - u128::from_be_bytes(*rest.last_chunk().unwrap()) - u128::from(borrow);
    let mut negated = [&[0][..], &high.to_be_bytes(), &low.to_be_bytes()].concat();

    while negated[0] == 0 && negated[1] < 0x80 {
        negated.remove(0);
    }

    let signature = element(0x30, &[element(2, numbers[0]), element(2, &negated)].concat());
    let signature = element(3, &[&[0], signature.as_slice()].concat());
    element(0x30, &[element(0x30, parts[0]), element(0x30, parts[1]), signature].concat())
}

/// This also shows that keys are on the curve P-256. rcgen 0.14.12 would choose P-384.
#[test]
fn the_holder_cannot_change_the_id_of_a_certificate_and_a_new_one_has_another() {
    let authority = Authority::create(CLUSTER).unwrap();
    let own = node(&authority, 0).own();
    let changed = with_other_signature(&own.chain[0]);
    assert_ne!(changed, own.chain[0]);
    let trusted = Authorities::parse(&file("ca.pem", authority.cert_pem())).unwrap();
    assert_eq!(trusted.issuer_of(&[&changed]), Some(own.trusted[0]), "the changed certificate is valid");
    assert_eq!(id_of(&CertificateDer::from(changed)), Some(own.id));
    assert_ne!(node(&authority, 0).own().id, own.id);
}

#[tokio::test]
async fn an_authority_is_replaced_in_steps_and_a_step_that_comes_too_early_is_refused() {
    let old = Authority::create(CLUSTER).unwrap();
    let new = Authority::create(CLUSTER).unwrap();
    let old_pair = old.issue_node(NodeId(0)).unwrap();
    let new_pair = new.issue_node(NodeId(0)).unwrap();
    let zero = trusting(&[&old], &old_pair).unwrap();
    let renew = |authorities: &[&Authority], pair| zero.renew(&trusting(authorities, pair).unwrap(), NOW);
    let [of_old, of_new] =
        [&old, &new].map(|issuer| trusting(&[&old, &new], &issuer.issue_node(NodeId(1)).unwrap()).unwrap());
    let name = node_name(NodeId(0), CLUSTER);
    let refused = connect(&zero, &of_new, &name, Protocol::Peer).await.1.unwrap_err();
    assert!(refused.contains("E1415 the certificate of node 1"), "{refused}");

    assert!(renew(&[&old, &new], &old_pair).unwrap());
    let early = renew(&[&new], &old_pair).unwrap_err().to_string();
    assert!(early.starts_with("E1412") && zero.own().trusted.len() == 2, "{early}");

    let peer_of =
        async |peer| zero.peer(&connect(&zero, peer, &name, Protocol::Peer).await.1.unwrap()).unwrap();
    let old_peer = peer_of(&of_old).await;
    let new_peer = peer_of(&of_new).await;
    assert_eq!(zero.own().trusted, [old_peer.authority, new_peer.authority]);

    assert!(renew(&[&old, &new], &new_pair).unwrap() && renew(&[&new], &new_pair).unwrap());
    let ended = tokio::select! {
        biased;
        error = zero.distrusted(&new_peer) => panic!("{error}"),
        error = zero.distrusted(&old_peer) => error.to_string(),
        () = std::future::ready(()) => panic!("the connection of the old authority continues"),
    };

    assert!(ended.starts_with("E1414"), "{ended}");
    assert!(connect(&zero, &of_old, &name, Protocol::Peer).await.1.unwrap_err().contains("E1415"));
    assert_eq!(peer_of(&of_new).await, new_peer);

    let mixed = trusting(&[&new, &Authority::create(OTHER).unwrap()], &new_pair).unwrap_err();
    assert!(matches!(mixed, TlsError::MixedAuthorities { found: OTHER, .. }), "{mixed}");
}
