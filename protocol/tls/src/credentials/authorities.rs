//! The authorities in one file, the ids of certificates, and which authority has issued a certificate.
//!
//! A file has several authorities while one replaces another. Each connection remembers the authority of its peer,
//! so that it can end when this authority leaves the file.

use ring::digest::{SHA256, digest};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use tidelog_wire::ids::CertificateId;
use webpki::{EndEntityCert, KeyUsage};

use crate::configs::provider;
use crate::{PemFile, Result, TlsError};

/// Most certificates in a file.
const CERTIFICATES_MAX: usize = 100;
/// The last line of a certificate in a PEM file.
const PEM_END: &str = "-----END CERTIFICATE-----";

/// The certificates in a file of trusted authorities, in the order of the file. Never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authorities(Vec<(CertificateId, CertificateDer<'static>)>);

impl Authorities {
    /// Parses all certificates in a file.
    ///
    /// # Errors
    /// [`TlsError::Certificate`] if the file has none, or an invalid one.
    pub fn parse(file: &PemFile<'_>) -> Result<Self> {
        let wrong = |found: String| TlsError::Certificate { path: file.path.to_path_buf(), found };
        let identified = |der: CertificateDer<'static>| {
            let anchor = webpki::anchor_from_trusted_cert(&der).map_err(|error| wrong(error.to_string()))?;
            Ok((id_of_key(&anchor.subject_public_key_info), der.clone()))
        };
        certificates(file).map_err(wrong)?.into_iter().map(identified).collect::<Result<_>>().map(Self)
    }

    /// Their ids.
    #[must_use]
    pub fn ids(&self) -> Vec<CertificateId> {
        self.0.iter().map(|(id, _)| *id).collect()
    }

    /// Whether this authority is among them.
    #[must_use]
    pub fn contains(&self, authority: CertificateId) -> bool {
        self.0.iter().any(|(id, _)| *id == authority)
    }

    /// The last authority that has issued the first certificate of `chain`, perhaps through the others. `None` if
    /// none has, or if the certificate is not valid now.
    #[must_use]
    pub fn issuer_of(&self, chain: &[impl AsRef<[u8]>]) -> Option<CertificateId> {
        let chain: Vec<_> = chain.iter().map(|der| CertificateDer::from(der.as_ref())).collect();
        let (first, intermediates) = chain.split_first()?;
        let cert = EndEntityCert::try_from(first).ok()?;
        let algorithms = provider().signature_verification_algorithms.all;
        let now = UnixTime::now();
        let has_issued = |der: &CertificateDer<'_>| {
            let Ok(anchor) = webpki::anchor_from_trusted_cert(der) else { return false };
            let anchors = [anchor];
            [KeyUsage::client_auth(), KeyUsage::server_auth()].into_iter().any(|usage| {
                cert.verify_for_usage(algorithms, &anchors, intermediates, now, usage, None, None).is_ok()
            })
        };
        self.0.iter().rev().find(|(_, der)| has_issued(der)).map(|(id, _)| *id)
    }

    /// The text of the last certificate in a file of authorities.
    #[must_use]
    pub fn last_pem(text: &str) -> String {
        let last = text.split_inclusive(PEM_END).filter(|part| part.ends_with(PEM_END)).last();
        format!("{}\n", last.unwrap_or_default().trim_start())
    }

    pub(crate) fn ders(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.0.iter().map(|(_, der)| der)
    }
}

/// Parses all certificates in a file. The error says what the file has instead.
pub(crate) fn certificates(file: &PemFile<'_>) -> Result<Vec<CertificateDer<'static>>, String> {
    let parsed = CertificateDer::pem_slice_iter(file.text.as_bytes()).take(CERTIFICATES_MAX);
    let parsed: Vec<_> = parsed.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
    if parsed.is_empty() { Err("none".to_owned()) } else { Ok(parsed) }
}

/// The id of a certificate. `None` if it cannot be parsed.
pub(crate) fn id_of(cert: &CertificateDer<'_>) -> Option<CertificateId> {
    Some(id_of_key(&webpki::anchor_from_trusted_cert(cert).ok()?.subject_public_key_info))
}

/// `content` is a `SubjectPublicKeyInfo` without its tag and length. The hash includes them, so that other tools
/// compute the same id.
fn id_of_key(content: &[u8]) -> CertificateId {
    let length = u16::try_from(content.len()).unwrap_or(u16::MAX);
    let head = match length.to_be_bytes() {
        [0, low] if low < 0x80 => vec![0x30, low],
        [0, low] => vec![0x30, 0x81, low],
        [high, low] => vec![0x30, 0x82, high, low],
    };
    let hash = digest(&SHA256, &[head.as_slice(), content].concat());
    CertificateId(hash.as_ref().first_chunk().map_or(0, |bytes| u128::from_be_bytes(*bytes)))
}
